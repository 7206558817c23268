import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import {
  chmod,
  lstat,
  mkdir,
  mkdtemp,
  readdir,
  readFile,
  readlink,
  rm,
  symlink,
  utimes,
  writeFile,
} from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, afterEach, before, beforeEach, test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import type { Path } from "../base/path.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { NodeClock } from "../io/node-clock.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";
import { artifactKey } from "./artifact-key.ts";
import { ArtifactSets, type Saved } from "./artifact-sets.ts";
import { type InstallOptions, install } from "./install.ts";
import type { ArtifactManifest } from "./manifest.ts";
import { findTree, markName } from "./tree.ts";

const key = artifactKey({ engine: "vllm-0.12", gpu: "H100", layout: "tp4" });
const owner = { model: "/models/org/name" as Path, commit: "1".repeat(40) };
const { signal } = new AbortController();

let cluster: MemoryCluster;
let client: HeadpondClient;
let directory: string;

before(async () => {
  cluster = await MemoryCluster.start({ workers: [{}, {}], mounts: ["/artifacts"], stores: { "/shared": {} } });
  client = connect({ masters: cluster.masters });
});
after(async () => {
  await client.close();
  await cluster.close();
});
beforeEach(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-artifacts-"));
});
afterEach(async () => {
  await rm(directory, { recursive: true, force: true });
  await client.remove("/artifacts/models", { recursive: true }).catch(() => {});
});

const setsOf = (by = client): ArtifactSets =>
  new ArtifactSets({ client: by, root: "/artifacts" as Path, clock: new NodeClock(), signal });

async function cacheOf(name: string, files: Readonly<Record<string, string>>): Promise<string> {
  const root = join(directory, name);
  for (const [path, text] of Object.entries(files)) {
    await mkdir(dirname(join(root, path)), { recursive: true });
    await writeFile(join(root, path), text);
  }
  return root;
}

async function save(roots: readonly string[], savedBy = "h1", by = client): Promise<Saved> {
  return setsOf(by).save(owner, key, { trees: await Promise.all(roots.map(findTree)), savedBy, facts: {} });
}

async function restore(directories: readonly string[], options: Partial<InstallOptions> = {}): Promise<string> {
  const manifest = (await setsOf().find(owner, key)) as ArtifactManifest;
  const content = () => setsOf().open(owner, key, manifest);
  return install({ manifest, content, directories, replace: false, signal, ...options });
}

test("a cache is restored with its names, bytes, modes, times and links, and without machine-specific files", async () => {
  const root = await cacheOf("vllm", {
    "rank_0_0/model.so": "code",
    "rank_0_0/empty": "",
    "b/run.lock": "",
    "b/engine.pid": "7",
  });
  await chmod(join(root, "rank_0_0/model.so"), 0o4777);
  await utimes(join(root, "rank_0_0/model.so"), 1_700_000_000, 1_700_000_000.5);
  await symlink("rank_0_0/model.so", join(root, "latest"));
  await symlink(join(root, "rank_0_0"), join(root, "b/absolute"));
  await symlink("/etc/hostname", join(root, "out"));
  const socket = createServer().listen(join(root, "b/socket"));
  const { leftOut } = await findTree(root);
  assert.deepEqual(leftOut, [
    "b/socket: it is neither a file, a directory nor a link",
    "out: it is a link out of the directory, to /etc/hostname",
  ]);
  assert.equal((await save([root])).state, "saved");
  socket.close();
  const copy = join(directory, "elsewhere/vllm");
  assert.equal(await restore([copy]), "installed");
  assert.deepEqual((await readdir(copy, { recursive: true })).sort(), [
    markName,
    "b",
    "b/absolute",
    // `readdir` follows it.
    "b/absolute/empty",
    "b/absolute/model.so",
    "latest",
    "rank_0_0",
    "rank_0_0/empty",
    "rank_0_0/model.so",
  ]);
  assert.equal(await readFile(join(copy, "latest"), "utf8"), "code");
  assert.equal(await readlink(join(copy, "b/absolute")), "../rank_0_0");
  const { mode, mtimeMs } = await lstat(join(copy, "rank_0_0/model.so"));
  assert.equal(mode & 0o7777, 0o755);
  assert.equal(mtimeMs, 1_700_000_000_500);
  assert.deepEqual(await readdir(join(directory, "elsewhere")), ["vllm"]);
});

test("thousands of small files are two objects", async () => {
  const root = join(directory, "many");
  for (let i = 0; i < 10; i++) mkdirSync(join(root, String(i)), { recursive: true });
  const names = Array.from({ length: 2000 }, (_, i) => `${i % 10}/kernel-${i}`);
  for (const name of names) writeFileSync(join(root, name), name);
  await save([root]);
  const objects: string[] = [];
  for await (const { kind, path } of client.list("/artifacts", { recursive: true })) {
    if (kind === "file") objects.push(path);
  }
  assert.equal(objects.length, 2);
  const copy = join(directory, "copy");
  await restore([copy]);
  assert.deepEqual(
    names.filter((name) => readFileSync(join(copy, name), "utf8") !== name),
    [],
  );
});

test("of concurrent saves of a set one wins, all learn the winner, and the others leave no files", async () => {
  const clients = Array.from({ length: 4 }, () => connect({ masters: cluster.masters }));
  const saved = await Promise.all(
    clients.map(async (each, i) => save([await cacheOf(`cache-${i}`, { kernel: `of machine ${i}` })], `h${i}`, each)),
  );
  await Promise.all(clients.map((each) => each.close()));
  assert.equal(saved.filter(({ state }) => state === "saved").length, 1);
  const [winner, ...others] = new Set(saved.map(({ manifest }) => manifest.savedBy));
  assert.deepEqual(others, []);
  const copy = join(directory, "copy");
  await restore([copy]);
  assert.equal(await readFile(join(copy, "kernel"), "utf8"), `of machine ${winner?.slice(1)}`);
  const names: string[] = [];
  for await (const { path } of client.list(setsOf().pathOf(owner, key))) names.push(path);
  assert.equal(names.length, 2);
});

test("a set is invisible while it is written, and the leftovers of a crash expire", async () => {
  const { promise: until, resolve: release } = Promise.withResolvers<void>();
  const takeBack = cluster.store("/artifacts").inject({ operation: "write", times: 1, fault: { kind: "wait", until } });
  const saving = save([await cacheOf("vllm", { kernel: "code" })]);
  const expiries = async (): Promise<unknown[]> => {
    const found: unknown[] = [];
    const rows = client.list(setsOf().pathOf(owner, key));
    for await (const { ttl } of rows) found.push(ttl?.action);
    return found;
  };
  await cluster.until("the save writes its bytes", async () =>
    (await expiries().catch((): unknown[] => [])).includes("delete"),
  );
  assert.deepEqual(await setsOf().list("/" as Path), []);
  assert.equal(await setsOf().find(owner, key), undefined);
  release();
  assert.equal((await saving).state, "saved");
  takeBack();
  assert.deepEqual(await expiries(), [undefined, undefined]);
});

test("without a mount nothing is created, and the error explains how to add one", async () => {
  const sets = new ArtifactSets({ client, root: "/elsewhere/sets" as Path, clock: new NodeClock(), signal });
  const trees = [await findTree(await cacheOf("vllm", { kernel: "code" }))];
  await assert.rejects(sets.save(owner, key, { trees, savedBy: "h1", facts: {} }), {
    code: "no-mount",
    message: /headpond mount \/elsewhere\/sets/,
  });
  await assert.rejects(client.stat("/elsewhere"), { code: "not-found" });
});

test("a save that fails midway leaves nothing visible", async () => {
  const store = cluster.store("/artifacts");
  store.inject({ operation: "write", times: 100, fault: { kind: "error", error: new HeadpondError("denied", "no") } });
  await assert.rejects(save([await cacheOf("vllm", { kernel: "code" })]));
  store.clearFaults();
  assert.deepEqual(await setsOf().list("/" as Path), []);
  assert.equal(await setsOf().find(owner, key), undefined);
  assert.equal((await save([join(directory, "vllm")])).state, "saved");
});

test("a file that changes while it is read is not saved in any set", async () => {
  const root = await cacheOf("vllm", { kernel: "code" });
  const trees = [await findTree(root)];
  await writeFile(join(root, "kernel"), "more code");
  await assert.rejects(setsOf().save(owner, key, { trees, savedBy: "h1", facts: {} }), { code: "version-mismatch" });
  assert.equal(await setsOf().find(owner, key), undefined);
});

test("a restore never mixes a set with existing files: foreign files stay, and an older set is replaced entirely", async () => {
  await save([await cacheOf("vllm", { kernel: "code" })]);
  const target = await cacheOf("target", { mine: "mine" });
  await assert.rejects(restore([target]), { code: "already-exists", message: /--replace/ });
  assert.deepEqual(await readdir(target), ["mine"]);
  assert.equal(await restore([target], { replace: true }), "installed");
  assert.deepEqual((await readdir(target)).sort(), [markName, "kernel"]);
  await writeFile(join(target, "compiled-since"), "more");
  assert.equal(await restore([target]), "there");
  // As after a power cut: the name had reached the disk, and the bytes had not.
  await writeFile(join(target, "kernel"), "");
  assert.equal(await restore([target]), "installed");
  assert.equal(await readFile(join(target, "kernel"), "utf8"), "code");
  assert.deepEqual((await readdir(directory)).sort(), ["target", "vllm"]);
});

test("concurrent restores on one machine leave one complete directory", async () => {
  await save([await cacheOf("vllm", { kernel: "code" })]);
  const copy = join(directory, "copy");
  await Promise.all([restore([copy]), restore([copy]), restore([copy])]);
  assert.deepEqual((await readdir(copy)).sort(), [markName, "kernel"]);
  assert.deepEqual((await readdir(directory)).sort(), ["copy", "vllm"]);
});

test("bytes that differ from the saved ones are not installed", async () => {
  const { manifest } = await save([await cacheOf("vllm", { kernel: "code" })]);
  await client.write(`${setsOf().pathOf(owner, key)}/${manifest.id}/content`, Buffer.from("evil"));
  await assert.rejects(restore([join(directory, "copy")]), { code: "corrupt", message: /nothing was installed/ });
  assert.deepEqual(await readdir(directory), ["vllm"]);
});

test("a set of several directories is restored to the same number of directories", async () => {
  await save([await cacheOf("vllm", { a: "1" }), await cacheOf("triton", { b: "2" })]);
  await assert.rejects(restore([join(directory, "x")]), { code: "invalid", message: /from 2 directories/ });
  await restore([join(directory, "x"), join(directory, "y")]);
  assert.equal(await readFile(join(directory, "y/b"), "utf8"), "2");
});

test("a listing shows each set with its model, version and key, and omits removed sets", async () => {
  await save([await cacheOf("vllm", { kernel: "code" })]);
  const [set, ...others] = await setsOf().list("/models" as Path);
  assert.deepEqual(others, []);
  assert.ok(set !== undefined);
  assert.deepEqual(
    { model: set.model, commit: set.commit, key: set.key, sizeBytes: set.sizeBytes },
    { ...owner, key, sizeBytes: 4 },
  );
  await setsOf().remove(set);
  assert.deepEqual(await setsOf().list("/models" as Path), []);
});

test("a set that another cluster saved to the same store is not treated as a leftover, however seldom the store is synced", async () => {
  const shared = new ArtifactSets({ client, root: "/shared" as Path, clock: new NodeClock(), signal });
  await client.mount("/shared", "memory://shared", { options: { sync: "never" } });
  const set = `/shared/models/org/name/${owner.commit}/vllm-0.12,h100,tp4`;
  const modifiedMs = Date.now() - 3 * 24 * 3600_000;
  cluster.put(`${set}/${crypto.randomUUID()}/content`, "code", { modifiedMs });
  assert.equal((await shared.leftovers()).length, 1);
  cluster.put(`${set}/manifest.json`, "{}", { modifiedMs });
  assert.deepEqual(await shared.leftovers(), []);
});
