import assert from "node:assert/strict";
import { test } from "node:test";
import { modelOf, modelRoots } from "../../base/models/model-roots.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import { EvictionOrder, type EvictionScope, type EvictionState } from "./eviction.ts";

const seed = testSeed(5);
const [disk, otherDisk] = [{}, {}];

/** Files by path, each of 10 bytes. */
class Files {
  readonly states = new Map<string, EvictionState>();
  stateReads = 0;
  readonly order = new EvictionOrder<string>((path) => {
    this.stateReads++;
    return this.states.get(path);
  });

  set(path: string, lastAccessMs: number, more: Partial<EvictionState> = {}): this {
    const unused = { isComplete: true, isInUse: false, isAlone: false, isFragment: false };
    this.states.set(path, {
      id: path,
      path: path as Path,
      directory: disk,
      content: path,
      bytes: 10,
      holdCount: 1,
      keepsVersion: more.isInUse === true,
      isReplaced: false,
      lastAccessMs,
      usedMs: lastAccessMs,
      ...unused,
      ...more,
    });
    this.order.noteChange(path);
    return this;
  }

  delete(path: string): void {
    this.states.delete(path);
    this.order.noteChange(path);
  }

  choose(bytes: number, scope: EvictionScope = { models: true }): readonly string[] | undefined {
    return this.order.choose(disk, bytes, scope)?.victims;
  }
}

test("eviction takes the least recently read files, none in vain, and no more than it must", () => {
  const files = new Files().set("/new", 9).set("/old", 1).set("/used", 0, { isInUse: true }).set("/middle", 5);
  assert.deepEqual(files.choose(11), ["/old", "/middle"]);
  assert.deepEqual(files.choose(0), []);
  assert.equal(files.choose(31), undefined);
});

test("a complete model is evicted whole or not at all, and an incomplete one file by file", () => {
  const files = new Files().set("/ready/a.gguf", 1).set("/ready/b", 7).set("/stray", 6);
  files.set("/read/a.gguf", 0).set("/read/b", 0, { isInUse: true });
  files.set("/filling/a.gguf", 2).set("/filling/b", 8, { isComplete: false });
  assert.deepEqual(files.choose(20), ["/filling/a.gguf", "/stray"]);
  assert.deepEqual(
    files.choose(30)?.slice(2),
    ["/ready/a.gguf", "/ready/b"],
    "a model is as young as its youngest file",
  );
  assert.equal(files.choose(60), undefined, "a model of which one file is read stays whole");
  assert.equal(files.order.evictableBytes(disk), 50);
});

test("a model's files in another directory go with it, but free no space", () => {
  const files = new Files().set("/m/a.gguf", 1).set("/m/b", 1, { directory: otherDisk }).set("/stray", 2);
  assert.deepEqual(files.choose(20), ["/m/a.gguf", "/m/b", "/stray"]);
  assert.equal(files.choose(21), undefined);
});

test("fragments are evicted before a model, however recently they were read", () => {
  const files = new Files().set("/m/a.gguf", 2).set("/stray", 1);
  files.set("/n/a.gguf", 9, { isComplete: false, isFragment: true });
  assert.deepEqual(files.choose(30), ["/stray", "/n/a.gguf", "/m/a.gguf"]);
});

test("an incidental read evicts neither a model nor an incomplete file that was just read", () => {
  const files = new Files().set("/m/a.gguf", 1).set("/stray", 2).set("/part", 5, { isComplete: false });
  assert.deepEqual(files.choose(20, { models: false, recentFromMs: 6 }), ["/stray", "/part"]);
  assert.equal(files.choose(20, { models: false, recentFromMs: 5 }), undefined);
  assert.equal(files.choose(30, { models: false, recentFromMs: 6 }), undefined);
});

test("an eviction looks only at the files that have changed, beside pinned files and a large model", () => {
  const files = new Files();
  for (let n = 0; n < 2000; n++) {
    files
      .set(`/pinned/${n}`, 0, { isInUse: true })
      .set(`/set/${n}`, n + 1)
      .set(`/m/${n}.safetensors`, 1e6);
  }
  files.choose(1);
  files.stateReads = 0;
  for (let n = 0; n < 100; n++) {
    assert.deepEqual(files.choose(10), [`/set/${n}`]);
    files.delete(`/set/${n}`);
    files.set(`/m/new-${n}.safetensors`, 1e6, { isComplete: n % 2 === 0 });
  }
  assert.ok(files.stateReads <= 200, `${files.stateReads} files were looked at`);
});

test(`after any changes, the files that are evicted together are a model by the masters' rule (seed ${seed})`, () => {
  const random = new Random(seed);
  const snapshot = `snapshots/${"a".repeat(40)}`;
  const folders = ["", "/d", "/d/v1", "/d/v2", "/d/v2/x", "/d/unet", "/models/o", "/models/o/n", "/models/o/n/unet"];
  folders.push("/models/o/n/v1", "/models/o/n/v2", `/models/o/n/${snapshot}`, `/hf/${snapshot}/x`, `/hf/${snapshot}`);
  const names = ["model.safetensors", "optimizer.pt", "config.json", "model_index.json", "notes.txt", ".git/x.bin"];
  const files = new Files();
  for (let step = 0; step < 3000; step++) {
    for (let changes = random.between(1, 3); changes > 0; changes--) {
      const path = random.chance(0.5) && files.states.size > 8 ? random.pick([...files.states.keys()]) : undefined;
      if (path !== undefined) files.delete(path);
      else files.set(`${random.pick(folders)}/${random.pick(names)}`, 1);
    }
    const paths = [...files.states.keys()] as Path[];
    const roots = modelRoots(paths);
    const chosen = files.choose(1) ?? assert.fail();
    const model = modelOf(chosen[0] as Path, roots);
    const expected = model === undefined ? chosen.slice(0, 1) : paths.filter((path) => modelOf(path, roots) === model);
    assert.deepEqual(chosen.toSorted(), expected.toSorted(), `step ${step}`);
    for (const path of paths) assert.equal(files.order.isOfModel(path), modelOf(path, roots) !== undefined, path);
    if (paths.length > 20) for (const path of chosen) files.delete(path);
  }
});
