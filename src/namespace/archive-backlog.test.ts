/** The rules of the archive backlog in the state machine. The tests play the leader and the store. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../base/path.ts";
import { Random } from "../base/random.ts";
import { workersUri } from "../base/worker-storage.ts";
import { code, NamespaceHarness, ok, Shell, type StoreKind } from "../testing/namespace-harness.ts";
import { testSeed } from "../testing/seed.ts";
import { verifyStore } from "../testing/verify-store.ts";
import type { CopyEntry } from "./archive-backlog.ts";
import { featureLevelMax, rotationLevel } from "./feature-level.ts";
import { archivedFilePrefix, archiveEntryPrefix } from "./keys.ts";
import { rowsTable } from "./store/store.ts";

const archiveLevel = 10;
const seed = testSeed(906458752);
const shardBytes = 10_000_000;

/** `/runs` is archived to `/bucket`. A content is a number. */
class World {
  readonly harness: NamespaceHarness;
  readonly shell: Shell;
  /** What the store shows. */
  readonly store = new Map<string, number>();
  readonly #bucket;
  readonly #runs;
  /** The copy that the store is publishing. */
  #publishing: { readonly entry: CopyEntry; readonly intentId: number } | undefined;

  constructor(harness: NamespaceHarness, level = archiveLevel) {
    this.harness = harness;
    this.shell = new Shell(harness);
    ok(harness.run("set-feature-level", { level }));
    this.#bucket = ok(this.shell.mount("/bucket")).mountId;
    this.#runs = ok(this.shell.mount("/runs", { uri: workersUri, options: { archive: "/bucket" } })).mountId;
  }

  static async open(kind: StoreKind = "memory", level = archiveLevel): Promise<World> {
    return new World(await NamespaceHarness.open(kind, { backgroundFlush: false }), level);
  }

  get queue() {
    return this.harness.namespace.archives.of(this.#runs);
  }

  get backlog(): string[] {
    return Array.from(this.queue.entries(), (entry) =>
      entry.kind === "copy" ? `${entry.key}=${Number(entry.sha256)}` : `${entry.kind} ${entry.key}`,
    );
  }

  write(key: string, content: number, sizeBytes = 1): void {
    const [path, sha256] = [`/runs/${key}` as Path, String(content).padStart(64, "0")];
    const { id } = ok(this.harness.run("begin-write", { path, recursive: true, mountId: this.#runs }));
    const stored = { sizeBytes, etag: sha256, modifiedMs: 1 };
    ok(this.harness.run("commit-write", { id, path, recursive: true, content: { sha256, metadata: {} }, stored }));
  }

  rename(from: string, to: string): void {
    this.finish(ok(this.shell.rename(`/runs/${from}`, `/runs/${to}`)).intentId);
  }

  remove(key: string): void {
    this.finish(ok(this.shell.remove(`/runs/${key}`, { recursive: true })).intentId);
  }

  finish(intentId = 0): void {
    const stored = { sizeBytes: 1, etag: "e", modifiedMs: 1 };
    const isPublish = this.harness.namespace.intent(intentId)?.kind === "publish";
    ok(this.harness.run("finish-intent", { intentId, outcome: "done", ...(isPublish ? { stored } : {}) }));
  }

  publish({ key, sequence }: CopyEntry) {
    const path = `/bucket/${key}` as Path;
    const { id } = ok(this.harness.run("begin-write", { path, recursive: true, mountId: this.#bucket, handle: "h" }));
    return this.harness.run("publish-archive", { mountId: this.#runs, sequence, id, receipt: "", metadata: {} });
  }

  /** One step of the leader. A copy takes two, so other commands can come in between. False: nothing is left. */
  step(): boolean {
    const { head } = this.queue;
    if (this.#publishing !== undefined) {
      const { entry, intentId } = this.#publishing;
      this.#publishing = undefined;
      this.store.set(entry.key, Number(entry.sha256));
      this.finish(intentId);
    } else if (head?.kind === "copy") {
      const done = ok(this.publish(head));
      this.#publishing = { entry: head, intentId: "intentId" in done ? done.intentId : assert.fail() };
    } else if (head !== undefined) {
      if (head.kind === "remove" && this.store.get(head.key) === Number(head.sha256)) this.store.delete(head.key);
      ok(this.harness.run("drop-archive", { mountId: this.#runs, sequences: [head.sequence] }));
    } else return false;
    return true;
  }

  drain(): void {
    while (this.step());
  }
}

test("only the first entry can be published, so a late leader cannot put an old version over a new one", async () => {
  const world = await World.open();
  world.write("a", 1);
  world.write("b", 2);
  world.write("a", 3);
  const [first, second] = [...world.queue.entries()] as [CopyEntry, CopyEntry];
  assert.equal(code(world.publish(second)), "cancelled");
  world.drain();
  assert.equal(code(world.publish(first)), "cancelled");
  assert.deepEqual(Object.fromEntries(world.store), { a: 3, b: 2 });
});

test("a file that keeps changing has at most two entries, and its oldest version keeps its position", async () => {
  const world = await World.open();
  world.write("log", 1);
  world.write("log", 2);
  assert.deepEqual(world.backlog, ["log=2"]);
  for (let content = 3; content < 10; content++) {
    world.harness.nowMs += 5000;
    world.write("log", content);
  }
  assert.deepEqual(world.backlog, ["log=2", "log=9"]);
});

test("an overwritten content is kept until it is archived, and a deleted one is not", async () => {
  const world = await World.open();
  world.write("a", 1);
  world.write("b", 2);
  const [a, b] = [...world.queue.entries()] as [CopyEntry, CopyEntry];
  world.write("a", 3);
  world.remove("b");
  const { namespace } = world.harness;
  assert.deepEqual(
    [namespace.describe(a.id).path, namespace.isUsed(a.id), namespace.isUsed(b.id)],
    ["/runs/a", true, false],
  );
  world.drain();
  assert.equal(namespace.isUsed(a.id), false);
});

test("a marker pauses behind a deleted shard, so that deleting a checkpoint file by file publishes nothing", async () => {
  const world = await World.open();
  world.write("d/shard", 1);
  world.write("d/DONE", 2);
  world.remove("d/shard");
  assert.deepEqual(world.backlog, ["pause d/shard", "d/DONE=2"]);
});

test("an old version of a pointer is dropped with the checkpoint that it names", async () => {
  const world = await World.open();
  for (const step of [1, 2]) {
    world.write(`step-${step}/shard`, step, shardBytes);
    world.write("latest", step);
  }
  world.remove("step-1");
  assert.deepEqual(world.backlog, ["step-2/shard=2", "latest=2"]);
});

test("a small file of another checkpoint is not a pointer, and stays ahead of its marker", async () => {
  const world = await World.open();
  world.write("a/tmp/shard", 1, shardBytes);
  world.write("b/config", 2);
  world.write("b/DONE", 2);
  world.write("b/config", 3);
  world.rename("a/tmp", "a/step");
  assert.deepEqual(world.backlog, ["b/config=2", "b/DONE=2", "b/config=3", "a/step/shard=1"]);
});

test("the next version of a dropped one takes over its age, so that a wait for the file continues", async () => {
  const world = await World.open();
  world.write("step/shard", 1, shardBytes);
  for (const content of [1, 2, 3]) for (const name of ["latest", "best"]) world.write(name, content);
  const versions = (): number[] => world.queue.copiesAt("latest").map(({ version }) => version);
  const [oldest] = versions();
  world.remove("step");
  assert.deepEqual(versions(), [oldest]);
});

test("the old directory stays whole if the new one is deleted before it is complete", async () => {
  const world = await World.open();
  world.write("tmp/shard", 1);
  world.write("tmp/DONE", 2);
  world.drain();
  world.rename("tmp", "step");
  world.step();
  world.remove("step/shard");
  world.remove("step/DONE");
  world.drain();
  assert.deepEqual([...world.store.keys()], ["tmp/shard", "tmp/DONE", "step/shard"]);
});

test("a renamed directory gets its known markers last, even if a shard was written after them", async () => {
  const world = await World.open();
  for (const name of ["_SUCCESS", "model.safetensors.index.json", "shard"]) world.write(`tmp/${name}`, 1);
  world.rename("tmp", "step");
  assert.deepEqual(world.backlog, ["step/shard=1", "step/model.safetensors.index.json=1", "step/_SUCCESS=1"]);
});

test("a TTL deletes nothing before it is archived", async () => {
  const world = await World.open();
  const { harness } = world;
  world.write("d/a", 1);
  for (const path of ["/runs/d", "/runs/d/a"] as Path[]) ok(harness.run("ttl", { path, ttlMs: 1, action: "delete" }));
  const expire = (): readonly number[] => {
    harness.nowMs += 60_000;
    return ok(harness.run("expire-ttl", { limit: 10 })).intents;
  };
  assert.deepEqual([expire(), expire()], [[], []]);
  world.drain();
  for (const intentId of expire()) world.finish(intentId);
  assert.deepEqual([world.shell.names("/runs"), [...world.store.keys()]], [[], ["d/a"]]);
});

test("another archive gets all files again", async () => {
  const world = await World.open();
  world.write("z", 1);
  world.write("d/a", 2);
  world.drain();
  ok(world.shell.mount("/runs", { uri: workersUri, options: { archive: "/bucket/other" } }));
  assert.deepEqual(world.backlog, ["z=1", "d/a=2"]);
});

test("a checkpoint restores the backlog and what is archived, and removed files leave no rows", async () => {
  const world = await World.open("lmdb");
  const { harness } = world;
  world.write("tmp/a", 1);
  world.drain();
  world.write("tmp/b", 2);
  const { digest } = await harness.namespace.writeCheckpoint(harness.path("checkpoint"));
  await harness.namespace.reset(harness.path("checkpoint"));
  assert.equal(harness.namespace.digest(), digest);
  world.rename("tmp", "step");
  assert.deepEqual(world.backlog, ["step/a=1", "step/b=2", "remove tmp/a"]);
  ok(harness.run("unmount", { path: "/runs" as Path, force: true }));
  ok(harness.run("reclaim", { limit: 100 }));
  await harness.namespace.flush();
  harness.store.scan(rowsTable, Buffer.of(1), ([prefix]) => {
    assert.ok(prefix !== archiveEntryPrefix[0] && prefix !== archivedFilePrefix[0]);
    return true;
  });
  await harness.close();
});

test(`under random saves, renames, deletes and crashes, no marker precedes its shards (SEED=${seed})`, async () => {
  const random = new Random(seed);
  const shards = ["z", "sub/a"];
  for (let round = 0; round < 30; round++) {
    const world = await World.open("memory", [archiveLevel, rotationLevel][round % 5] ?? featureLevelMax);
    const { harness, store } = world;
    /** The generation of each complete directory. Its shards and its marker have that content. */
    const saved = new Map<string, number>();
    let generation = 0;
    const work = (): void => {
      for (let steps = random.pick([0, 0, 1, 2, 7]); steps > 0; steps--) {
        world.step();
        for (const [key, content] of store) {
          if (!key.endsWith("/DONE")) continue;
          const has = (shard: string): boolean => (store.get(key.replace("DONE", shard)) ?? 0) >= content;
          assert.ok(shards.every(has), `${key} is shown without its shards: ${JSON.stringify([...store])}`);
        }
      }
    };
    const write = (key: string): void => {
      const name = random.chance(0.3) ? `${key}.tmp` : key;
      world.write(name, generation, key.endsWith("DONE") ? 1 : shardBytes);
      work();
      if (name !== key) world.rename(name, key);
    };
    for (let action = 0; action < 25; action++) {
      harness.nowMs += random.pick([0, 6000]);
      const fresh = round % 4 === 0 ? `d${action}` : `step-${action}${random.pick(["", ".old"])}`;
      const old = saved.size === 0 ? undefined : random.pick([...saved.keys()]);
      const kind = old === undefined ? "save" : random.pick(["save", "overwrite", "rename", "rename", "remove"]);
      if (old === undefined || kind === "save" || kind === "overwrite") {
        const directory = kind === "save" ? fresh : (old ?? fresh);
        saved.set(directory, ++generation);
        for (const name of [...shards, "DONE"]) write(`${directory}/${name}`);
      } else {
        if (kind === "rename") saved.set(fresh, saved.get(old) ?? 0);
        saved.delete(old);
        if (kind === "rename") world.rename(old, fresh);
        else world.remove(old);
      }
      work();
      if (random.chance(0.2)) await harness.namespace.flush();
      if (!random.chance(0.2)) continue;
      const before = [harness.namespace.digest(), world.backlog];
      await harness.crash();
      assert.deepEqual([harness.namespace.digest(), world.backlog], before);
    }
    world.drain();
    for (const [directory, content] of saved) {
      for (const name of [...shards, "DONE"]) assert.equal(store.get(`${directory}/${name}`), content);
    }
    await harness.namespace.flush();
    assert.deepEqual(verifyStore(harness.store), []);
  }
});

type Habits = {
  readonly runs?: readonly string[];
  /** The name that a checkpoint gets before it is deleted. */
  readonly aside?: (name: string) => string;
};

/** Two trainers save 24 checkpoints each and keep two. Returns the steps that a store at half their rate has whole. */
async function rotate(level: number, name: string, periodMs: number, random: Random, habits: Habits = {}) {
  const world = await World.open("memory", level);
  const [runs, files] = [
    habits.runs ?? (name === "checkpoint" ? ["a", "b"] : ["a"]),
    ["config", "model", "optimizer", "DONE"],
  ];
  const isWhole = (run: string, step: number) =>
    files.every((file) => world.store.has(`${run}/${name}-${step}/${file}`));
  const steps = Array.from({ length: 24 }, (_, i) => i + 1);
  for (const run of runs) world.write(`${run}/trash/.keep`, 0);
  world.drain();
  for (const step of steps) {
    for (const run of runs) {
      for (const file of files) world.write(`${run}/${name}-${step}/${file}`, step, shardBytes);
      world.write(`${run}/latest`, step);
      if (step <= 2) continue;
      const unlinked = random.chance(0.5) ? files.toSorted(() => random.float() - 0.5) : [];
      const oldest = `${name}-${step - 2}`;
      const deleted = `${run}/${habits.aside?.(oldest) ?? oldest}`;
      if (habits.aside !== undefined) world.rename(`${run}/${oldest}`, deleted);
      for (const file of unlinked) world.remove(`${deleted}/${file}`);
      world.remove(deleted);
    }
    world.harness.nowMs += periodMs;
    for (let budget = step > 1 ? files.length * runs.length : 0; budget > 0 && world.queue.size > 0; world.step()) {
      const { head } = world.queue;
      if (head?.kind === "copy" && head.sizeBytes === shardBytes) budget--;
    }
    assert.ok(world.queue.bytes < 5 * runs.length * files.length * shardBytes, "the backlog is bounded");
  }
  return runs.map((run) => ({
    whole: steps.filter((step) => isWhole(run, step)),
    latest: world.store.get(`${run}/latest`) ?? 0,
  }));
}

test(`under rotation, a slow store keeps getting whole checkpoints of every run (SEED=${seed})`, async () => {
  const random = new Random(seed);
  for (const [name, periodMs] of [
    ["checkpoint", 60_000],
    ["checkpoint", 1000],
    ["unusual", 60_000],
  ] as const) {
    const results = [rotationLevel, featureLevelMax].map((level) => rotate(level, name, periodMs, random));
    for (const { whole, latest } of (await Promise.all(results)).flat()) {
      assert.ok(whole.length >= 10 && Math.max(...whole) >= 16, `${name}: ${whole.join()}`);
      assert.ok(whole.includes(latest) && latest >= (name === "checkpoint" ? 16 : 1), `${name}: latest is ${latest}`);
    }
  }
  assert.deepEqual(
    (await rotate(archiveLevel, "unusual", 60_000, random))[0]?.whole,
    [],
    "an older log replays as before",
  );
});

test("a temporary file of the newest checkpoint is not archived", async () => {
  const world = await World.open("memory", rotationLevel);
  for (const name of ["scratch", "model"]) world.write(`step-1/${name}`, 1);
  world.remove("step-1/scratch");
  assert.deepEqual(world.backlog, ["pause step-1/scratch", "step-1/model=1"]);
});

for (const [what, habits] of Object.entries<Habits>({
  "gives a checkpoint a suffix before it deletes it": { aside: (name) => `${name}.deleting` },
  "hides a checkpoint before it deletes it": { aside: () => ".deleting" },
  "deletes checkpoints in another directory": { aside: (name) => `trash/${name}` },
  "names its run like a checkpoint": { runs: ["step1-sft", "step2-reward"] },
})) {
  test(`a slow store gets whole checkpoints of a trainer that ${what} (SEED=${seed})`, async () => {
    for (const { whole, latest } of await rotate(featureLevelMax, "checkpoint", 60_000, new Random(seed), habits)) {
      assert.ok(whole.length >= 10 && latest >= 16 && whole.includes(latest), `latest is ${latest} of ${whole.join()}`);
    }
  });
}

test("an old checkpoint that is renamed and kept ends up only under its last name", async () => {
  for (const names of [["best"], ["best", "step-1"]]) {
    const world = await World.open("memory", featureLevelMax);
    for (const step of [1, 2]) world.write(`step-${step}/model`, step);
    for (const [i, name] of names.entries()) world.rename(names[i - 1] ?? "step-1", name);
    world.drain();
    assert.deepEqual(Object.fromEntries(world.store), { [`${names.at(-1)}/model`]: 1, "step-2/model": 2 });
  }
});

test("a checkpoint whose save has deleted a temporary file is still finished", async () => {
  const world = await World.open("memory", featureLevelMax);
  for (const name of ["scratch", "model"]) world.write(`step-1/${name}`, 1);
  world.harness.nowMs += 60_000;
  world.remove("step-1/scratch");
  for (const key of ["step-1/optimizer", "step-2/model"]) world.write(key, 1);
  world.remove("step-1");
  world.drain();
  assert.ok(world.store.has("step-1/optimizer"));
});

test("the archive has the marker of publish for exactly as long as it lacks a file of the version", async () => {
  for (const [stepsBefore, isDeleted] of [
    [0, false],
    [2, false],
    [4, false],
    [2, true],
  ] as const) {
    const world = await World.open("memory", featureLevelMax);
    for (const name of ["publish.incomplete", "config", "model"]) world.write(`v1/${name}`, 1, 0);
    for (let step = 0; step < stepsBefore; step++) world.step();
    world.remove("v1/publish.incomplete");
    if (isDeleted) world.remove("v1");
    const has = (name: string): boolean => world.store.has(`v1/${name}`);
    while (world.step()) assert.ok(!has("config") || has("publish.incomplete") || has("model"));
    assert.equal(has("publish.incomplete"), isDeleted);
  }
});
