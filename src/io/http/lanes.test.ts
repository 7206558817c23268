/** A response in a lane is read as any other, and what it writes into shared memory is there, hashed, and never late. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { xxh64Hex } from "../hash/hash.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { makeSharedBuffers, SharedBuffer, untilWriterStopped } from "../system/shared-buffers.ts";
import { HttpClient, type HttpClientOptions } from "./client.ts";
import type { HttpClientResponse } from "./client-response.ts";
import { HttpLanes } from "./lanes.ts";
import { type HttpHandler, HttpServer } from "./server.ts";

const clock = new NodeClock();
const seed = Date.now() >>> 0;
const content = Buffer.from(new Random(seed).bytes(3 * MiB + 4321));

function laneClient(context: TestContext, options: Partial<HttpClientOptions> = {}, threads = 1): HttpClient {
  const lanes = new HttpLanes({ threads, logger: silentLogger });
  const client = new HttpClient({ clock, lanes, ...options });
  context.after(async () => {
    await client.close();
    await lanes.close();
  });
  return client;
}

async function serve(context: TestContext, handler: HttpHandler): Promise<string> {
  const server = new HttpServer({ handler, clock, logger: silentLogger });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  context.after(() => server.close(0));
  return `http://127.0.0.1:${port}`;
}

const bulk = (url: string, signal?: AbortSignal) => ({ method: "GET", url, isBulk: true, signal });

test("a body arrives byte for byte through every way of reading, and in shared memory it is hashed", async (context) => {
  console.log(`seed ${seed}`);
  const url = await serve(context, async ({ path, headers }, response) => {
    if (path === "/length") return response.bytes(200, content, { "x-asked": headers["x-test"] ?? "" });
    response.head(200, { trailer: "x-sum" });
    await response.write(content);
    response.end({ "x-sum": "42" });
  });
  const client = laneClient(context);
  for (const path of ["/length", "/chunks"]) {
    const get = (): Promise<HttpClientResponse> => client.request({ ...bulk(url + path), headers: { "X-Test": "1" } });
    const whole = await get();
    assert.equal(whole.status, 200);
    if (path === "/length") assert.equal(whole.headers["x-asked"], "1");
    assert.ok((await whole.bytes(content.length)).equals(content));
    if (path === "/chunks") assert.equal(whole.trailers["x-sum"], "42");

    const buffers = makeSharedBuffers(2, 4 * MiB);
    const shared = new SharedBuffer(buffers.subarray(4 * MiB));
    shared.hash.reset();
    const into = shared.bytes.subarray(0, content.length);
    const pieces: Uint8Array[] = [];
    await (await get()).consume(
      (bytes) => {
        pieces.push(bytes);
        // Whoever wants time gets it, and nothing is lost meanwhile.
        return pieces.length % 2 === 0 ? clock.sleep(1) : undefined;
      },
      { into },
    );
    assert.ok(content.equals(into));
    assert.equal(
      pieces.reduce((sum, { length }) => sum + length, 0),
      content.length,
    );
    assert.ok(
      pieces.every(({ buffer }) => buffer === into.buffer),
      "nothing was copied",
    );
    assert.equal(shared.filledBytes, content.length);
    assert.equal(Buffer.from(shared.hash.digest(content.length)).toString("hex"), xxh64Hex(content));

    // A place in the middle, then the rest as it comes.
    const parted = await get();
    assert.equal(await parted.readInto(into.subarray(0, 1000)), 1000);
    assert.equal(await parted.readInto(into.subarray(1000, MiB)), MiB - 1000);
    const rest = await parted.bytes(content.length);
    assert.ok(Buffer.concat([into.subarray(0, MiB), rest]).equals(content));

    // The same piece by piece, each with a reader of its own.
    const shares = await get();
    into.fill(0);
    for (let at = 0; at < content.length; at += MiB) {
      const share = into.subarray(at, at + MiB);
      let cameBytes = 0;
      const onChunk = (bytes: Uint8Array): Promise<void> | undefined => {
        cameBytes += bytes.length;
        return at === MiB ? clock.sleep(1) : undefined;
      };
      await shares.consume(onChunk, { into: share, lengthMax: share.length });
      assert.equal(cameBytes, share.length);
    }
    assert.ok(content.equals(into));
    assert.equal((await shares.bytes(1)).length, 0);
  }
});

test("lanes sum bytes in shared memory; those of lanes that end meanwhile, and other bytes, are summed all the same", async () => {
  const lanes = new HttpLanes({ threads: 2, logger: silentLogger });
  const buffers = makeSharedBuffers(4, 4 * MiB);
  const parts = [0, 1, 2, 3].map((i) => {
    buffers.set(content.subarray(i), i * 4 * MiB);
    return buffers.subarray(i * 4 * MiB, i * 4 * MiB + content.length - i);
  });
  const sums = async (all: readonly Uint8Array[]): Promise<string[]> =>
    (await Promise.all(all.map((bytes) => lanes.sum(bytes)))).map((sum) => Buffer.from(sum).toString("hex"));
  // Lanes keep no process alive.
  const alive = setInterval(() => {}, 1000);
  const summing = sums([...parts, content]);
  assert.equal(lanes.activeRequests, parts.length);
  assert.deepEqual(await summing, [...parts, content].map(xxh64Hex));
  const cut = sums(Array.from({ length: 20 }, () => parts).flat());
  await lanes.close();
  assert.deepEqual((await cut).slice(-parts.length), parts.map(xxh64Hex));
  clearInterval(alive);
});

test("what has come is handed over, also when the peer pauses then or the connection breaks", async (context) => {
  const [first, second] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const url = await serve(context, async (_request, response) => {
    response.head(200, { "content-length": MiB });
    for (const taken of [first, second]) {
      await response.write(content.subarray(0, 1000));
      await taken.promise;
    }
    await response.write(content.subarray(0, 1000));
    response.destroy();
  });
  const response = await laneClient(context).request(bulk(url));
  let cameBytes = 0;
  const reading = response.readInto(makeSharedBuffers(1, MiB), (bytes) => {
    cameBytes += bytes.length;
    if (cameBytes >= 1000) first.resolve();
    if (cameBytes >= 2000) second.resolve();
  });
  await assert.rejects(reading, (error) => isHeadpondError(error, "unavailable"));
  assert.equal(cameBytes, 3000);
});

test("as many requests run at once as a client may have connections, however busy the lanes are with others", async (context) => {
  const ends = new Map<string, () => void>();
  const busy = await serve(context, async ({ path }, response) => {
    await new Promise<void>((resolve) => ends.set(path, resolve));
    response.bytes(200, content);
  });
  const both = Promise.withResolvers<void>();
  let seen = 0;
  const url = await serve(context, async (_request, response) => {
    if (++seen === 2) both.resolve();
    await both.promise;
    response.bytes(200, content);
  });
  const lanes = new HttpLanes({ threads: 2, logger: silentLogger });
  const [others, client] = [64, 2].map(
    (connectionsPerOriginMax) => new HttpClient({ clock, lanes, limits: { connectionsPerOriginMax } }),
  ) as [HttpClient, HttpClient];
  context.after(() => lanes.close());
  const get = async (from: HttpClient, target: string): Promise<Buffer> =>
    (await from.request(bulk(target))).bytes(content.length);
  const first = get(others, `${busy}/1`);
  const rest = [get(others, `${busy}/2`), get(client, url), get(others, `${busy}/3`)];
  while (ends.size < 3) await clock.sleep(1);
  // Now the lane with the client's first request has least to do.
  ends.get("/1")?.();
  await first;
  assert.ok((await get(client, url)).equals(content));
  for (const end of ends.values()) end();
  await Promise.all(rest);
  await Promise.all([others.close(), client.close()]);
});

test("where no thread can be started a client goes on without, and reads into the same buffers", async (context) => {
  const url = await serve(context, async (_request, response) => response.bytes(200, content));
  // The first ends the thread as it starts; with the second there is none at all.
  for (const bell of [undefined, () => {}]) {
    const lanes = new HttpLanes({ threads: 2, logger: silentLogger, bells: [bell as never] });
    const client = new HttpClient({ clock, lanes });
    context.after(() => Promise.all([client.close(), lanes.close()]));
    await assert.rejects(client.request(bulk(url)), (error) => isHeadpondError(error, "unavailable"));
    assert.ok(!lanes.isUsable);
    const into = makeSharedBuffers(1, 4 * MiB).subarray(0, content.length);
    assert.equal(await (await client.request(bulk(url))).readInto(into), content.length);
    assert.ok(content.equals(into));
  }
});

test("a read that was given up writes nothing once the buffer is quiet, and the next one has it alone", async (context) => {
  const url = await serve(context, async ({ signal }, response) => {
    response.head(200, { "content-length": 4 * MiB });
    for (let i = 0; i < 64 && !signal.aborted; i++) {
      await response.write(Buffer.alloc(64 * 1024, 1));
      await clock.sleep(1);
    }
    response.end();
  });
  const client = laneClient(context);
  const buffer = makeSharedBuffers(1, 4 * MiB);
  for (const way of ["signal", "throw", "destroy"]) {
    buffer.fill(0);
    const abort = new AbortController();
    const response = await client.request(bulk(url, abort.signal));
    const reading = response.consume(
      () => {
        if (way === "throw") throw new Error("enough");
        if (way === "signal") abort.abort(new Error("enough"));
        else response.destroy();
      },
      { into: buffer },
    );
    await assert.rejects(reading, way === "destroy" ? /aborted/ : /enough/);
    await untilWriterStopped(buffer);
    buffer.fill(2);
    await clock.sleep(30);
    assert.ok(
      buffer.every((byte) => byte === 2),
      way,
    );
  }
});

test("who gives a body up hears of all that its lane and the kernel had of it", async (context) => {
  // No more than a socket takes while nobody reads.
  const sentBytes = 40_000;
  let sent = Promise.withResolvers<void>();
  const url = await serve(context, async ({ signal }, response) => {
    response.head(200, { "content-length": 4 * MiB });
    await response.write(Buffer.alloc(sentBytes));
    sent.resolve();
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
  });
  const client = laneClient(context);
  const buffer = makeSharedBuffers(1, 4 * MiB);
  for (const into of [new Uint8Array(1000), buffer]) {
    const abort = new AbortController();
    sent = Promise.withResolvers();
    const response = await client.request(bulk(url, abort.signal));
    await sent.promise;
    const all = Promise.withResolvers<void>();
    let cameBytes = 0;
    const count = (bytes: number): void => {
      cameBytes += bytes;
      if (cameBytes >= sentBytes) all.resolve();
    };
    response.onLost = count;
    const reading = response.readInto(into, ({ length }) => {
      count(length);
      abort.abort(new Error("enough"));
    });
    if (into === buffer) await assert.rejects(reading, /enough/);
    await all.promise;
  }
});

test("errors keep their code, a silent peer is asked about, and a request after the end of the client is refused", async (context) => {
  const url = await serve(context, async ({ path, signal }, response) => {
    if (path === "/silent") await clock.sleep(60_000, signal).catch(() => {});
    response.error(new (await import("../../base/errors.ts")).HeadpondError("not-found", "no such thing"), 404);
  });
  const client = laneClient(context);
  const missing = await client.request(bulk(`${url}/missing`));
  assert.equal(missing.status, 404);
  assert.match(await missing.text(1000), /no such thing/);
  const refused = client.request(bulk("http://127.0.0.1:1/"));
  await assert.rejects(refused, (error) => isHeadpondError(error, "unavailable"));
  let asked = 0;
  const silent = client.request({
    ...bulk(`${url}/silent`),
    idleTimeoutMs: 20,
    goesOn: async () => ++asked < 3,
  });
  await assert.rejects(silent, (error) => isHeadpondError(error, "timeout"));
  assert.equal(asked, 3);
  await client.close();
  await assert.rejects(client.request(bulk(url)), (error) => isHeadpondError(error, "cancelled"));
});
