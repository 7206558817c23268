import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readdir, readFile, rename, rm, symlink, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { linkFiles, ownHubCache, releaseHubCache, removeAbandonedCaches, removeSnapshot } from "./hub-cache.ts";

const commit = "1".repeat(40);

async function setUp(t: TestContext) {
  const top = await mkdtemp(join(tmpdir(), "headpond-hub-cache-"));
  t.after(() => rm(top, { recursive: true }));
  const directory = join(top, "exported");
  await mkdir(directory);
  await writeFile(join(directory, "model.safetensors"), "weights");
  const modelsOf = (name: string) => [{ kind: "model", name, commit, refs: [], directory } as const];
  return { root: join(top, "caches"), modelsOf };
}

test("a released cache keeps its links but no copies, and one of the next runs takes its name", async (t) => {
  const { root, modelsOf } = await setUp(t);
  const models = modelsOf("a/b");
  const cache = await ownHubCache(root, models);
  const snapshot = join(cache.path, "models--a--b/snapshots", commit);
  await writeFile(join(snapshot, "copy.bin"), "copy");
  await releaseHubCache(cache, models);
  assert.equal(await readFile(join(cache.path, "models--a--b/refs/main"), "utf8"), commit);
  assert.equal(await readFile(join(snapshot, "model.safetensors"), "utf8"), "weights");
  assert.ok(!existsSync(join(snapshot, "copy.bin")));
  const next = await Promise.all(Array.from({ length: 8 }, () => ownHubCache(root, models)));
  assert.equal(new Set(next.map(({ path }) => path)).size, 8);
  assert.ok(next.every(({ ownerFile }) => existsSync(ownerFile)));
  assert.ok(next.some(({ path }) => path === cache.path));
});

test("a run removes the caches of other models whose helper was killed long ago", async (t) => {
  const { root, modelsOf } = await setUp(t);
  const killed = await ownHubCache(root, modelsOf("a/killed"));
  await utimes(killed.ownerFile, 1, 1);
  const running = await ownHubCache(root, modelsOf("a/running"));
  const released = await ownHubCache(root, modelsOf("a/released"));
  await releaseHubCache(released, modelsOf("a/released"));
  await removeAbandonedCaches(await ownHubCache(root, modelsOf("a/b")));
  assert.deepEqual(
    [killed, running, released].map(({ path }) => existsSync(path)),
    [false, true, true],
  );
});

test("a removed version takes along the copies that only it has, and never the worker's files", async (t) => {
  const { root, modelsOf } = await setUp(t);
  const [first = assert.fail()] = modelsOf("a/b");
  const second = { ...first, commit: "2".repeat(40) };
  const { path } = await ownHubCache(root, [first, second]);
  const blobs = join(path, "models--a--b/blobs");
  await mkdir(blobs);
  for (const [name, owner] of [
    ["own", first],
    ["shared", first],
    ["shared", second],
  ] as const) {
    await writeFile(join(blobs, name), name);
    await symlink(`../../blobs/${name}`, join(blobs, "../snapshots", owner.commit, name));
  }
  await removeSnapshot(path, first);
  assert.deepEqual(await readdir(blobs), ["shared"]);
  await removeSnapshot(path, second);
  assert.deepEqual([await readdir(path), await readdir(first.directory)], [[], ["model.safetensors"]]);
});

test("the links of a version that has returned on another drive lead there", async (t) => {
  const { root, modelsOf } = await setUp(t);
  const [model = assert.fail()] = modelsOf("a/b");
  const { path } = await ownHubCache(root, [model]);
  await rename(model.directory, `${model.directory}-2`);
  await linkFiles(path, { ...model, directory: `${model.directory}-2` });
  assert.equal(await readFile(join(path, "models--a--b/snapshots", commit, "model.safetensors"), "utf8"), "weights");
});
