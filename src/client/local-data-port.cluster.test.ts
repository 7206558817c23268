import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before, test } from "node:test";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";
import { connect, type HeadpondClient } from "./connect.ts";
import type { LocalReader } from "./local-data-port.ts";

let cluster: MemoryCluster;
before(async () => {
  cluster = await MemoryCluster.start({ workers: [{}, {}] });
});
after(() => cluster.close());

/** The first worker's in-process client, as its gateways have it. */
function ownReader(): LocalReader {
  return cluster.workers[0]?.worker.reader ?? assert.fail("there is no worker");
}

function connectWith(localReader: LocalReader): HeadpondClient {
  const preferredWorker = cluster.workers[0]?.worker.address() ?? assert.fail("there is no worker");
  return connect({ masters: cluster.masters, preferredWorker, localReader });
}

/** The ranges requested from workers over sockets since the last call. */
function takeRanges(): readonly string[] {
  return cluster.workers.flatMap(({ wire }) => wire.ranges.splice(0));
}

test("a staged write to a local worker needs no socket, is cached, and may reuse its buffer", async () => {
  const { worker } = cluster.workers[0] ?? assert.fail("there is no worker");
  let puts = 0;
  await using plain = connect({ masters: cluster.masters });
  // In this cluster a worker is listed with the address of a proxy.
  const preferredWorker =
    (await plain.workers()).workers.find(({ id }) => id === worker.id) ?? assert.fail("not listed");
  await using client = connect({
    ...{ masters: cluster.masters, preferredWorker, localReader: worker.reader },
    localWriter: {
      put: (object) => {
        puts++;
        return worker.writer.put(object);
      },
    },
  });
  const bytes = randomBytes(5 * MiB);
  async function* body(failsAt?: number): AsyncGenerator<Uint8Array> {
    const reused = Buffer.alloc(MiB);
    for (let at = 0; at < bytes.length; at += MiB) {
      if (at === failsAt) throw new HeadpondError("corrupt", "the source is damaged");
      bytes.copy(reused, 0, at);
      yield reused;
    }
  }
  const options = { sizeBytes: bytes.length };
  await assert.rejects(client.write("/models/w", body(3 * MiB), options), { code: "corrupt", outcome: "none" });
  await assert.rejects(client.stat("/models/w"), { code: "not-found" });
  await client.write("/models/w", body(), options);
  assert.equal(puts, 2);
  await cluster.until("it is cached", async () => (await client.stat("/models/w")).cachedBytes === bytes.length);
  const read = async (): Promise<Uint8Array> =>
    (await client.open("/models/w")).read({ position: 0, length: bytes.length });
  assert.ok(bytes.equals(await read()), "in the cache");
  await client.free("/models/w");
  assert.ok(bytes.equals(await read()), "in the under store");
});

test("a local worker's bytes come without a socket, whole and in ranges, and no buffer is used too early", async () => {
  const log: string[] = [];
  await using client = connectWith({
    read: async (file, request, sink) => {
      log.push(`${request.position} + ${request.length}`);
      await ownReader().read(file, request, {
        // A returned buffer is overwritten at once, as the next piece would do.
        write: async (bytes) => {
          const lent = Buffer.from(bytes);
          await sink.write(lent);
          lent.fill(0xee);
        },
      });
      log.push("done");
    },
  });
  const bytes = randomBytes(9 * MiB + 5);
  cluster.put("/models/x", bytes);
  const file = await client.open("/models/x");
  const chunks: Buffer[] = [];
  for await (const chunk of file.borrowedStream()) {
    await new Promise((resolve) => setImmediate(resolve));
    chunks.push(Buffer.from(chunk));
  }
  assert.deepEqual(Buffer.concat(chunks), bytes);
  assert.deepEqual(Buffer.from(await file.read({ position: 9, length: 200_000 })), bytes.subarray(9, 200_009));
  assert.deepEqual(log, [`0 + ${bytes.length}`, "done", "9 + 200000", "done"]);
  assert.deepEqual(takeRanges(), []);
});

test("a reader that abandons a local stream releases the worker's resources", async () => {
  const stopped = Promise.withResolvers<"read to the end" | "let go">();
  await using client = connectWith({
    read: (...args) => {
      const reading = ownReader().read(...args);
      reading.then(
        () => stopped.resolve("read to the end"),
        () => stopped.resolve("let go"),
      );
      return reading;
    },
  });
  cluster.put("/models/left", randomBytes(9 * MiB));
  const file = await client.open("/models/left");
  for await (const chunk of file.borrowedStream()) {
    assert.ok(chunk.length > 0);
    break;
  }
  assert.equal(await stopped.promise, "let go");
});

test("when the local worker fails midway another one continues", async () => {
  await using client = connectWith({
    read: async (file, request, sink) => {
      await ownReader().read(file, { ...request, length: 1000 }, sink);
      throw new HeadpondError("no-space", "the disk is full");
    },
  });
  const bytes = randomBytes(MiB);
  cluster.put("/models/midway", bytes);
  takeRanges();
  const file = await client.open("/models/midway");
  const chunks: Buffer[] = [];
  for await (const chunk of file.stream()) chunks.push(Buffer.from(chunk));
  assert.deepEqual(Buffer.concat(chunks), bytes);
  assert.deepEqual(takeRanges(), [`${file.descriptor.id} 1000-${bytes.length - 1}`]);
});

test("a local reader without its worker is refused", () => {
  const localReader: LocalReader = { read: async () => {} };
  assert.throws(
    () => connect({ masters: "localhost:1", localReader }),
    (error: unknown) => isHeadpondError(error, "invalid"),
  );
});
