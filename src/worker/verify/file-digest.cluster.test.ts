import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";
import type { ContentDigest, FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { streamingDigest } from "../../io/hash/streaming-digest.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import {
  type TestCluster,
  type TestWorkerOptions,
  testBlockBytes,
  testLimits,
  withCluster,
} from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";

const fileBytes = 40 * testBlockBytes + 5;
/** Waits that even an overloaded machine does not exceed. */
const patient = { ...testLimits.digests, sharedBytesMin: 0, fetchWaitMs: 60_000, responseTimeoutMs: 60_000 };

let lastJobId = 0;

type Node = { readonly worker: Worker; readonly count: (series: string) => Promise<number> };

async function addNodes(cluster: TestCluster, options: readonly TestWorkerOptions[]): Promise<Node[]> {
  const nodes: Node[] = [];
  for (const [i, each] of options.entries()) {
    const metrics = new Metrics();
    const given = { ...each, limits: { digests: patient, ...each.limits }, worker: { ...each.worker, metrics } };
    const count = async (series: string): Promise<number> => {
      const line = (await metrics.text()).split("\n").find((text) => text.startsWith(`headpond_worker_${series} `));
      return Number(line?.split(" ")[1] ?? 0);
    };
    nodes.push({ worker: await cluster.addWorker(`w${i + 1}`, given), count });
  }
  const { version } = cluster.master.list;
  await cluster.until("all know each other", () => nodes.every(({ worker }) => worker.members.version === version));
  return nodes;
}

function addFile(cluster: TestCluster, algorithm: ContentDigest["algorithm"], sizeBytes = fileBytes) {
  const { file: plain, bytes } = cluster.addFile(sizeBytes);
  const digest = streamingDigest(algorithm);
  digest.update(bytes);
  const file: FileDescriptor = { ...plain, digest: { algorithm, value: digest.hex() } };
  cluster.master.descriptors.set(file.id, file);
  return { file, bytes };
}

/** Loads the files onto the nodes, and returns the error code of each outcome. */
async function load(cluster: TestCluster, nodes: readonly Node[], files: readonly FileDescriptor[]): Promise<string[]> {
  const { master } = cluster;
  const jobId = ++lastJobId as JobId;
  master.push(
    { kind: "load", jobId, priority: 5, files: [...files] },
    nodes.map(({ worker }) => worker.id),
  );
  const outcomes = () => master.loadReports.filter((report) => report.jobId === jobId).flatMap((each) => each.files);
  await cluster.until("the load has ended", () => outcomes().length === nodes.length * files.length);
  return outcomes().map(({ code }) => code ?? "ok");
}

/** Computed digests and digests confirmed by a peer, by node. */
function methods(nodes: readonly Node[]): Promise<number[][]> {
  const of = ({ count }: Node) => ["computed", "peer"].map((name) => count(`digest_checks_total{method="${name}"}`));
  return Promise.all(nodes.map((node) => Promise.all(of(node))));
}

/** Of two nodes, the one that outranks the other for the file comes first. */
function ranked(nodes: readonly Node[], { inodeId }: FileDescriptor): [Node, Node] {
  return [nodes[inodeId % 2], nodes[1 - (inodeId % 2)]] as [Node, Node];
}

async function store(worker: Worker, file: FileDescriptor, block: number, bytes: Uint8Array): Promise<void> {
  const buffer = alignedBuffer(testBlockBytes);
  buffer.set(bytes);
  await (await worker.cache.open(file)).commit(block as BlockIndex, buffer, xxh64(bytes));
}

test("every kind of digest is computed on an I/O thread, and a wrong one fails the load", async (t) => {
  const threads = await IoThreads.open({ countMax: 2, logger: silentLogger });
  t.after(() => threads.close());
  await withCluster(async (cluster) => {
    const nodes = await addNodes(cluster, [{ threads }]);
    for (const algorithm of ["sha256", "crc32", "crc32c", "crc64nvme"] as const) {
      const files = [fileBytes, 0, 7].map((sizeBytes) => addFile(cluster, algorithm, sizeBytes).file);
      assert.deepEqual(await load(cluster, nodes, files), ["ok", "ok", "ok"], algorithm);
      const { file } = addFile(cluster, algorithm);
      cluster.origin.inject({ operation: "read", key: file.key, fault: { kind: "flip", atByte: 9 } });
      assert.deepEqual(await load(cluster, nodes, [file]), ["corrupt"], algorithm);
    }
  });
});

test("CRCs are computed as blocks arrive, and nothing is read back", async () => {
  await withCluster(async (cluster) => {
    const [node] = (await addNodes(cluster, [{}])) as [Node];
    const files = (["crc32", "crc32c", "crc64nvme"] as const).map((algorithm) => addFile(cluster, algorithm).file);
    assert.deepEqual(await load(cluster, [node], files), ["ok", "ok", "ok"]);
    assert.deepEqual(await methods([node]), [[3, 0]]);
    assert.equal(await node.count("digest_read_bytes_total"), 0);
  });
});

test("three workers compute the SHA-256 of a third of the shards each", async () => {
  // The workers join all tables at once, and the store may be silent until they have.
  const limits = {
    scheduler: { ...testLimits.scheduler, stallMs: 0 },
    origin: { ...testLimits.origin, stallTimeoutMs: 600_000 },
  };
  await withCluster(async (cluster) => {
    const nodes = await addNodes(cluster, [{ limits }, { limits }, { limits }]);
    const files = [1, 2, 3].map(() => addFile(cluster, "sha256").file);
    // No worker may finish before all have joined.
    const joined = (): boolean =>
      nodes.every(({ worker }) =>
        files.every(({ id }) => {
          const file = worker.cache.get(id);
          return file !== undefined && worker.claims.of(file)?.view.participants.length === 3;
        }),
      );
    const read = cluster.origin.read.bind(cluster.origin);
    let gate: Promise<void> | undefined;
    cluster.origin.read = async (...args) => {
      await (gate ??= cluster.until("all have joined", joined));
      return read(...args);
    };
    assert.deepEqual(new Set(await load(cluster, nodes, files)), new Set(["ok"]));
    assert.deepEqual(await methods(nodes), [
      [1, 2],
      [1, 2],
      [1, 2],
    ]);
    for (const { count } of nodes) assert.ok((await count("digest_read_bytes_total")) < 2 * fileBytes);
  });
});

test("a later worker relies on a peer that has verified the file, unless it is set to check for itself", async () => {
  for (const digests of ["shared", "local"] as const) {
    await withCluster(async (cluster) => {
      const nodes = await addNodes(cluster, [{ worker: { digests } }, { worker: { digests } }]);
      const { file } = addFile(cluster, "sha256");
      const [first, second] = ranked(nodes, file);
      await load(cluster, [first], [file]);
      await cluster.until("it is reported", () => cluster.master.holdings.get(first.worker.id)?.has(file.id) === true);
      assert.deepEqual(await load(cluster, [second], [file]), ["ok"]);
      assert.deepEqual(await methods([second]), [digests === "shared" ? [0, 1] : [1, 0]]);
      assert.equal(await second.count("digest_read_bytes_total"), digests === "shared" ? 0 : fileBytes);
    });
  }
});

test("a worker with a wrong block is not confirmed by a peer with the right one", async () => {
  await withCluster(async (cluster) => {
    const nodes = await addNodes(cluster, [{}, {}]);
    const { file, bytes } = addFile(cluster, "sha256");
    const [first, second] = ranked(nodes, file);
    await load(cluster, [first], [file]);
    await store(second.worker, file, 3, new Uint8Array(testBlockBytes));
    assert.deepEqual(await load(cluster, [second], [file]), ["ok"]);
    assert.equal(await second.count('damaged_total{where="file"}'), 1);
    assert.ok((await cluster.getBytes(second.worker, file.id)).equals(bytes));
  });
});

test("when the origin sends wrong bytes, no worker of the region accepts the file", async () => {
  await withCluster(async (cluster) => {
    const options = { limits: { digests: { ...patient, fetchWaitMs: 0 } } };
    const nodes = await addNodes(cluster, [options, options, options]);
    const { file } = addFile(cluster, "sha256");
    cluster.origin.inject({ operation: "read", fault: { kind: "flip", atByte: 9 } });
    assert.deepEqual(await load(cluster, nodes, [file]), ["corrupt", "corrupt", "corrupt"]);
  });
});

test("a read that failed its digest cannot be resumed with a range", async () => {
  await withCluster(async (cluster) => {
    const { reader } = await cluster.addWorker("w1");
    const file = {
      ...cluster.addFile(fileBytes).file,
      digest: { algorithm: "sha256", value: "0".repeat(64) } as const,
    };
    cluster.master.descriptors.set(file.id, file);
    for (const position of [0, testBlockBytes, 2 * testBlockBytes]) {
      const reading = reader.read(file, { position, length: fileBytes - position }, { write: async () => {} });
      await assert.rejects(reading, { code: "corrupt" }, `from byte ${position}`);
    }
  });
});

for (const [way, spareBytes] of [
  ["directly", 0],
  ["through the page cache", 2 * fileBytes],
] as const) {
  test(`a damaged block that is read back ${way} is fetched again without condemning the file`, async () => {
    await withCluster(async (cluster) => {
      const [node] = (await addNodes(cluster, [{ worker: { spareMemoryBytes: () => spareBytes } }])) as [Node];
      const { file, bytes } = addFile(cluster, "sha256");
      const held = await node.worker.cache.open(file);
      const right = xxh64(bytes.subarray(3 * testBlockBytes, 4 * testBlockBytes));
      await held.commit(3 as BlockIndex, alignedBuffer(testBlockBytes), right);
      assert.deepEqual(await load(cluster, [node], [file]), ["ok"]);
      assert.equal(await node.count('damaged_total{where="disk"}'), 1);
      assert.equal(await node.count('damaged_total{where="file"}'), 0);
      assert.equal(cluster.origin.originBytes(), fileBytes);
    });
  });
}

test("loaded files are read ahead in order until spare memory is used up", async () => {
  await withCluster(async (cluster) => {
    const rangeBytes = 16 * testBlockBytes;
    const spareMemoryBytes = (): number => fileBytes + rangeBytes;
    const [node] = (await addNodes(cluster, [{ worker: { spareMemoryBytes } }])) as [Node];
    const files = [1, 2].map(() => cluster.addFile(fileBytes).file);
    for (const file of files) await load(cluster, [node], [file]);
    const results = () =>
      Promise.all(["read", "skipped"].map((r) => node.count(`read_ahead_bytes_total{result="${r}"}`)));
    while ((await results()).reduce((a, b) => a + b) < 2 * fileBytes) await cluster.clock.sleep(5);
    assert.deepEqual(await results(), [fileBytes + rangeBytes, fileBytes - rangeBytes]);
    assert.ok(node.worker.cache.get((files[0] as FileDescriptor).id)?.isChecked(40 as BlockIndex));
  });
});

const repairCases = [
  { name: "one block", keptBytes: 40 * testBlockBytes + 3 },
  { name: "many blocks", keptBytes: 3 },
];

for (const { name, keptBytes } of repairCases) {
  test(`a repair of ${name} writes no damaged transfer into a file that programs may have open`, async () => {
    await withCluster(async (cluster) => {
      const nodes = await addNodes(cluster, [{}]);
      const { file, bytes } = addFile(cluster, "sha256");
      assert.deepEqual(await load(cluster, nodes, [file]), ["ok"]);
      const cached = nodes[0]?.worker.cache.get(file.id) ?? assert.fail();
      const heal = cluster.origin.inject({ operation: "read", fault: { kind: "flip", atByte: 1 } });
      fs.truncateSync(cached.dataPath, keptBytes);
      await cached.inspect();
      assert.deepEqual(await load(cluster, nodes, [file]), ["corrupt"]);
      assert.ok(fs.readFileSync(cached.dataPath).subarray(0, keptBytes).equals(bytes.subarray(0, keptBytes)));
      heal();
      // The origin is still refused, which must not keep the repair from a peer.
      const peer = await cluster.addWorker("w2", { worker: { digests: "local" } });
      const right = await peer.cache.open(file);
      for (let block = 0; block < right.blockCount; block++) {
        await store(peer, file, block, bytes.subarray(block * testBlockBytes, (block + 1) * testBlockBytes));
      }
      await cluster.until("it is repaired", () => cached.isFullyVerified());
      assert.ok(fs.readFileSync(cached.dataPath).equals(bytes));
    });
  });
}

test("a store that sends a wrong block twice for a repair is not asked again at once", async (t) => {
  await withCluster(async (cluster) => {
    const nodes = await addNodes(cluster, [{}]);
    const { worker } = nodes[0] as Node;
    const { file } = addFile(cluster, "sha256");
    await load(cluster, nodes, [file]);
    cluster.origin.inject({ operation: "read", fault: { kind: "flip", atByte: 1 } });
    const reads = t.mock.method(cluster.origin, "read");
    const [cached, block] = [await worker.cache.open(file), 3 as BlockIndex];
    worker.fetcher.discard(cached, block);
    for (let i = 0; i < 3; i++)
      await assert.rejects(worker.fetcher.start(cached, block, { priority: 0 }).stored, { code: "corrupt" });
    assert.equal(reads.mock.callCount(), 2);
  });
});
