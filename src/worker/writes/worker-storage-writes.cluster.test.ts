import assert from "node:assert/strict";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import { type BlockIndex, type FileVersionId, type JobId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { Random } from "../../base/random.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import {
  keptMountId,
  type TestCluster,
  testBlockBytes,
  testLimits,
  withCluster,
} from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { wholePages } from "../cache/pack-format.ts";
import type { Worker } from "../worker.ts";

const sizeBytes = 20 * testBlockBytes + 5;
const id = "900-3" as FileVersionId;
const key = "step-100/weights.bin";

type Answer = { readonly status: number; readonly code?: string; readonly message?: string; readonly etag?: string };

async function put(
  cluster: TestCluster,
  worker: Worker,
  body: Uint8Array | AsyncIterable<Uint8Array>,
  { file = id, length = true }: { readonly file?: string; readonly length?: boolean | number } = {},
): Promise<Answer> {
  const { host, port } = worker.dataAddress;
  const size = typeof length === "number" ? length : body instanceof Uint8Array ? body.length : sizeBytes;
  const response = await cluster.http.request({
    method: "PUT",
    url: `http://${host}:${port}/v1/objects/${keptMountId}?key=${encodeURIComponent(key)}&file=${file}`,
    headers: length === false ? {} : { "content-length": String(size) },
    body: body instanceof Uint8Array ? pieces(body) : body,
  });
  return { status: response.status, ...(JSON.parse(await response.text(10_000)) as object) };
}

async function* pieces(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += 100_000) yield bytes.subarray(at, at + 100_000);
}

/** The masters confirm that the version is complete, as its writer reported. */
function complete(cluster: TestCluster, bytes: Uint8Array, version = id): FileDescriptor {
  const sha256 = digestHex("sha256", bytes);
  const file: FileDescriptor = {
    ...parseFileVersionId(version),
    path: `/runs/${key}` as Path,
    sizeBytes: bytes.length,
    blockSizeBytes: testBlockBytes,
    mountId: keptMountId,
    key,
    etag: sha256,
    modifiedMs: 1,
    digest: { algorithm: "sha256", value: sha256 },
    pinned: false,
  };
  cluster.master.descriptors.set(version, file);
  return file;
}

function keptBy(cluster: TestCluster, version = id): WorkerId[] {
  return cluster.workers.filter(({ cache }) => isKept(cache.get(version))).map((worker) => worker.id);
}

function isKept(file: ReturnType<Worker["cache"]["get"]>): boolean {
  return file?.isComplete === true && file.isPinned && file.digestVerified;
}

function keep(cluster: TestCluster, workers: readonly string[], needed: number, wanted = needed): void {
  cluster.master.keepers = () => ({ workers: workers as WorkerId[], needed, wanted });
}

/** A server that all workers treat as one more worker. */
async function withOther(cluster: TestCluster, name: string, server: Server, use: () => Promise<void>): Promise<void> {
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  try {
    const data = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    const { version, workers } = cluster.master.list;
    const [like = assert.fail()] = workers;
    const list = { version: version + 1, workers: [...workers, { ...like, id: name as WorkerId, data }] };
    cluster.master.announce(list);
    await cluster.until("it is known", () => cluster.workers.every(({ members }) => members.version === version + 1));
    await use();
  } finally {
    server.close();
    server.closeAllConnections();
  }
}

function reservedBytes(worker: Worker): number {
  return worker.cache.usage().reservedBytes;
}

test("a write is acknowledged when enough workers have stored the file durably, and each can serve it alone", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail()] = await cluster.addWorkers(4);
    keep(cluster, ["w3", "w2", "w4"], 2);
    for (const [index, length] of [1, 65_536, sizeBytes].entries()) {
      const version = `${910 + index}-1` as FileVersionId;
      const bytes = new Random(index).bytes(length);
      const { status, etag } = await put(cluster, writer, bytes, { file: version });
      assert.equal(status, 200);
      assert.equal(etag, digestHex("sha256", bytes));
      assert.deepEqual(keptBy(cluster, version), ["w1", "w2", "w3"]);
      for (const name of ["w1", "w2", "w3"] as WorkerId[])
        assert.equal(cluster.master.holdings.get(name)?.get(version)?.complete, true, "the masters know it");
      complete(cluster, bytes, version);
    }
    const versions = [910, 911, 912].map((inode) => `${inode}-1` as FileVersionId);
    await Promise.all(cluster.workers.splice(0).map((worker) => worker.close()));
    for (const name of ["w2", "w3"]) {
      const again = await cluster.addWorker(name);
      for (const [index, version] of versions.entries()) {
        assert.ok(isKept(again.cache.get(version)), `${name} has ${version} after its restart`);
        const bytes = new Random(index).bytes([1, 65_536, sizeBytes][index] ?? 0);
        assert.ok((await cluster.getBytes(again, version)).equals(bytes));
      }
      await again.close();
      cluster.workers.length = 0;
      cluster.master.lose(again.id);
    }
  });
});

test("bodies of unknown length and empty bodies are stored like others", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail()] = await cluster.addWorkers(2);
    keep(cluster, ["w2"], 1);
    const bytes = new Random(1).bytes(sizeBytes);
    assert.equal((await put(cluster, writer, pieces(bytes), { length: false })).status, 200);
    assert.deepEqual(keptBy(cluster), ["w1", "w2"]);
    complete(cluster, bytes);
    assert.ok((await cluster.getBytes(writer, id)).equals(bytes));
    assert.equal(reservedBytes(writer), wholePages(sizeBytes), "what it waited in is free again");
    for (const length of [0, false]) {
      const answer = await put(cluster, writer, pieces(new Uint8Array(0)), { file: "901-1", length });
      assert.equal(answer.status, 200);
      assert.equal(answer.etag, digestHex("sha256", ""));
    }
    assert.equal(reservedBytes(writer), wholePages(sizeBytes));
  });
});

test("too few workers are refused before a byte is sent", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail()] = await cluster.addWorkers(1);
    const { HeadpondError } = await import("../../base/errors.ts");
    cluster.master.keepers = () => {
      throw new HeadpondError("unavailable", "2 copies are wanted");
    };
    let sent = 0;
    const body = async function* (): AsyncGenerator<Uint8Array> {
      yield new Uint8Array(1);
      await cluster.clock.sleep(200);
      sent++;
      yield new Uint8Array(sizeBytes - 1);
    };
    const answer = await put(cluster, writer, body()).catch(() => undefined);
    if (answer !== undefined) assert.equal(answer.code, "unavailable");
    assert.equal(sent, 0);
    assert.equal(reservedBytes(writer), 0);
  });
});

test("a worker that dies during a write is replaced", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail(), dying = assert.fail()] = await cluster.addWorkers(4);
    keep(cluster, ["w2", "w3", "w4"], 2);
    const bytes = new Random(2).bytes(sizeBytes);
    const body = async function* (): AsyncGenerator<Uint8Array> {
      yield bytes.subarray(0, 10 * testBlockBytes);
      await cluster.until(
        "it has some of it",
        () => (dying.cache.staging.arriving(id)?.arrivedBytes ?? 0) > testBlockBytes,
      );
      await dying.close();
      cluster.workers.splice(1, 1);
      yield bytes.subarray(10 * testBlockBytes);
    };
    assert.equal((await put(cluster, writer, body())).status, 200);
    assert.deepEqual(keptBy(cluster), ["w1", "w3", "w4"]);
    complete(cluster, bytes);
    for (const worker of cluster.workers) assert.ok((await cluster.getBytes(worker, id)).equals(bytes));
  });
});

test("a write with too few replicas fails, names the workers, and releases all space", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail()] = await cluster.addWorkers(2);
    const small = await cluster.addWorker("small", { capacityBytes: 5 * testBlockBytes });
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const failing = await cluster.addWorker("failing", { disk });
    disk.inject({ operation: "write", path: /\.data$/, skip: 3, effect: { kind: "error", code: "ENOSPC" } });
    keep(cluster, ["small", "failing", "gone"], 1);
    const answer = await put(cluster, writer, new Random(3).bytes(sizeBytes));
    assert.equal(answer.code, "under-store");
    assert.match(
      answer.message ?? "",
      /2 copies are wanted, and 1 could be made \(small: .* needs 1.3 MiB.*; failing: .*; gone: /s,
    );
    for (const worker of [writer, small, failing])
      await cluster.until("all space is free", () => reservedBytes(worker) === 0);
  });
});

test("a write ends when one of several replicas fails, or its worker hangs", async () => {
  await withCluster(async (cluster) => {
    const limits = { ...testLimits, keepHelpAfterMs: 50 };
    const writer = await cluster.addWorker("w1", { limits });
    for (const name of ["w2", "w3"]) await cluster.addWorker(name);
    const bytes = new Random(7).bytes(sizeBytes);
    keep(cluster, ["w2", "gone", "away"], 2);
    assert.match((await put(cluster, writer, bytes)).message ?? "", /3 copies are wanted, and 2 could be made/);
    // It stays alive, and sends nothing more.
    const hanging = createServer((request, response) => {
      if (request.method === "HEAD") response.writeHead(204).end();
      else request.resume();
    });
    await withOther(cluster, "hangs", hanging, async () => {
      keep(cluster, ["hangs", "w3"], 1);
      assert.equal((await put(cluster, writer, bytes, { file: "901-1" })).status, 200);
      assert.deepEqual(keptBy(cluster, "901-1" as FileVersionId), ["w1", "w3"]);
    });
  });
});

test("a worker whose own disk is full keeps nothing, and says so", async () => {
  await withCluster(async (cluster) => {
    const writer = await cluster.addWorker("w1", { capacityBytes: 30 * testBlockBytes });
    await cluster.addWorker("w2");
    keep(cluster, ["w2"], 1);
    const bytes = new Random(4).bytes(sizeBytes);
    assert.equal((await put(cluster, writer, bytes)).status, 200);
    complete(cluster, bytes);
    const answer = await put(cluster, writer, bytes, { file: "901-1" });
    assert.equal(answer.code, "no-space");
    await writer.cache.free([id]);
    assert.deepEqual(keptBy(cluster), ["w1", "w2"], "neither eviction nor a free removes it");
  });
});

test("a damaged block comes from another worker that keeps the file, and loads take it from there", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail(), other = assert.fail(), third = assert.fail()] = await cluster.addWorkers(3);
    keep(cluster, ["w2"], 1);
    const bytes = new Random(6).bytes(sizeBytes);
    assert.equal((await put(cluster, writer, bytes)).status, 200);
    const file = complete(cluster, bytes);
    writer.cache.get(id)?.drop(3 as BlockIndex);
    assert.ok((await cluster.getBytes(writer, id)).equals(bytes));
    await cluster.until("it is whole again", () => isKept(writer.cache.get(id)));
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] }, [third.id]);
    await cluster.until("it is loaded", () => third.cache.get(id)?.isComplete === true);
    assert.equal(third.cache.get(id)?.isPinned, false, "who has it by reading may let go of it");
    assert.equal(cluster.origin.originBytes(), 0);
    assert.ok((await cluster.getBytes(other, id)).equals(bytes));
  });
});

test("writers wait when there are more of them than buffers", async () => {
  await withCluster(async (cluster) => {
    const limits = { ...testLimits, cache: { ...testLimits.cache, keptAtOnceMax: 2 } };
    const workers = await cluster.addWorkers(3, { limits });
    cluster.master.keepers = (writer) => {
      const others = workers.map((worker) => worker.id).filter((worker) => worker !== writer);
      return { workers: others, needed: 2, wanted: 2 };
    };
    const writes = Array.from({ length: 24 }, async (_, i) => {
      const worker = workers[i % 3] ?? assert.fail();
      const answer = await put(cluster, worker, new Random(i).bytes(3 * testBlockBytes), { file: `${1000 + i}-1` });
      assert.equal(answer.status, 200, String(answer.message));
    });
    await Promise.all(writes);
    for (let i = 0; i < 24; i++) assert.equal(keptBy(cluster, `${1000 + i}-1` as FileVersionId).length, 3);
  });
});

test("readers and loads in another region fetch a file from its replicas, including small files", async () => {
  await withCluster(async (cluster) => {
    cluster.master.prices = { version: 1, links: [{ from: "aws/east", to: "*", dollarsPerGb: 0.02 }] };
    const writer = await cluster.addWorker("w1", { place: "aws/east/a/h1" as Place });
    await cluster.addWorker("w2", { place: "aws/east/a/h2" as Place });
    const [reader, loader] = [
      await cluster.addWorker("w3", { place: "gcp/north/a/h3" as Place }),
      await cluster.addWorker("w4", { place: "gcp/north/a/h4" as Place }),
    ];
    await cluster.until("all know the prices", () =>
      cluster.workers.every(({ prices }) => prices.current.version === 1),
    );
    keep(cluster, ["w2"], 1);
    const files: FileDescriptor[] = [];
    for (const [index, length] of [7, 1000, sizeBytes].entries()) {
      const version = `${920 + index}-1` as FileVersionId;
      const bytes = new Random(index).bytes(length);
      assert.equal((await put(cluster, writer, bytes, { file: version })).status, 200);
      files.push(complete(cluster, bytes, version));
      assert.ok((await cluster.getBytes(reader, version)).equals(bytes));
    }
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files }, [loader.id]);
    await cluster.until("all are loaded", () =>
      files.every(({ id: version }) => loader.cache.get(version)?.isComplete),
    );
  });
});

test("readers wait for overloaded workers that have a file's replicas", async () => {
  await withCluster(async (cluster) => {
    const limits = { ...testLimits, peerStreamsMax: 1 };
    const writer = await cluster.addWorker("w1", { limits });
    const readers = [];
    for (const name of ["w2", "w3", "w4", "w5"]) readers.push(await cluster.addWorker(name));
    keep(cluster, [], 0);
    const bytes = new Random(9).bytes(3 * sizeBytes);
    assert.equal((await put(cluster, writer, bytes)).status, 200);
    complete(cluster, bytes);
    await Promise.all(readers.map(async (reader) => assert.ok((await cluster.getBytes(reader, id)).equals(bytes))));
  });
});

test("a file that the worker can no longer open stays on its disk, and is served again when it can", async () => {
  await withCluster(async (cluster) => {
    const bytes = new Random(8).bytes(sizeBytes);
    const restart = async (disk?: FaultyDisk): Promise<Worker> => {
      await Promise.all(cluster.workers.splice(0).map((worker) => worker.close()));
      return cluster.addWorker("w1", disk === undefined ? {} : { disk });
    };
    assert.equal((await put(cluster, await restart(), bytes)).status, 200);
    complete(cluster, bytes);
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const worker = await restart(disk);
    disk.inject({ operation: "open", path: /\.data$/, times: 1, effect: { kind: "error", code: "EACCES" } });
    await assert.rejects(cluster.getBytes(worker, id));
    assert.match(worker.cache.problems().join(), /failed \(EACCES\)/);
    assert.ok((await cluster.getBytes(await restart(), id)).equals(bytes));
  });
});
