/** Races and faults of exports that the seeds do not reach, each on the simulated worker in virtual time. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { readTextFile, replaceFile } from "../../io/disk/disk.ts";
import { BlockCache } from "../../worker/cache/block-cache.ts";
import { ModelFiles } from "../../worker/files/model-files.ts";
import { describeFile } from "../fixtures/descriptors.ts";
import { diskError } from "../memory/memory-disk-tree.ts";
import { fileSystemOf } from "../memory/memory-links.ts";
import { contentOf, driveBytes, ExportsNode, limits, makeVersion, type Version } from "./exports-node.ts";
import { ExportsSimulator } from "./exports-simulator.ts";

async function opened() {
  const simulator = new ExportsSimulator({ BlockCache, ModelFiles }, 1);
  await simulator.finish("the worker's start", simulator.node.open());
  const { machine, node } = simulator;
  const { cache, files } = node;
  const [version = assert.fail(), other = assert.fail()] = machine.versions;
  const terms = { key: "key", holder: "a pod", kind: "permanent", durationMs: 1 } as const;
  return {
    ...{ simulator, disk: machine.disk, cache, files, version, other },
    request: { ...terms, path: version.path, version: version.version },
    hang: (drive: string, forMs: number) => machine.hungUntilMs.set(drive, node.clock.wallMs() + forMs),
    /** Onto the first drive, except for the file `onSecond`. */
    load: async (loaded: Version, onSecond?: string): Promise<void> => {
      for (const [name, file] of loaded.files) {
        const opening = cache.open(file, cache.directories[name === onSecond ? 1 : 0]);
        (await simulator.finish("an admission", opening)).protect();
      }
      await simulator.finish("a load", node.load(loaded));
      for (const { id } of loaded.files.values()) cache.get(id)?.unprotect();
      await simulator.pass(5000);
    },
  };
}

for (const stage of ["waits for its drive", "is being stored"]) {
  test(`a lease that is released while it ${stage} does not appear afterwards`, async () => {
    const { simulator, files, version, request, load, hang } = await opened();
    await load(version);
    if (stage === "waits for its drive") hang("/a", 1000);
    const leasing = files.lease(request).catch(() => {});
    do await simulator.pass(1);
    while (stage === "is being stored" && files.leases.all.length === 0);
    await simulator.finish("the release", Promise.all([files.leases.release(request.key), leasing]));
    assert.deepEqual(files.leases.all, []);
    await simulator.finish("a later request", files.lease(request));
  });
}

test("two requests with one key both get the lease", async () => {
  const { simulator, disk, files, version, request, load } = await opened();
  await load(version);
  disk.syncDirectory = () => simulator.node.clock.sleep(200);
  const first = files.lease(request);
  await simulator.pass(100);
  await simulator.finish("the requests", Promise.all([first, files.lease(request)]), limits.leaseWaitMs);
});

test("a model with a file on a hung drive holds up no other start on its own drive", async () => {
  const { simulator, cache, version, other, load, hang } = await opened();
  await load(version, "2.bin");
  await simulator.finish("the first start", simulator.start(version));
  hang("/b", 300_000);
  await simulator.pass(90_000);
  assert.ok(cache.hasUsableDrive, cache.problems().join());
  await simulator.finish("the second start", simulator.start(other), 10_000);
  const waiting = simulator.start(version).catch(() => {});
  await simulator.finish("a start that displaces the file", waiting);
  assert.ok(cache.hasUsableDrive, cache.problems().join());
  await simulator.settle();
});

test("a running volume keeps a file that is fetched again onto another drive, and so does the next one", async () => {
  const simulator = new ExportsSimulator({ BlockCache, ModelFiles }, 1, { drives: ["/a", "/b", "/c"], spreads: true });
  const { machine, node } = simulator;
  await simulator.finish("the worker's start", node.open());
  const files = new Map(makeVersion("/models/org/x" as Path, 2).files);
  files.set("3.bin", { ...describeFile(29, 8192, 4096), path: "/models/org/x/3.bin" as Path });
  const version = { ...makeVersion("/models/org/x" as Path, 2), files };
  machine.versions.push(version);
  const idOf = (name: string) => files.get(name)?.id ?? assert.fail();
  const load = (drives: Readonly<Record<string, number>>) => {
    const homes = Object.entries(drives).map(
      ([name, at]) => [idOf(name), node.cache.directories[at] ?? assert.fail()] as const,
    );
    return simulator.finish("a load", node.load(version, new Map(homes)));
  };
  await load({ "1.bin": 0, "2.bin": 2, "3.bin": 2 });
  const first = await simulator.finish("the first start", simulator.start(version));
  await simulator.pass(5000);
  const lost = node.cache.get(idOf("2.bin")) ?? assert.fail();
  await simulator.finish(
    "the loss",
    machine.disk.unlink(lost.dataPath).then(() => lost.inspect()),
  );
  await load({ "2.bin": 1 });
  const second = await simulator.finish("the second start", simulator.start(version, { maps: false }));
  const whole = [...files.keys()];
  const shown = ({ volume }: typeof first) =>
    whole.filter(
      (name) =>
        volume?.(name)?.inode === machine.disk.nodeAt(machine.disk.resolve(`${second.directory}/${name}`))?.inode,
    );
  assert.deepEqual(
    [fileSystemOf(second.directory), shown(second), first.volume?.("2.bin") !== undefined],
    ["/b", whole, true],
  );
  // Both directories have had a file in the same directory of the third drive.
  await simulator.finish("the release", simulator.stop(first.key));
  await simulator.pass(60_000);
  assert.deepEqual([machine.disk.nodeAt(first.directory), shown(second)], [undefined, whole]);
  await simulator.settle();
});

test("an upload whose drive hangs while it enters the cache gives its space back once", async () => {
  const { simulator, disk, version, hang } = await opened();
  const { staging } = simulator.node.cache;
  const descriptor = version.files.get("1.bin") ?? assert.fail();
  const { id, path, sizeBytes, mountId, key, etag } = descriptor;
  const file = await simulator.finish("the staging", staging.receiveToKeep(id, path, sizeBytes, "here"));
  await simulator.finish(
    "the upload",
    file.add(contentOf(descriptor)).then(() => file.end()),
  );
  hang(file.directory.path, 100_000);
  file.confirm({ mountId, key, etag, sha256: "" });
  await simulator.finish("the adoption", staging.adopt(descriptor));
  await simulator.settle();
  assert.equal(disk.nodeAt(file.directory.dataPath(id)), undefined);
});

test("a tree that a program opens while its names are being removed stays", async (t) => {
  const { simulator, disk, cache, files, version, load } = await opened();
  await load(version);
  const { directory } = files.shown()[0] ?? assert.fail();
  const weights = disk.nodeAt(`${directory}/1.bin`) ?? assert.fail();
  const unlink = disk.unlink.bind(disk);
  t.mock.method(disk, "unlink", (path: string) => {
    if (path === "/a/files/org/x") disk.openFiles = () => [weights];
    return unlink(path);
  });
  await simulator.finish(
    "free",
    cache.free(
      Array.from(version.files.values(), ({ id }) => id),
      true,
    ),
  );
  await simulator.pass(5000);
  assert.deepEqual(disk.openFiles(), [weights]);
  assert.deepEqual([disk.resolve("/a/files/org/x"), disk.walk(directory).length], [directory, version.files.size]);
});

test("the files of a drive that has returned are not READY until they are verified, also without an export", async () => {
  const { simulator, cache, version } = await opened();
  const weights = version.files.get("1.bin") ?? assert.fail();
  await simulator.finish("a load", simulator.node.load({ ...version, files: new Map([["1.bin", weights]]) }));
  await simulator.pass(5000);
  const isReady = () => cache.get(weights.id)?.isComplete === true && cache.get(weights.id)?.isSuspect === false;
  assert.ok(isReady());
  cache.get(weights.id)?.directory.fail(new Error("a fault"));
  await simulator.pass(30_000);
  assert.deepEqual([cache.get(weights.id)?.isFull, isReady()], [true, false]);
  await simulator.finish("a start", simulator.start(version));
  assert.ok(isReady());
});

test("an error on the drive of one file does not fail the drive of its model's directory", async () => {
  const { simulator, disk, cache, version, load } = await opened();
  await load(version, "2.bin");
  const lstat = disk.lstat.bind(disk);
  disk.lstat = (path) => (fileSystemOf(path) === "/b" ? Promise.reject(diskError("EIO", "lstat", path)) : lstat(path));
  await simulator.pass(limits.compareMs);
  assert.deepEqual(
    cache.directories.map(({ failureCount }) => failureCount),
    [0, 1],
  );
});

test("a failed export is no longer a problem once its model is freed", async (t) => {
  const { simulator, disk, cache, files, version, load } = await opened();
  t.mock.method(disk, "link", (path: string) => Promise.reject(diskError("ENOSPC", "link", path)));
  await load(version);
  assert.match(files.problems().join(), /not shown as files/);
  await simulator.finish("free", cache.free(Array.from(version.files.values(), ({ id }) => id)));
  await simulator.pass(60_000);
  assert.deepEqual(files.problems(), []);
});

test("a drive whose exports cannot be recovered at its return is tried again", async (t) => {
  const { simulator, disk, cache, version, load } = await opened();
  await load(version);
  t.mock.method(disk, "removeTree", (path: string) => Promise.reject(diskError("EMFILE", "rm", path)), { times: 1 });
  cache.directories[0]?.fail(new Error("a fault"));
  await simulator.pass(60_000);
  await simulator.finish("a start", simulator.start(version));
  await simulator.settle();
});

test("failed drives that were emptied return, also if no other drive works", async () => {
  const { simulator, disk, cache, version } = await opened();
  await simulator.finish(
    "the attachment",
    cache.bindCluster("cluster", () => assert.fail()),
  );
  for (const directory of cache.directories) {
    directory.fail(new Error("a fault"));
    for (const name of await disk.list(directory.path)) await disk.removeTree(`${directory.path}/${name}`);
  }
  await simulator.pass(30_000);
  assert.deepEqual([cache.problems(), cache.clusterId], [[], "cluster"]);
  await simulator.finish("a start", simulator.start(version));
});

test("a leased model starts after its cache directory has got another path", async () => {
  const { simulator, disk, files, version, request, load } = await opened();
  await load(version);
  await simulator.finish("the first start", simulator.start(version, { maps: false }));
  const path = `/a/leases/${files.leases.all[0]?.id}.json`;
  await replaceFile(disk, path, Buffer.from((await readTextFile(disk, path)).replace('"/a/', '"/former/')));
  await simulator.restart("kill");
  await simulator.finish("the second start", simulator.node.files.lease(request));
});

test("a drive that is dead at the start and then unmounted is not replaced by the file system below", async (t) => {
  const simulator = new ExportsSimulator({ BlockCache, ModelFiles }, 1);
  const { disk, brokenUntilMs } = simulator.machine;
  const space = await disk.space("/");
  let device = 2;
  t.mock.method(disk, "space", async (path: string) => ({ ...space, device: path === "/b" ? device : 1 }));
  brokenUntilMs.set("/b", Infinity);
  await simulator.finish("the worker's start", simulator.node.open());
  brokenUntilMs.clear();
  device = 3;
  await simulator.pass(30_000);
  assert.match(simulator.node.cache.problems().join(), /another file system/);
  device = 2;
  await simulator.pass(30_000);
  assert.deepEqual(simulator.node.cache.problems(), []);
});

/** With the first request of that stage. */
const stages = [
  ["opening", "makeDirectory", "/a/versions"],
  ["files", "list", "/a/versions"],
  ["leases", "list", "/a/leases"],
  ["exports", "list", "/a/files/.trees"],
] as const;
for (const [stage, operation, path] of stages) {
  test(`a worker starts without a drive that hangs at its ${stage}, whose engine keeps its files and lease`, async (t) => {
    const { simulator, disk, version, other, load } = await opened();
    const { machine } = simulator;
    await load(version);
    const { directory } = await simulator.finish("the first start", simulator.start(version));
    const untilMs = simulator.node.clock.wallMs() + 100_000;
    const original = disk[operation].bind(disk);
    t.mock.method(disk, operation, (asked: string) => {
      if (asked === path) machine.hungUntilMs.set("/a", untilMs);
      return original(asked);
    });
    simulator.node = new ExportsNode(machine, simulator.node.clock.wallMs());
    await simulator.finish("the worker's start", simulator.node.open(), 40_000);
    const { cache, files } = simulator.node;
    assert.match(cache.problems().join(), /^\/a: .*completed no request/);
    assert.doesNotMatch(files.problems().join(), /lost its files/);
    for (const each of [other, version]) {
      assert.match((await simulator.finish("a start", simulator.start(each), 10_000)).directory, /^\/b\//);
    }
    await simulator.pass(100_000);
    assert.deepEqual([cache.usage().capacityBytes, files.leases.hasDirectory(directory)], [2 * driveBytes, true]);
    await simulator.settle();
  });
}

test("a drive that is full at the worker's start keeps its exports, and takes new ones when it has space", async (t) => {
  const { simulator, disk, version, other, load } = await opened();
  await load(version);
  await disk.removeTree("/b/files");
  const makeDirectory = disk.makeDirectory.bind(disk);
  t.mock.method(disk, "makeDirectory", (path: string) =>
    disk.nodeAt(path) === undefined ? Promise.reject(diskError("ENOSPC", "mkdir", path)) : makeDirectory(path),
  );
  await simulator.restart("kill");
  await simulator.finish("a start on the full drive", simulator.start(version));
  t.mock.restoreAll();
  await simulator.finish("a later start", simulator.start(other));
  await simulator.settle();
});

test("a worker that is killed while it links a file on another drive leaves no link that keeps the model", async () => {
  const { simulator, disk, version, load } = await opened();
  await load(version, "2.bin");
  const { directory } = await simulator.finish("a start", simulator.start(version, { maps: false }));
  const link = disk.link.bind(disk);
  const linked = Promise.withResolvers<void>();
  disk.link = async (from, to) => {
    await link(from, to);
    if (!to.startsWith("/b/")) return;
    linked.resolve();
    await new Promise(() => {});
  };
  // Without its record the tree is linked again.
  const records = `${fileSystemOf(directory)}/files/.trees`;
  await disk.rename(records, `${records}.away`);
  await simulator.finish("the link", linked.promise);
  await disk.rename(`${records}.away`, records);
  disk.link = link;
  await simulator.restart("kill");
  await simulator.settle();
});

for (const isLoadedAgain of [false, true]) {
  const claim = isLoadedAgain ? "stays if it is loaded again" : "does not return with its drive";
  test(`a displaced copy of a freed model ${claim}`, async () => {
    const { simulator, cache, version, load, hang } = await opened();
    const ids = Array.from(version.files.values(), ({ id }) => id);
    await load(version);
    hang("/a", 120_000);
    await simulator.stop((await simulator.finish("a start", simulator.start(version))).key);
    assert.notDeepEqual(cache.hungDrives.displaced, []);
    await simulator.finish("free", cache.free(ids, true));
    if (isLoadedAgain) await simulator.finish("a load", simulator.node.load(version));
    await simulator.pass(240_000);
    assert.deepEqual(Array.from(cache.list(), ({ id }) => id).sort(), isLoadedAgain ? ids : []);
  });
}
