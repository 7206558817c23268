import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import * as fc from "fast-check";
import type { WorkerAddress } from "../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import { MiB } from "../base/units.ts";
import { digestHex } from "../io/hash/hash.ts";
import { NodeClock } from "../io/node-clock.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";
import { testSeed } from "../testing/seed.ts";
import { connect, type HeadpondClient } from "./connect.ts";
import type { DataPort, DataRange } from "./data-port.ts";
import { FileSource } from "./file-source.ts";
import type { LocalReader } from "./local-data-port.ts";
import { WorkerHealth } from "./worker-health.ts";

/** Larger than the socket buffers, so that the worker cannot get to the last block while its reader pauses. */
const bytes = randomBytes(28 * MiB);

async function withCluster(use: (cluster: MemoryCluster, client: HeadpondClient) => Promise<void>): Promise<void> {
  const cluster = await MemoryCluster.start();
  try {
    cluster.put("/models/x", bytes, { sha256: true });
    await using client = connect({ masters: cluster.masters });
    await use(cluster, client);
  } finally {
    await cluster.close();
  }
}

function damageOnce(cluster: MemoryCluster): void {
  cluster.store("/models").inject({ operation: "read", key: "x", times: 1, fault: { kind: "flip", atByte: 9 } });
}

async function collect(chunks: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const chunk of chunks) parts.push(Buffer.from(chunk));
  return Buffer.concat(parts);
}

function untilRepaired(cluster: MemoryCluster, client: HeadpondClient): Promise<void> {
  return cluster.until("the file is repaired", async () => {
    const read = await collect((await client.open("/models/x")).stream()).catch(() => undefined);
    return read?.equals(bytes) === true;
  });
}

function connectLocally(cluster: MemoryCluster, wrap: (reader: LocalReader) => LocalReader): HeadpondClient {
  const { worker } = cluster.workers[0] ?? assert.fail("there is no worker");
  return connect({ masters: cluster.masters, preferredWorker: worker.address(), localReader: wrap(worker.reader) });
}

for (const where of ["remote", "local"]) {
  test(`a read that has delivered wrong bytes fails even though its ${where} worker has repaired the file`, async () => {
    await withCluster(async (cluster, client) => {
      damageOnce(cluster);
      await using reader =
        where === "local" ? connectLocally(cluster, (own) => own) : connect({ masters: cluster.masters });
      let repaired: Promise<void> | undefined;
      const write = (): Promise<void> => (repaired ??= untilRepaired(cluster, client));
      await assert.rejects((await reader.open("/models/x")).sendTo({ write }), { code: "corrupt" });
    });
  });
}

test("a cold read continues after a cut, and a read of a verified file does so with a range", async () => {
  await withCluster(async (cluster, client) => {
    const { wire } = cluster.workers[0] ?? assert.fail("there is no worker");
    const file = await client.open("/models/x");
    for (const second of ["whole", `5000000-${bytes.length - 1}`]) {
      wire.cut = { afterBytes: 5_000_000, times: 1 };
      assert.ok((await collect(file.stream())).equals(bytes));
      assert.deepEqual(wire.ranges.splice(0), [`${file.descriptor.id} whole`, `${file.descriptor.id} ${second}`]);
    }
  });
});

test("a cold read continues after its local worker fails, unless that worker has sent wrong bytes", async () => {
  for (const isDamaged of [false, true]) {
    await withCluster(async (cluster, client) => {
      if (isDamaged) damageOnce(cluster);
      let attempts = 0;
      await using reader = connectLocally(cluster, (own) => ({
        read: async (file, request, sink) => {
          if (attempts++ > 0) return own.read(file, request, sink);
          const stop = new AbortController();
          const write = (piece: Uint8Array): Promise<void> => {
            stop.abort();
            return sink.write(piece);
          };
          await own.read(file, { ...request, signal: stop.signal }, { write }).catch(() => {});
          await untilRepaired(cluster, client);
          throw new HeadpondError("no-space", "the disk is full");
        },
      }));
      const reading = collect((await reader.open("/models/x")).stream());
      if (isDamaged) await assert.rejects(reading, { code: "corrupt" });
      else assert.ok((await reading).equals(bytes));
    });
  }
});

const small = randomBytes(100);
const blockSizeBytes = 16;
const lastBlockStart = 96;
const digest = { algorithm: "sha256", value: digestHex("sha256", small) };
const smallFile = { id: "1-1", path: "/x", sizeBytes: small.length, blockSizeBytes, digest } as FileDescriptor;

function sourceOf(stream: DataPort["stream"]): FileSource {
  const clock = new NodeClock();
  const workers = Array.from({ length: 5 }, (_, i) => ({ id: `w${i}`, place: "c/r/z/h", data: "" }) as WorkerAddress);
  const locations = { holders: [], workers };
  return new FileSource({
    file: smallFile,
    locations,
    locate: async () => locations,
    gone: async () => {},
    dataPort: { stream } as DataPort,
    health: new WorkerHealth({ clock }),
    clock,
    place: undefined,
  });
}

test("a read whose replays keep breaking off gives up", async () => {
  const source = sourceOf(async function* ({ check }) {
    await check?.begin("pending");
    yield small.subarray(0, 20);
  });
  const reading = collect(source.stream({ position: 0, length: small.length }));
  await assert.rejects(reading, { code: "unavailable", details: { heldBack: true } });
});

/** One response. */
const responses = fc.record({
  state: fc.constantFrom("verified", "pending" as const),
  wrongAt: fc.option(fc.nat(small.length - 1)),
  cutAt: fc.option(fc.nat(small.length - 1)),
  chunkBytes: fc.integer({ min: 1, max: 40 }),
});

test("whatever workers fail, a whole read delivers the file, or fails with corrupt if a byte was wrong", async (t) => {
  const seed = testSeed();
  t.diagnostic(`seed ${seed}`);
  const property = fc.property(fc.array(responses, { maxLength: 3 }), async (script) => {
    const left = [...script];
    let isWrongSent = false;
    async function* stream({ position, length, check }: DataRange): AsyncGenerator<Uint8Array> {
      const { state = "verified", wrongAt = null, cutAt = null, chunkBytes = 7 } = left.shift() ?? {};
      await check?.begin(state);
      const copy = Buffer.from(small);
      let end = cutAt ?? small.length;
      if (wrongAt !== null && state !== "verified") {
        copy[wrongAt] = (small[wrongAt] as number) ^ 1;
        if (length === small.length) end = Math.min(end, lastBlockStart);
        isWrongSent = true;
      }
      for (let at = position; at < end; at += chunkBytes) yield copy.subarray(at, Math.min(at + chunkBytes, end));
      if (end < small.length) throw new HeadpondError("unavailable", "the connection was closed");
    }
    const source = sourceOf(stream);
    const parts: Uint8Array[] = [];
    try {
      for await (const chunk of source.stream({ position: 0, length: small.length })) parts.push(chunk);
    } catch (error) {
      assert.ok(isHeadpondError(error, "corrupt") && isWrongSent, String(error));
      assert.ok(Buffer.concat(parts).length < small.length, "a failed read is incomplete");
      return;
    }
    assert.deepEqual(Buffer.concat(parts), small);
  });
  await fc.assert(property, { seed, numRuns: 1000 });
});
