import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { ListMachine } from "../../testing/contracts/list-machine.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { polling } from "../../testing/until.ts";
import type { Entry } from "../journal.ts";
import { Applier } from "./applier.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 1 });

const clock = new PausingClock();

/** Its disk accepts applied changes only when the test allows it. */
class SlowMachine extends ListMachine {
  behind = 0;
  refusals = 0;
  #drained: (() => void)[] = [];

  override apply(entries: Parameters<ListMachine["apply"]>[0]): string[] {
    this.behind += entries.length;
    return super.apply(entries);
  }

  backPressure(): Promise<void> | undefined {
    if (this.behind < 10) return undefined;
    if (this.refusals > 0) return this.refusals-- > 0 ? Promise.reject(new Error("ENOSPC")) : undefined;
    return new Promise((resolve) => this.#drained.push(resolve));
  }

  drain(): void {
    this.behind = 0;
    for (const resolve of this.#drained.splice(0)) resolve();
  }
}

function entries(count: number): Entry[] {
  return Array.from({ length: count }, (_, n) => ({
    index: n + 1,
    term: 1,
    payload: Buffer.from(`${n + 1}`),
  }));
}

function applier(machine: SlowMachine, isStandby: () => boolean, onDone: (index: number) => void): Applier<string> {
  return new Applier({
    machine,
    clock,
    sliceEntries: 4,
    standby: { isStandby, retryMs: 1 },
    onApplied: () => {},
    onDone,
    onFatal: (error) => assert.fail(error),
  });
}

async function turns(count: number): Promise<void> {
  for (let n = 0; n < count; n++) await clock.nextTurn();
}

test("a standby waits while its state lags, and continues when it has caught up", async () => {
  const machine = new SlowMachine(new MemoryDisk());
  let done = 0;
  const applying = applier(
    machine,
    () => true,
    (index) => (done = index),
  );
  applying.add(entries(100));
  for (let reached = 12; reached < 100; reached += 12) {
    await until(() => machine.list.length === reached);
    await turns(20);
    assert.equal(machine.list.length, reached, "it applies no more than its disk bears");
    assert.ok(!applying.isIdle);
    machine.drain();
  }
  await until(() => done === 100);
  assert.ok(applying.isIdle);
});

test("a failed state write is retried, and closing does not wait for it", async () => {
  const machine = new SlowMachine(new MemoryDisk());
  machine.refusals = 3;
  const applying = applier(
    machine,
    () => true,
    () => {},
  );
  applying.add(entries(40));
  await until(() => machine.refusals <= 0);
  assert.equal(machine.list.length, 12);
  await applying.close();
  assert.equal(machine.list.length, 12);
});

test("a leader's clients wait before they propose: what is committed then is applied without a pause", async () => {
  const machine = new SlowMachine(new MemoryDisk());
  let done = 0;
  applier(
    machine,
    () => false,
    (index) => (done = index),
  ).add(entries(100));
  await until(() => done === 100);
  assert.equal(machine.behind, 100);
});

test("an entry of a newer release is fatal with its own remedy, and any other failure is internal", async () => {
  for (const code of ["unsupported", "invalid"] as const) {
    const machine = new ListMachine(new MemoryDisk());
    machine.apply = () => {
      throw new HeadpondError(code, "update it");
    };
    const { promise: fatal, resolve: onFatal } = Promise.withResolvers<HeadpondError>();
    const standby = { isStandby: () => false, retryMs: 1 };
    new Applier({ machine, clock, sliceEntries: 4, standby, onApplied() {}, onDone() {}, onFatal }).add(entries(1));
    assert.equal((await fatal).code, code === "unsupported" ? code : "internal");
  }
});
