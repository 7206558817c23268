/** A response on an I/O thread reads like any other, and can be received into a ring without the main thread. */

import assert from "node:assert/strict";
import { after, type TestContext, test } from "node:test";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { testSeed } from "../../testing/seed.ts";
import { xxh64 } from "../hash/hash.ts";
import { type CallOptions, IoThreads } from "../io-threads.ts";
import { silentLogger } from "../logger.ts";
import type { ReceiveOrder, ReceiveOutcome } from "../ring/receive-run.ts";
import { Ring } from "../ring/ring.ts";
import { sharedBuffer } from "../system/shared-buffers.ts";
import { HttpClient } from "./client.ts";
import type { HttpClientResponse } from "./client-response.ts";
import { receiveBody } from "./receive-body.ts";
import { type HttpHandler, HttpServer } from "./server.ts";

const clock = new PausingClock();
const seed = testSeed();
const content = Buffer.from(new Random(seed).bytes(3 * MiB + 4321));

const threads = await IoThreads.open({ countMax: 1, logger: silentLogger });
after(() => threads.close());
const memory = sharedBuffer(4 * MiB);

function threadClient(context: TestContext): HttpClient {
  const client = new HttpClient({ clock, threads });
  context.after(() => client.close());
  return client;
}

/** Receives the body as one block of the content's length. */
function receive(
  response: HttpClientResponse,
  checksums: ReceiveOrder["checksums"],
  options: CallOptions<number, unknown> = {},
): { ring: Ring; outcome: Promise<ReceiveOutcome> } {
  const ring = Ring.create([memory], content.length, content.length);
  const writing = { ring: ring.ref, target: undefined, crc: undefined, hold: { firstMs: 0, share: 0 } };
  const order = { ...writing, checksums, endsBody: true, isUrgent: false, progressMs: 10, stepBytes: undefined };
  return { ring, outcome: receiveBody(response, () => order, options as CallOptions<unknown, unknown>) };
}

async function serve(context: TestContext, handler: HttpHandler): Promise<string> {
  const server = new HttpServer({ handler, clock, logger: silentLogger });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  context.after(() => server.close(0));
  return `http://127.0.0.1:${port}`;
}

const bulk = (url: string, signal?: AbortSignal) => ({ method: "GET", url, isBulk: true, signal });

test("a body arrives byte for byte through every way of reading", async (context) => {
  console.log(`seed ${seed}`);
  const url = await serve(context, async ({ path, headers }, response) => {
    if (path === "/length") return response.bytes(200, content, { "x-asked": headers["x-test"] ?? "" });
    response.head(200, {});
    await response.write(content);
    response.end();
  });
  const client = threadClient(context);
  for (const path of ["/length", "/chunks"]) {
    const get = (): Promise<HttpClientResponse> => client.request({ ...bulk(url + path), headers: { "X-Test": "1" } });
    const whole = await get();
    assert.equal(whole.status, 200);
    if (path === "/length") assert.equal(whole.headers["x-asked"], "1");
    assert.ok((await whole.bytes(content.length)).equals(content));

    const parted = await get();
    const start = Buffer.alloc(1000);
    assert.equal(await parted.readInto(start), 1000);
    assert.ok(Buffer.concat([start, await parted.bytes(content.length)]).equals(content));

    memory.fill(0);
    const { ring, outcome } = receive(await get(), "none");
    assert.equal(await outcome, "complete");
    assert.ok(content.equals(ring.bytesOf(0)));
    assert.deepEqual(Buffer.from(ring.checksumOf(0)), Buffer.from(xxh64(content)));
  }
  assert.equal(client.connectionCount, 0, "the thread has the connection");
});

test("a block counts as verified only if its body is complete and its checksum matches", async (context) => {
  const bodies: Record<string, readonly Uint8Array[]> = {
    complete: [content, xxh64(content)],
    short: [content.subarray(1)],
    "no-checksum": [content, new Uint8Array(7)],
    mismatch: [content, new Uint8Array(8)],
    long: [content, xxh64(content), new Uint8Array(1)],
  };
  const url = await serve(context, async ({ path }, response) =>
    response.bytes(200, Buffer.concat(bodies[path.slice(1)] ?? [])),
  );
  const client = threadClient(context);
  for (const expected of Object.keys(bodies)) {
    const { ring, outcome } = receive(await client.request(bulk(`${url}/${expected}`)), "tail");
    assert.equal(await outcome, expected);
    assert.equal(ring.get("verified"), expected === "complete" ? 1 : 0);
  }
});

test("a body whose start was skipped on the main thread is received from the right byte", async (context) => {
  const url = await serve(context, async (_request, response) =>
    response.bytes(200, Buffer.concat([Buffer.alloc(1000), content])),
  );
  const response = await threadClient(context).request(bulk(url));
  await response.consume(() => {}, { lengthMax: 1000 });
  const { ring, outcome } = receive(response, "none");
  assert.equal(await outcome, "complete");
  assert.ok(content.equals(ring.bytesOf(0)));
});

test("bytes are reported while the peer pauses, and stay in the ring when the connection breaks", async (context) => {
  const reported = Promise.withResolvers<void>();
  const url = await serve(context, async (_request, response) => {
    response.head(200, { "content-length": content.length });
    await response.write(content.subarray(0, 1000));
    await reported.promise;
    await response.write(content.subarray(1000, 3000));
    response.destroy();
  });
  let reportedBytes = 0;
  const onUpdate = (bytes: number): void => void ((reportedBytes += bytes) >= 1000 && reported.resolve());
  const { ring, outcome } = receive(await threadClient(context).request(bulk(url)), "none", { onUpdate });
  await assert.rejects(outcome, (error) => isHeadpondError(error, "unavailable"));
  assert.deepEqual([reportedBytes, ring.get("received")], [3000, 3000]);
});

test("an aborted transfer writes nothing after it has settled, and every byte is accounted for", async (context) => {
  let sentBytes = 0;
  const url = await serve(context, async ({ signal }, response) => {
    response.head(200, { "content-length": content.length });
    for (; sentBytes < 2 * MiB && !signal.aborted; sentBytes += 16_384) {
      await response.write(Buffer.alloc(16_384, 1));
      await clock.sleep(1);
    }
    await clock.sleep(60_000, signal);
  });
  const abort = new AbortController();
  const response = await threadClient(context).request(bulk(url));
  let [countedBytes, bytesAtAbort] = [0, 0];
  response.onLost = (bytes) => void (countedBytes += bytes);
  const onUpdate = (bytes: number): void => {
    countedBytes += bytes;
    if (!abort.signal.aborted) bytesAtAbort = sentBytes;
    abort.abort(new Error("enough"));
  };
  await assert.rejects(receive(response, "none", { signal: abort.signal, onUpdate }).outcome, /enough/);
  assert.ok(countedBytes >= bytesAtAbort);
  memory.fill(2);
  await clock.sleep(30);
  assert.ok(memory.equals(Buffer.alloc(memory.length, 2)));
});

test("errors keep their code, a silent peer is asked about, and a request after the end of the client is refused", async (context) => {
  const url = await serve(context, async ({ path, signal }, response) => {
    if (path === "/silent") await clock.sleep(60_000, signal).catch(() => {});
    response.error(new HeadpondError("not-found", "no such thing"), 404);
  });
  const client = threadClient(context);
  const missing = await client.request(bulk(`${url}/missing`));
  assert.equal(missing.status, 404);
  assert.match(await missing.text(1000), /no such thing/);
  const refused = client.request(bulk("http://127.0.0.1:1/"));
  await assert.rejects(refused, (error) => isHeadpondError(error, "unavailable"));
  let asked = 0;
  const silent = client.request({
    ...bulk(`${url}/silent`),
    idleTimeoutMs: 20,
    keepWaiting: async () => ++asked < 3,
  });
  await assert.rejects(silent, (error) => isHeadpondError(error, "timeout"));
  assert.equal(asked, 3);
  await client.close();
  await assert.rejects(client.request(bulk(url)), (error) => isHeadpondError(error, "cancelled"));
});
