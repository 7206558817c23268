import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before, test } from "node:test";
import { type ErrorCode, isHeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { MemoryCluster, type MemoryClusterOptions } from "../testing/memory/cluster.ts";
import { type ConnectOptions, connect, type HeadpondClient } from "./connect.ts";

type World = { readonly cluster: MemoryCluster; readonly client: HeadpondClient };

/** A shared cluster of two workers, for tests that leave it unchanged. */
let cluster: MemoryCluster;
let client: HeadpondClient;

before(async () => {
  cluster = await MemoryCluster.start({ workers: [{}, {}] });
  client = connect({ masters: cluster.masters });
});
after(async () => {
  await client.close();
  await cluster.close();
});

async function withWorld(
  options: MemoryClusterOptions & { readonly connect?: Partial<ConnectOptions> },
  body: (world: World) => Promise<void>,
): Promise<void> {
  const own = await MemoryCluster.start(options);
  const ownClient = connect({ masters: own.masters, ...options.connect });
  try {
    await body({ cluster: own, client: ownClient });
  } finally {
    await ownClient.close();
    await own.close();
  }
}

async function collect(chunks: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const chunk of chunks) parts.push(Buffer.from(chunk));
  return Buffer.concat(parts);
}

function failsWith(...codes: readonly ErrorCode[]) {
  return (error: unknown): boolean => isHeadpondError(error, ...codes) || assert.fail(String(error));
}

/** The ranges of one content that were requested from workers. */
function rangesOf(id: string): readonly string[] {
  return cluster.workers.flatMap(({ wire }) => wire.ranges.filter((range) => range.startsWith(`${id} `)));
}

test("a change that conflicts with a running one waits for it, and sees the resulting state", async () => {
  await withWorld({}, async (world) => {
    await world.client.mkdir("/models/gone", { recursive: true });
    const store = world.cluster.store("/models");
    store.inject({ operation: "removeDirectory", times: 1, fault: { kind: "delay", durationMs: 100 } });
    const removals = Array.from({ length: 3 }, () => world.client.remove("/models/gone"));
    const refused = (await Promise.allSettled(removals)).filter(({ status }) => status === "rejected");
    assert.equal(refused.length, 2);
    for (const { reason } of refused as PromiseRejectedResult[]) failsWith("not-found")(reason);
  });
});

test("a file is streamed whole, in ranges, and read at random, byte for byte", async () => {
  const bytes = randomBytes(9 * MiB + 17);
  cluster.put("/models/a/x.bin", bytes);
  const file = await client.open("/models/a/x.bin");
  assert.deepEqual(await collect(file.stream()), bytes);
  assert.deepEqual(await collect(file.stream({ position: 5, length: 8 * MiB })), bytes.subarray(5, 5 + 8 * MiB));
  assert.deepEqual(Buffer.from(await file.read({ position: 77, length: 100 })), bytes.subarray(77, 177));
  assert.deepEqual(Buffer.from(await file.read({ position: bytes.length - 3, length: 100 })), bytes.subarray(-3));
  assert.equal((await file.read({ position: bytes.length + 5, length: 1 })).length, 0);
  await file.close();
  await assert.rejects(file.read({ position: 0, length: 1 }), failsWith("invalid"));
});

test("an empty file has no bytes and asks no worker for them", async () => {
  cluster.put("/models/empty", "");
  const file = await client.open("/models/empty");
  assert.equal((await collect(file.stream())).length, 0);
  assert.deepEqual(rangesOf(file.descriptor.id), []);
});

test("a stream that one worker cuts resumes on another at the exact offset", async () => {
  const bytes = randomBytes(8 * MiB);
  cluster.put("/models/cut", bytes);
  const file = await client.open("/models/cut");
  for (const { wire } of cluster.workers) wire.cut = { afterBytes: 1_500_000, times: 2 };
  assert.deepEqual(await collect(file.stream()), bytes);
  const ranges = rangesOf(file.descriptor.id);
  assert.equal(ranges.filter((range) => range.endsWith("whole")).length, 1);
  assert.ok(ranges.includes(`${file.descriptor.id} 1500000-${bytes.length - 1}`), ranges.join(", "));
  for (const { wire } of cluster.workers) wire.cut = undefined;
});

test("a whole read of a file with a digest survives cuts before its last block", async () => {
  const bytes = randomBytes(10 * MiB);
  cluster.put("/models/vouched", bytes, { sha256: true });
  const file = await client.open("/models/vouched");
  for (const { wire } of cluster.workers) wire.cut = { afterBytes: 8 * MiB, times: 100 };
  assert.deepEqual(await collect(file.stream()), bytes);
  // A read that stops before the end of the file withholds nothing, and resumes as usual.
  for (const { wire } of cluster.workers) wire.cut = { afterBytes: MiB, times: 1 };
  const part = await collect(file.stream({ position: 1, length: 9 * MiB }));
  assert.deepEqual(part, bytes.subarray(1, 9 * MiB + 1));
  for (const { wire } of cluster.workers) wire.cut = undefined;
});

test("an opened file keeps its content when the path gets another one", async () => {
  const old = randomBytes(2 * MiB);
  const next = randomBytes(2 * MiB);
  cluster.put("/models/replaced", old);
  const file = await client.open("/models/replaced");
  assert.deepEqual(await collect(file.stream()), old);
  cluster.put("/models/replaced", next);
  assert.deepEqual(await collect((await client.open("/models/replaced")).stream()), next);
  assert.deepEqual(await collect(file.stream()), old);
});

test("a content that no worker can fetch any more is promptly reported as gone", async () => {
  cluster.put("/models/gone", "abc");
  const file = await client.open("/models/gone");
  cluster.put("/models/gone", "def");
  await assert.rejects(collect(file.stream()), failsWith("compacted"));
  await assert.rejects(file.read({ position: 0, length: 1 }), failsWith("compacted"));
  assert.equal(String(await collect((await client.open("/models/gone")).stream())), "def");
});

test("a busy worker is skipped, and a busy cluster returns a retry time", async () => {
  const workers = [
    { place: "c/r/z/mine", limits: { readerStreamsMax: 0 } },
    { place: "c/r/z/other", limits: { readerStreamsMax: 1 } },
  ];
  await withWorld({ workers, connect: { place: "c/r/z/mine" } }, async (world) => {
    world.cluster.put("/models/x", "abc");
    world.cluster.put("/models/stuck", "abc");
    const file = await world.client.open("/models/x");
    assert.equal(String(await collect(file.stream())), "abc");
    assert.deepEqual(
      world.cluster.workers.map(({ wire }) => wire.ranges.length),
      [1, 1],
    );
    const healed = world.cluster.store("/models").inject({ operation: "read", key: "stuck", fault: { kind: "hang" } });
    const stop = new AbortController();
    const stuck = collect((await world.client.open("/models/stuck")).stream({ signal: stop.signal }));
    await world.cluster.until("a reader waits", () => world.cluster.workers[1]?.worker.status().openStreams === 1);
    await assert.rejects(collect(file.stream({ patienceMs: 100 })), (error: unknown) => {
      assert.ok(isHeadpondError(error, "overloaded"));
      assert.equal(error.details?.["retryAfterMs"], 1000);
      return true;
    });
    healed();
    stop.abort();
    await assert.rejects(stuck, failsWith("cancelled"));
  });
});

test("the worker of the reader's own host is asked first", async () => {
  const workers = [{ place: "c/r/z/far" }, { place: "c/r/z/mine" }, { place: "c/r2/z/other" }];
  await withWorld({ workers, connect: { place: "c/r/z/mine" } }, async (world) => {
    for (let number = 0; number < 5; number++) {
      world.cluster.put(`/models/${number}`, "abc");
      await collect((await world.client.open(`/models/${number}`)).stream());
    }
    assert.deepEqual(
      world.cluster.workers.map(({ wire }) => wire.ranges.length),
      [0, 5, 0],
    );
  });
});

test("sequential small reads are served from windows that were read ahead", async () => {
  const bytes = randomBytes(9 * MiB + 5);
  cluster.put("/models/steps", bytes);
  const file = await client.open("/models/steps");
  const smallReads = (): number => cluster.workers.reduce((sum, { wire }) => sum + wire.smallReads, 0);
  const smallReadsBefore = smallReads();
  const step = 64 * 1024;
  const parts: Uint8Array[] = [];
  for (let position = 0; position < bytes.length; position += step) {
    parts.push(await file.read({ position, length: step }));
  }
  assert.deepEqual(Buffer.concat(parts), bytes);
  const count = smallReads() - smallReadsBefore;
  assert.ok(count > 0 && count < 5, `${count} small reads`);
  assert.equal(rangesOf(file.descriptor.id).length, 3);
  await file.close();
});

test("a written file can be read, and a second exclusive write is refused", async () => {
  const bytes = randomBytes(3 * MiB);
  async function* pieces(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.length; at += 100_000) yield bytes.subarray(at, at + 100_000);
  }
  await client.write("/models/new", pieces(), { sizeBytes: bytes.length, exclusive: true });
  await assert.rejects(client.write("/models/new", randomBytes(5), { exclusive: true }), failsWith("already-exists"));
  assert.deepEqual(await collect((await client.open("/models/new")).stream()), bytes);
  await assert.rejects(client.write("/elsewhere", bytes), failsWith("no-mount"));
  await assert.rejects(client.write("/models/short", pieces(), { sizeBytes: 10 }), failsWith("invalid"));
  await assert.rejects(client.stat("/models/short"), failsWith("not-found"));
});

test("a body that can be sent again is written by another worker when the first is busy", async () => {
  const workers = [{ place: "c/r/z/mine", limits: { writesMax: 0 } }];
  await withWorld({ workers, connect: { place: "c/r/z/mine" } }, async (world) => {
    await assert.rejects(world.client.write("/models/a", Buffer.from("abc")), failsWith("overloaded"));
    await world.cluster.addWorker();
    await world.client.write("/models/a", Buffer.from("abc"));
    assert.equal(String(await collect((await world.client.open("/models/a")).stream())), "abc");
  });
});

test("listings, statuses and revisions are returned as the masters sent them", async () => {
  for (let number = 0; number < 250; number++) cluster.put(`/models/m/f${number}`, String(number));
  const names: string[] = [];
  for await (const status of client.list("/models/m")) names.push(status.path);
  assert.equal(names.length, 250);
  assert.equal((await client.stat("/models/m")).kind, "directory");
  await assert.rejects(client.stat("/nowhere"), failsWith("not-found"));
  const revision = await client.revision("/models/m");
  assert.equal(revision.files.length, 250);
  assert.deepEqual(await client.revision("/models/m", revision.commit), revision);
});

test("without a master, a client that opts in uses cached responses and still reads data", async () => {
  await withWorld({ connect: { staleOnUnavailable: true } }, async (world) => {
    world.cluster.put("/models/x", "abc");
    assert.equal(String(await collect((await world.client.open("/models/x")).stream())), "abc");
    await world.client.stat("/models/x");
    await world.cluster.stopMaster();
    assert.equal((await world.client.stat("/models/x", { timeoutMs: 500 })).sizeBytes, 3);
    const file = await world.client.open("/models/x", { timeoutMs: 500 });
    assert.equal(String(await collect(file.stream())), "abc");
    await assert.rejects(world.client.stat("/models/y", { timeoutMs: 500 }), failsWith("unavailable", "timeout"));
  });
});

test("unsupported options are refused", () => {
  assert.throws(() => connect({ masters: [] }), failsWith("invalid"));
  assert.throws(() => connect({ masters: ["http://m1:7070"] }), failsWith("invalid"));
  const nowhere = { ca: "none.pem", certificate: "none.pem", key: "none.key" };
  assert.throws(() => connect({ masters: "localhost:1", tls: nowhere }), failsWith("invalid"));
  assert.throws(() => connect({ masters: "localhost:1", token: "two words" }), failsWith("invalid"));
  assert.throws(() => connect({ masters: "localhost:1", place: "here" }), failsWith("invalid"));
});
