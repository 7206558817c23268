/** A move between journals by a master that loses power at each of its steps (docs/internals/migration.md). */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { KiB } from "../../base/units.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { ListMachine } from "../../testing/contracts/list-machine.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { MemoryElections } from "../../testing/memory/memory-election.ts";
import { MemorySharedStore } from "../../testing/memory/memory-shared-store.ts";
import { mortalDisk } from "../../testing/memory/mortal-disk.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { testSeed } from "../../testing/seed.ts";
import { LocalJournal } from "../local-journal.ts";
import { defaultWalLimits } from "../log/wal.ts";
import { type MoveArrival, type MoveMark, type MoveMarks, readMoved, settleMoves } from "../migration.ts";
import { formatJournal } from "../raft/format.ts";
import { formatSharedJournal } from "../shared/format.ts";
import { SharedJournal } from "../shared/shared-journal.ts";
import { MovingJournal } from "./moving-journal.ts";
import { DirectoryTarget } from "./target.ts";

const seed = testSeed();
console.log(`seed ${seed}`);

const master = "/master";
const clusterId = "moving" as ClusterId;
const segmentBytes = 32 * KiB;
const move = "00112233445566aa";
const stride = 3;

/** Both generations use a single-member log, because replication is not under test here. */
class Life {
  readonly clock = new RunningClock();
  readonly machine: ListMachine;
  /** Resolves when the process ends itself. */
  readonly died: Promise<void>;
  readonly journal: MovingJournal<string>;
  readonly #kill: () => Promise<void>;

  private constructor(memory: MemoryDisk, operations: number, generation: number) {
    const { disk, kill } = mortalDisk(memory, operations);
    this.#kill = kill;
    const { clock } = this;
    const machine = new ListMachine(disk);
    this.machine = machine;
    const died = Promise.withResolvers<void>();
    this.died = died.promise;
    const onFatal = (): void => died.resolve();
    const common = { disk, clock, logger: silentLogger };
    this.journal = new MovingJournal<string>({
      ...common,
      id: "m1",
      master,
      machine,
      marks: marksOf(machine),
      voidResult: "void",
      current: {
        ...{ type: generation === 0 ? "raft" : "local", directory: `${master}/journal`, generation },
        ...{ settings: {}, succession: undefined },
      },
      open: async ({ directory }, over) => ({
        journal: new LocalJournal<string>({
          ...common,
          ...{ metrics: new Metrics(), directory, machine: over, onFatal },
          limits: { wal: { ...defaultWalLimits, segmentBytes, reserveBytes: 0 } },
        }),
        alarm: () => undefined,
      }),
      openTarget: async (plan, directory) =>
        new DirectoryTarget({ ...common, directory, clusterId, id: "m1", plan, segmentBytes }),
      newIncarnation: () => "incarnation",
      onFatal,
    });
  }

  /** Starts the journal as a new process does. */
  static async begin(memory: MemoryDisk, operations = Number.POSITIVE_INFINITY): Promise<Life> {
    await settleMoves(memory, master);
    const moved = await readMoved(memory, `${master}/journal`);
    return new Life(memory, operations, moved?.generation ?? 0);
  }

  async propose(text: string): Promise<void> {
    await this.journal.propose(Buffer.from(text, "utf8"));
  }

  /** Whatever was done already. */
  async move(): Promise<void> {
    const { journal, clock } = this;
    for (;;) {
      const { phase, member } = journal.report();
      if (phase === "moved") return;
      if (phase === "none") await journal.prepare({ move, to: "local", settings: {}, address: "" });
      else if (phase === "ready" && member !== undefined) await journal.commit(move, { m1: member });
      else await clock.sleep(5);
    }
  }

  async leads(): Promise<void> {
    while (this.journal.role !== "leader") await this.clock.sleep(5);
  }

  /** Cuts the power, so data that was not durable may be lost. */
  async end(memory: MemoryDisk, random: Random): Promise<void> {
    this.clock.stop();
    await this.#kill();
    memory.crash({ random });
  }
}

function marksOf(machine: ListMachine): MoveMarks {
  const parse = <T>(word: string, text: string): T | undefined =>
    text.startsWith(word) ? (JSON.parse(text.slice(word.length)) as T) : undefined;
  const newest = <T>(word: string): T | undefined => {
    const found = machine.list.findLast(({ text }) => text.startsWith(word));
    return found === undefined ? undefined : parse<T>(word, found.text);
  };
  return {
    read: (payload) => parse<MoveMark>("mark ", Buffer.from(payload).toString("utf8")),
    encode: (mark) => Buffer.from(`mark ${JSON.stringify(mark)}`, "utf8"),
    encodeArrival: (arrival) => Buffer.from(`arrival ${JSON.stringify(arrival)}`, "utf8"),
    newest: () => newest<MoveMark>("mark "),
    newestArrival: () => newest<MoveArrival>("arrival "),
  };
}

async function formatted(): Promise<MemoryDisk> {
  const memory = new MemoryDisk();
  await memory.makeDirectory(master);
  await memory.syncDirectory("/");
  const clock = new RunningClock();
  await formatJournal({ disk: memory, clock, directory: `${master}/journal`, clusterId, segmentBytes });
  clock.stop();
  return memory;
}

/** Proposes commands before, during and after a move. `acknowledged` collects those that were answered. */
async function work(life: Life, acknowledged: string[]): Promise<void> {
  const propose = async (text: string): Promise<void> => {
    await life.propose(text);
    acknowledged.push(text);
  };
  await life.journal.start();
  for (let n = 0; n < 5; n++) await propose(`before ${n}`);
  const moved = life.move();
  moved.catch(() => {});
  for (let n = 0; n < 5; n++) await propose(`meanwhile ${n}`).catch(() => {});
  await moved;
  await life.leads();
  for (let n = 0; n < 5; n++) await propose(`behind ${n}`);
}

function checkAll(life: Life, acknowledged: readonly string[], where: string): void {
  const texts = life.machine.list.map(({ text }) => text);
  for (const text of acknowledged) assert.equal(texts.filter((one) => one === text).length, 1, `${where}: ${text}`);
  assert.equal(life.journal.alarm, undefined, where);
}

test("a master that loses power at any step of a move loses nothing, and the move resumes or had not begun", async () => {
  const outcomes = { before: 0, moved: 0 };
  let isOver = false;
  // Each run tests a different subset of the steps.
  for (let operations = 1 + (seed % stride); !isOver; operations += stride) {
    const where = `seed ${seed}, power lost at operation ${operations}`;
    const memory = await formatted();
    const random = new Random(seed + operations);
    const acknowledged: string[] = [];
    const life = await Life.begin(memory, operations);
    const worked = work(life, acknowledged).then(
      () => true,
      () => false,
    );
    // A journal that cannot write retries forever, so end it after more time than it needs.
    const late = life.clock.sleep(20_000).then(() => false);
    isOver = await Promise.race([worked, life.died.then(() => false), late]);
    await life.end(memory, random);

    const next = await Life.begin(memory);
    await next.journal.start();
    await next.leads();
    outcomes[next.journal.report().phase === "moved" ? "moved" : "before"]++;
    checkAll(next, acknowledged, where);
    await next.move();
    await next.leads();
    await next.propose("at the end");
    checkAll(next, [...acknowledged, "at the end"], where);
    assert.equal(next.journal.status().type, "local", where);
    await next.journal.close();
    next.clock.stop();
    // Its files are as a later start expects them.
    const last = await Life.begin(memory);
    await last.journal.start();
    checkAll(last, [...acknowledged, "at the end"], where);
    await last.journal.close();
    last.clock.stop();
  }
  assert.ok(outcomes.before > 10 && outcomes.moved > 10, JSON.stringify(outcomes));
  console.log(JSON.stringify(outcomes));
});

test("a master that a move leaves behind no longer stands for election", async () => {
  const disk = new MemoryDisk();
  const clock = new RunningClock();
  const [stored, elections, random] = [new MemorySharedStore(), new MemoryElections(), new Random(seed)];
  const directory = `${master}/journal`;
  const machine = new ListMachine(disk);
  const onFatal = (error: Error): void => assert.fail(error);
  const common = { disk, clock, logger: silentLogger, id: "m1", onFatal };
  await disk.makeDirectory(master);
  await formatSharedJournal({ disk, clock, store: stored.view(), directory, id: "m1", clusterId });
  const journal = new MovingJournal<string>({
    ...common,
    ...{ master, machine, marks: marksOf(machine), voidResult: "void" },
    current: { type: "zookeeper", directory, generation: 0, settings: {}, succession: undefined },
    open: async (_, over) => {
      const election = elections.join("m1");
      const parts = { metrics: new Metrics(), store: stored.view({ disk }), election, random, bootId: "boot" };
      return {
        journal: new SharedJournal<string>({ ...common, ...parts, directory, machine: over }),
        alarm: () => undefined,
      };
    },
    openTarget: () => assert.fail("nothing is prepared here"),
    newIncarnation: () => "incarnation",
  });
  try {
    await journal.start();
    while (journal.role !== "leader") await clock.sleep(5);
    const mark = { move, generation: 1, from: "zookeeper", to: "local", leader: "m2", members: {} };
    await journal.propose(Buffer.from(`mark ${JSON.stringify(mark)}`));
    while (journal.report().phase !== "left-behind") await clock.sleep(5);
    // The next journal's masters may be elected in the same place.
    for (let waits = 0; elections.line.length > 0; waits++) {
      assert.ok(waits < 1000, "it takes part still");
      await clock.sleep(5);
    }
    await assert.rejects(journal.readBarrier(), { code: "unavailable" });
  } finally {
    await journal.close();
    clock.stop();
  }
});
