/** Write-back with a real master, workers and client in one process, and a store in memory. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type ErrorCode, HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { Path } from "../base/path.ts";
import { Random } from "../base/random.ts";
import { checkArchive } from "../base/status/archives.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient, metadataOf } from "../client/connect.ts";
import { silentLogger } from "../io/logger.ts";
import type { ArchiveLimits } from "../master/archive/archiver.ts";
import { masterService } from "../rpc/master-service.ts";
import { assertDiagnosed } from "./diagnosed.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./memory/cluster.ts";
import type { UnderStoreOperation } from "./under-stores/faulty.ts";

const failsWith =
  (code: ErrorCode, message = /./) =>
  (error: unknown) =>
    isHeadpondError(error, code) && message.test(error.message);

type World = {
  readonly cluster: MemoryCluster;
  readonly client: HeadpondClient;
  /** `+key` and `-key` for each change below the archive, in the order in which the store got them. */
  readonly changes: string[];
  readonly write: (key: string, text?: string) => Promise<unknown>;
  readonly stored: (key: string) => string | undefined;
  /** Stalls the store's uploads or publishes until the result is called. */
  readonly stall: (operation: UnderStoreOperation, key?: string) => () => void;
  readonly backlog: () => Promise<ReturnType<typeof checkArchive> & { files: number; uploadedBytes: number }>;
};

const options = { archive: "/bucket/runs" };
/** Nothing is copied until a test calls `persist`. */
const onDemand = { settleMs: 3_600_000 };

/** `/runs` is archived to `/bucket/runs`. */
async function withWorld(archive: Partial<ArchiveLimits>, run: (world: World) => Promise<void>): Promise<void> {
  const limits = {
    archive: { settleMs: 0, fullWaitMs: 60_000, intervalMs: 10, retryMinMs: 10, retryMaxMs: 50, ...archive },
    writes: { discardAgainMs: 10 },
    housekeeping: { intervalMs: 20 },
    deletions: { everyMs: 20, graceMs: 0, overwrittenGraceMs: 0 },
  };
  await withCluster({ limits }, async (cluster, client) => {
    await client.mount("/runs", "workers://", { options });
    const [memory, store] = [cluster.memory("/bucket"), cluster.store("/bucket")];
    const changes: string[] = [];
    const [put, remove] = [memory.put.bind(memory), memory.remove.bind(memory)];
    memory.put = (key, ...rest) => {
      changes.push(`+${key.slice("runs/".length)}`);
      return put(key, ...rest);
    };
    memory.remove = (key, ...rest) => {
      changes.push(`-${key.slice("runs/".length)}`);
      return remove(key, ...rest);
    };
    store.resetCounts();
    await run({
      ...{ cluster, client, changes },
      write: (key, text = key) => client.write(`/runs/${key}`, Buffer.from(text)),
      stored: (key) => {
        const bytes = memory.peek(`runs/${key}`);
        return bytes && Buffer.from(bytes).toString("latin1");
      },
      stall: (operation, key) => {
        const { promise: until, resolve } = Promise.withResolvers<void>();
        store.inject({
          operation,
          ...(key === undefined ? {} : { key: `runs/${key}` }),
          fault: { kind: "wait", until },
        });
        return resolve;
      },
      backlog: async () => {
        const [status = assert.fail("no archive")] = (await client.cluster()).archives ?? [];
        return { ...status, ...checkArchive(status) };
      },
    });
  });
}

async function withCluster(
  given: MemoryClusterOptions,
  run: (cluster: MemoryCluster, client: HeadpondClient) => Promise<void>,
): Promise<void> {
  const cluster = await MemoryCluster.start({ workers: [{}, {}], mounts: ["/bucket"], ...given });
  const client = connect({ masters: cluster.masters, logger: silentLogger });
  try {
    await run(cluster, client);
  } finally {
    await client.close();
    await cluster.close();
  }
}

async function read(client: HeadpondClient, path: string): Promise<string> {
  await using file = await client.open(path);
  return Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString("latin1");
}

async function page({ master }: MemoryCluster, path: string): Promise<string> {
  return (await fetch(`${master.http}${path}`, { headers: { accept: "text/html" } })).text();
}

test("a write is acknowledged and readable while the store stalls, and is archived with its metadata", () =>
  withWorld({}, async ({ cluster, client, stored, stall, backlog }) => {
    const resume = stall("write");
    const bytes = Buffer.from(new Random(1).bytes(4 * MiB + 1));
    await client.write("/runs/a/shard", bytes, { metadata: { "s3.headers": { "content-type": "x/y" } } });
    assert.equal(await read(client, "/runs/a/shard"), bytes.toString("latin1"));
    assert.equal(stored("a/shard"), undefined);
    assert.match((await backlog()).message, /^1 file \(4 MiB\) to copy to \/bucket\/runs/);
    assert.match(await page(cluster, "/metrics"), /^headpond_master_archive_backlog_bytes\{mount="\/runs"\} 4194305$/m);
    resume();
    await cluster.until("it is archived", async () => (await backlog()).files === 0);
    assert.equal(stored("a/shard"), bytes.toString("latin1"));
    assert.deepEqual(metadataOf(await client.stat("/bucket/runs/a/shard"), "s3.headers"), { "content-type": "x/y" });
    assert.equal((await backlog()).message, "everything is in /bucket/runs");
  }));

test("uploads overlap, but a marker of another client, also an empty one, is published after its shards", () =>
  withWorld({}, async ({ cluster, client, changes, write, stall, backlog }) => {
    const resume = stall("write", "a/0");
    await write("a/0");
    await write("a/1");
    await using other = connect({ masters: cluster.masters, logger: silentLogger });
    await other.write("/runs/a/model.index.json", Buffer.from("{}"));
    await other.create("/runs/a/_SUCCESS");
    await cluster.until("the others are uploaded", async () => (await backlog()).uploadedBytes === 5);
    assert.deepEqual(changes, []);
    resume();
    await client.persist("/runs/a");
    assert.deepEqual(changes, ["+a/0", "+a/1", "+a/model.index.json", "+a/_SUCCESS"]);
  }));

test("a directory that is renamed before its copy is archived only under its final name", () =>
  withWorld(onDemand, async ({ client, changes, write }) => {
    for (const name of ["z", "a", ".metadata.tmp"]) await write(`tmp/${name}`);
    await client.rename("/runs/tmp/.metadata.tmp", "/runs/tmp/.metadata");
    await client.rename("/runs/tmp", "/runs/step");
    await client.persist("/runs");
    assert.deepEqual(changes, ["+step/z", "+step/a", "+step/.metadata"]);
  }));

test("a directory that is renamed after its copy is copied inside the store, and loses its old marker first", () =>
  withWorld(onDemand, async ({ cluster, client, changes, write, stored }) => {
    for (const name of ["z", "a", "DONE"]) await write(`tmp/${name}`);
    await client.persist("/runs");
    changes.length = 0;
    await client.rename("/runs/tmp", "/runs/step");
    await client.persist("/runs/step");
    assert.deepEqual(changes, ["+step/z", "+step/a", "+step/DONE", "-tmp/DONE", "-tmp/a", "-tmp/z"]);
    assert.equal(cluster.store("/bucket").requests("write"), 3, "nothing is uploaded twice");
    assert.equal(stored("step/z"), "tmp/z");
    assert.equal(await cluster.memory("/bucket").head("runs/tmp"), undefined);
  }));

test("a directory that is renamed while its marker is being published leaves nothing behind", () =>
  withWorld({}, async ({ cluster, client, changes, write, stall }) => {
    const resume = stall("publish", "tmp/DONE");
    await write("tmp/shard");
    await write("tmp/DONE");
    await cluster.until("the marker is sent", () => cluster.store("/bucket").requests("publish") === 2);
    await client.rename("/runs/tmp", "/runs/step");
    resume();
    await client.persist("/runs");
    const old = changes.filter((change) => change.includes("tmp/"));
    assert.deepEqual(old, ["+tmp/shard", "+tmp/DONE", "-tmp/DONE", "-tmp/shard"]);
    assert.deepEqual(
      changes.filter((change) => !old.includes(change)),
      ["+step/shard", "+step/DONE"],
    );
  }));

test("a rename leaves an old name alone that another program has written since", () =>
  withWorld(onDemand, async ({ cluster, client, write, stored }) => {
    await write("a");
    await client.persist("/runs");
    cluster.put("/bucket/runs/a", "theirs");
    await client.rename("/runs/a", "/runs/b");
    await client.persist("/runs");
    assert.deepEqual([stored("a"), stored("b")], ["theirs", "a"]);
  }));

test("a delete cancels an upload, and never reaches the archive", () =>
  withWorld({}, async ({ cluster, client, changes, write, stored }) => {
    await write("old/shard");
    await client.persist("/runs");
    const store = cluster.store("/bucket");
    store.inject({ operation: "write", fault: { kind: "hang" } });
    await write("new/shard");
    await cluster.until("the upload runs", () => store.requests("write") === 2);
    for (const name of ["old", "new"]) await client.remove(`/runs/${name}`, { recursive: true });
    await cluster.until("it is discarded", () => cluster.master.namespace.stagedWrites().length === 0);
    assert.deepEqual([changes, stored("old/shard")], [["+old/shard"], "old/shard"]);
    assert.equal(cluster.memory("/bucket").staged.size, 0);
  }));

test("deleting files that are being uploaded, or are uploaded and wait for their turn, holds up no later file", () =>
  withWorld({}, async ({ cluster, client, changes, write, stall, backlog }) => {
    const resume = stall("write", "first");
    cluster.store("/bucket").inject({ operation: "write", key: "runs/slow", fault: { kind: "hang" } });
    for (const name of ["first", "staged", "slow", "last"]) await write(name);
    await cluster.until("two are uploaded", async () => (await backlog()).uploadedBytes === "stagedlast".length);
    for (const name of ["staged", "slow"]) await client.remove(`/runs/${name}`);
    resume();
    await cluster.until("the others are archived", async () => (await backlog()).files === 0);
    assert.deepEqual(changes, ["+first", "+last"]);
    await cluster.until("the uploads are discarded", () => cluster.memory("/bucket").staged.size === 0);
  }));

test("a store that allows no deletes keeps the old directory of a rename whole, and gets later files", () =>
  withWorld(onDemand, async ({ cluster, client, changes, write }) => {
    for (const name of ["shard", "DONE"]) await write(`tmp/${name}`);
    await client.persist("/runs");
    changes.length = 0;
    const error = new HeadpondError("denied", "AccessDenied");
    cluster.store("/bucket").inject({ operation: "remove", key: "runs/tmp/DONE", fault: { kind: "error", error } });
    await client.rename("/runs/tmp", "/runs/step");
    await write("latest");
    await client.persist("/runs");
    assert.deepEqual(changes, ["+step/shard", "+step/DONE", "+latest"]);
  }));

test("an overwritten shard stays on the workers until it is archived, so its marker does not overtake it", () =>
  withWorld(onDemand, async ({ cluster, client, changes, write, stored }) => {
    const idOf = async (key: string) => (await client.location(`/runs/${key}`)).file.id;
    await write("shard", "first");
    const first = await idOf("shard");
    await write("DONE");
    await write("shard", "second");
    await write("scratch");
    const scratch = await idOf("scratch");
    await client.remove("/runs/scratch");
    const isCached = (id: typeof first) => cluster.workers.some(({ worker }) => worker.cache.get(id) !== undefined);
    await client.free("/runs");
    await cluster.until("dead versions are freed", () => !isCached(scratch));
    await client.persist("/runs");
    assert.deepEqual([changes, stored("shard")], [["+shard", "+DONE", "+shard"], "second"]);
    await cluster.until("the first version is freed", () => !isCached(first));
  }));

test("a checkpoint that is saved again under its name loses its old markers before its first shard is replaced", () =>
  withWorld(onDemand, async ({ client, changes, write }) => {
    const save = async (names: readonly string[], text: string): Promise<string[]> => {
      changes.length = 0;
      for (const name of names) await write(`a/${name}`, text);
      await client.persist("/runs");
      return changes.map((change) => change.replace("a/", ""));
    };
    const [shard, index] = ["m-1-of-1.safetensors", "m.safetensors.index.json"];
    await save(["log", shard, index, "_SUCCESS"], "1");
    assert.deepEqual(await save(["log", shard], "2"), ["+log", `+${shard}`], "as on the mount");
    const again = await save([shard, index, "_SUCCESS"], "3");
    assert.deepEqual(again, ["-_SUCCESS", `-${index}`, `+${shard}`, `+${index}`, "+_SUCCESS"]);
    await client.remove("/runs/a", { recursive: true });
    assert.deepEqual(await save(["log"], "4"), ["+log"], "a log is no shard");
    assert.deepEqual(await save([shard], "5"), ["-_SUCCESS", `-${index}`, `+${shard}`]);
  }));

test("a file that is deleted during its upload is reported, unlike one that is renamed or archived", () =>
  withWorld({ missedAfterMs: 0 }, async ({ cluster, client, write, stall, backlog }) => {
    const uploading = async (key: string): Promise<() => void> => {
      const [resume, before] = [stall("write", key), cluster.store("/bucket").requests("write")];
      await write(key);
      await cluster.until("its upload runs", () => cluster.store("/bucket").requests("write") > before);
      return resume;
    };
    const resumeRenamed = await uploading("tmp/shard");
    await client.rename("/runs/tmp", "/runs/step-1");
    await client.persist("/runs");
    await client.remove("/runs/step-1", { recursive: true });
    assert.equal((await backlog()).state, "ok");
    const resumeDeleted = await uploading("step-2/shard");
    await client.remove("/runs/step-2", { recursive: true });
    await cluster.until("it is reported", async () => (await backlog()).state === "warning");
    assert.match((await backlog()).message, /1 file left the mount before the store had them/);
    assert.match(await page(cluster, "/metrics"), /^headpond_master_archive_missed_files\{mount="\/runs"\} 1$/m);
    for (const resume of [resumeRenamed, resumeDeleted]) resume();
  }));

test("a full backlog delays a write until there is space", () =>
  withWorld(onDemand, async ({ cluster, client, write, backlog }) => {
    await client.mount("/runs", "workers://", { options: { ...options, archiveBacklog: "10B" } });
    await write("a", "0123456789");
    const delayed = write("b");
    assert.equal((await backlog()).state, "problem");
    await client.write("/bucket/other", Buffer.from("other mounts are not held up"));
    assert.equal(cluster.master.namespace.find("/runs/b" as Path), undefined);
    await client.persist("/runs");
    await delayed;
  }));

test("a backlog that stays full refuses writes, until files are removed", () =>
  withWorld({ ...onDemand, fullWaitMs: 20 }, async ({ client, write }) => {
    await client.mount("/runs", "workers://", { options: { ...options, archiveBacklog: "10B" } });
    await write("a", "0123456789");
    const refusal = failsWith("no-space", /backlog is full \(archiveBacklog is 10 B\).*fs persist \/runs/);
    await assert.rejects(write("b"), refusal);
    await assert.rejects(client.create("/runs/empty"), refusal);
    await client.remove("/runs/a");
    await write("b");
  }));

test("a store's refusal holds back later files, shows everywhere, and ends when the store accepts", () =>
  withWorld({}, async ({ cluster, client, changes, write, backlog }) => {
    const error = new HeadpondError("denied", "AccessDenied by the bucket policy");
    const repair = cluster
      .store("/bucket")
      .inject({ operation: "write", key: "runs/shard", fault: { kind: "error", error } });
    await write("shard");
    await write("DONE");
    const reason = /cannot copy \/runs\/shard to \/bucket\/runs\/shard: worker w.: AccessDenied by the bucket policy/;
    await assert.rejects(client.persist("/runs/DONE"), failsWith("under-store", reason));
    const { state, message } = await backlog();
    assert.deepEqual([state, reason.test(message), changes], ["problem", true, []]);
    await assertDiagnosed(client, reason);
    assert.match(await page(cluster, "/metrics"), /^headpond_master_archive_failing\{mount="\/runs"\} 1$/m);
    for (const view of ["/", "/mounts"]) assert.match(await page(cluster, view), /AccessDenied by the bucket policy/);
    repair();
    await cluster.until("the leader retries", async () => (await backlog()).files === 0);
    assert.deepEqual(changes, ["+shard", "+DONE"]);
  }));

test("a file or directory that is in the way holds up the archive only until it is removed in the store", () =>
  withWorld(onDemand, async ({ cluster, client, write, stored }) => {
    for (const name of ["a", "b/old"]) await write(name);
    await client.persist("/runs");
    for (const name of ["a", "b"]) await client.remove(`/runs/${name}`, { recursive: true });
    for (const name of ["a/new", "b"]) await write(name);
    await assert.rejects(client.persist("/runs"), failsWith("under-store", /"\/bucket\/runs\/a" is a file/));
    await assertDiagnosed(client, /is a file/);
    for (const name of ["a", "b/old"]) await cluster.memory("/bucket").remove(`runs/${name}`);
    await cluster.memory("/bucket").removeDirectory("runs/b");
    await client.persist("/runs");
    assert.deepEqual([stored("a/new"), stored("b")], ["a/new", "b"]);
  }));

test("a new leader finishes the backlog, and publishes nothing twice", () =>
  withWorld({}, async ({ cluster, client, changes, write, stall }) => {
    const resume = stall("publish", "b");
    for (const name of ["a", "b", "c"]) await write(name);
    await cluster.until("b is being published", () => cluster.store("/bucket").requests("publish") === 2);
    const persisted = client.persist("/runs");
    await cluster.master.restart({ samePort: true });
    resume();
    await persisted;
    assert.deepEqual(changes, ["+a", "+b", "+c"]);
  }));

test("another replica is uploaded when a worker is gone", () =>
  withWorld(onDemand, async ({ cluster, client, write, stored }) => {
    for (const name of ["a", "b"]) await write(name);
    await cluster.workers[0]?.worker.close();
    await client.persist("/runs");
    assert.deepEqual([stored("a"), stored("b")], ["a", "b"]);
  }));

test("a checkpoint that is rotated out during its upload is finished, unless the store refuses it", () =>
  withWorld({}, async ({ cluster, client, changes, write, stall, backlog }) => {
    const resume = stall("write", "a/step-1/shard");
    for (const step of [1, 2, 3]) await write(`a/step-${step}/shard`);
    for (const step of [1, 2]) await client.remove(`/runs/a/step-${step}`, { recursive: true });
    resume();
    const fault = { kind: "error", error: new HeadpondError("denied", "AccessDenied") } as const;
    cluster.store("/bucket").inject({ operation: "write", key: "runs/b/step-1/shard", fault });
    for (const step of [1, 2]) await write(`b/step-${step}/shard`);
    await client.remove("/runs/b/step-1", { recursive: true });
    await cluster.until("the backlog is empty", async () => (await backlog()).files === 0);
    assert.deepEqual(changes, ["+a/step-1/shard", "+a/step-3/shard", "+b/step-2/shard"]);
    assert.match(await page(cluster, "/metrics"), /^headpond_master_archive_rotated_files_total 1$/m);
  }));

test("archived files are read and loaded under their own paths when all replicas are gone", () =>
  withWorld(onDemand, async ({ cluster, client, write }) => {
    for (const name of ["a", "old", "loaded/1", "loaded/2", "replaced"]) await write(name);
    await client.persist("/runs");
    await client.rename("/runs/old", "/runs/new");
    await write("replaced", "REPLACED");
    await cluster.addWorker({});
    await Promise.all(cluster.workers.slice(0, 2).map(({ worker }) => worker.close()));
    assert.deepEqual([await read(client, "/runs/a"), await read(client, "/runs/new")], ["a", "old"]);
    assert.equal((await (await client.load("/runs/loaded", { to: "worker=w3" })).done()).state, "succeeded");
    const { id } = cluster.master.namespace.describeStatus(await client.stat("/runs/replaced")) ?? assert.fail();
    const { places } = await cluster.master.client.call(masterService.methods.describe, { id });
    assert.equal(places, undefined, "the archive has only an earlier version");
  }));

test("a lost file holds up the archive and is named, but a lost overwritten version is skipped", () =>
  withWorld({ ...onDemand, lostVersionMs: 0 }, async ({ cluster, client, changes, write, backlog }) => {
    await client.mount("/runs", "workers://", { options: { ...options, copies: "1" } });
    await write("a", "lost");
    await client.create("/runs/empty");
    const { holders } = await client.location("/runs/a");
    const lost = cluster.workers.filter(({ worker }) => holders.some((holder) => holder.worker.id === worker.id));
    assert.equal(lost.length, 1);
    await lost[0]?.worker.close();
    const stop = new AbortController();
    const waiting = assert.rejects(client.persist("/runs", { signal: stop.signal }), failsWith("cancelled"));
    await cluster.until("it is named", async () =>
      /\/runs\/a .*no live worker has a replica/.test((await backlog()).message),
    );
    stop.abort();
    await waiting;
    assert.deepEqual(changes, []);
    await write("a", "again");
    await client.persist("/runs");
    assert.deepEqual(changes, ["+empty", "+a"]);
  }));

test("a drain waits for an overwritten version that the archive needs from its worker", () =>
  withWorld(onDemand, async ({ cluster, client, changes, write }) => {
    await client.mount("/runs", "workers://", { options: { ...options, copies: "1" } });
    await write("shard", "first");
    const [holder = assert.fail("no holder")] = (await client.location("/runs/shard")).holders;
    await client.create("/runs/DONE");
    await write("shard", "");
    const { state, problems } = await client.drain(holder.worker.id);
    assert.equal(state, "draining");
    assert.match(problems.join(), /an archive still needs 1 overwritten file version from this worker/);
    await client.persist("/runs");
    assert.deepEqual(changes, ["+shard", "+DONE", "+shard"]);
    await cluster.until("it is drained", async () => (await client.drains())[0]?.state === "drained");
  }));

test("persist reports progress, and does not wait for later writes", () =>
  withWorld(onDemand, async ({ client, write, stall, stored }) => {
    const resume = stall("write", "early");
    await write("early");
    const [seen, begun] = [[] as number[], Promise.withResolvers<void>()];
    const persisted = client.persist("/runs", {
      onProgress: ([archive]) => {
        seen.push(archive?.files ?? -1);
        begun.resolve();
      },
    });
    await begun.promise;
    await write("late");
    resume();
    await persisted;
    assert.deepEqual([[...new Set(seen)], stored("early"), stored("late")], [[1, 0], "early", undefined]);
    assert.deepEqual(await client.persist("/bucket"), []);
  }));

test("neither mount can be unmounted with a backlog, and a forced one waits for a new mount", () =>
  withWorld(onDemand, async ({ client, write, stored }) => {
    await write("a");
    const lacks = failsWith("not-empty", /the archive \/bucket\/runs still lacks 1 file \(1 B\) of \/runs/);
    await assert.rejects(client.unmount("/runs"), lacks);
    await assert.rejects(client.unmount("/bucket"), lacks);
    await assert.rejects(client.mount("/runs", "workers://", { options: { archive: "" } }), lacks);
    const changed = await client.mount("/runs", "workers://", { options: { copies: "3" } });
    assert.equal(changed.options["archive"], "/bucket/runs");
    await client.unmount("/bucket", { force: true });
    await assert.rejects(client.persist("/runs"), failsWith("under-store", /is under no mount/));
    await client.mount("/bucket", "memory://bucket");
    await client.persist("/runs");
    assert.equal(stored("a"), "a");
    await assert.rejects(client.unmount("/runs"), failsWith("not-empty", /leaves only their copies in \/bucket\/runs/));
  }));

test("an archive that cannot work is refused when it is mounted", () =>
  withCluster({ stores: { "/frozen": {} } }, async (cluster, client) => {
    await client.mount("/frozen", "memory://frozen", { readOnly: true });
    await client.mount("/plain", "workers://");
    await client.mount("/first", "workers://", { options: { archive: "/bucket/first/" } });
    cluster.put("/bucket/file", "x");
    const error = new HeadpondError("denied", "AccessDenied");
    cluster.store("/bucket").inject({ operation: "write", key: "locked/write-check", fault: { kind: "error", error } });
    for (const [given, code, message] of [
      [{ archive: "s3://bucket/runs" }, "invalid", /mount the store first/],
      [{ archive: "/nowhere" }, "no-mount", /cannot archive \/runs to \/nowhere/],
      [{ archive: "/frozen/runs" }, "read-only", /read-only mount \/frozen/],
      [{ archive: "/plain/runs" }, "invalid", /has no store/],
      [{ archive: "/runs/archive" }, "invalid", /one contains the other/],
      [{ archive: "/bucket" }, "invalid", /\/first is archived to \/bucket\/first:/],
      [{ archive: "/bucket/file/runs" }, "not-a-directory", /\/bucket\/file is a file/],
      [{ archive: "/bucket/locked" }, "denied", /AccessDenied/],
      [{ ...options, archiveBacklog: "much" }, "invalid", /write a size/],
      [{ archiveBacklog: "1GiB" }, "invalid", /needs the option archive/],
    ] as const) {
      await assert.rejects(client.mount("/runs", "workers://", { options: given }), failsWith(code, message));
    }
    await assert.rejects(client.mount("/runs", "memory://frozen", { options }), failsWith("invalid", /only a workers/));
    assert.equal(cluster.memory("/bucket").staged.size, 0);
  }));

test("an archive gets the files that its mount already has", () =>
  withCluster({}, async (_cluster, client) => {
    await client.mount("/runs", "workers://");
    await client.write("/runs/d/a", Buffer.from("a"));
    await client.mount("/runs", "workers://", { options });
    await client.persist("/runs");
    assert.equal(await read(client, "/bucket/runs/d/a"), "a");
  }));

test("a file that is renamed after its replicas are gone reaches a store that cannot copy it", () =>
  withWorld(onDemand, async ({ cluster, client, write, stored, backlog }) => {
    await write("old/shard");
    await client.persist("/runs");
    await cluster.addWorker({});
    await Promise.all(cluster.workers.slice(0, 2).map(({ worker }) => worker.close()));
    await cluster.until("it is counted", async () =>
      /^headpond_master_archive_only_files 1$/m.test(await page(cluster, "/metrics")),
    );
    const staging = cluster.store("/bucket").staging ?? assert.fail();
    staging.stageCopy = () => Promise.reject(new HeadpondError("unsupported", "no copies"));
    await client.rename("/runs/old", "/runs/new");
    await client.persist("/runs", { signal: AbortSignal.timeout(60_000) });
    assert.deepEqual(
      [stored("new/shard"), stored("old/shard"), (await backlog()).state],
      ["old/shard", undefined, "ok"],
    );
  }));
