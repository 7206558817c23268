/** Files past this process, through the HTTP server as workers use it. */

import assert from "node:assert/strict";
import fs from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { type ErrorCode, isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { NodeDisk } from "../disk/node-disk.ts";
import { HttpClient } from "../http/client.ts";
import { type HttpHandler, type HttpLimits, HttpServer } from "../http/server.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { alignedBuffer } from "../system/aligned-buffer.ts";
import { makeSharedBuffers, SharedBuffer } from "../system/shared-buffers.ts";
import { FileSender } from "./file-sender.ts";

const clock = new NodeClock();
const probe = await FileSender.open({ threads: 0, logger: silentLogger });
const skip = probe === undefined && "this machine has no koffi, or is no Linux";

type File = { readonly descriptor: number; readonly content: Buffer };

/** A file of random bytes; `cold`: none of it in the page cache. */
async function makeFile(context: TestContext, bytes: number, cold = false): Promise<File> {
  const directory = fs.mkdtempSync(join(tmpdir(), "headpond-sender-"));
  context.after(() => fs.rmSync(directory, { recursive: true }));
  const content = alignedBuffer(bytes);
  content.set(new Random(bytes).bytes(bytes));
  const disk = new NodeDisk();
  const written = await disk.open(`${directory}/f`, "create", { direct: cold });
  await written.write(content, 0);
  await written.close();
  const file = await disk.open(`${directory}/f`, "read");
  context.after(() => file.close());
  return { descriptor: file.descriptor ?? assert.fail(), content };
}

async function openSender(context: TestContext, threads = 1): Promise<FileSender> {
  const sender = (await FileSender.open({ threads, logger: silentLogger })) ?? assert.fail();
  context.after(() => sender.close());
  return sender;
}

async function serve(context: TestContext, handler: HttpHandler, limits: Partial<HttpLimits> = {}): Promise<number> {
  const server = new HttpServer({ handler, clock, logger: silentLogger, limits });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  context.after(() => server.close(0));
  return port;
}

/** Answers `/FROM-TO` with that part of the file. */
function partsOf({ descriptor }: File, sender: FileSender, onOutcome: (sent: Promise<number>) => void): HttpHandler {
  return async (request, response) => {
    const [from = 0, to = 0] = request.path.slice(1).split("-").map(Number);
    response.head(200, { "content-length": to - from });
    assert.ok(response.canSendFile);
    const sent = response.sendFile(sender, { descriptor, position: from, lengthBytes: to - from }, () => {});
    onOutcome(sent);
    if ((await sent) !== to - from) throw new Error("the file is too short");
    response.end();
  };
}

function makeClient(context: TestContext, connectionsPerOriginMax = 64): HttpClient {
  const client = new HttpClient({ clock, limits: { connectionsPerOriginMax } });
  context.after(() => client.close());
  return client;
}

async function get(client: HttpClient, port: number, path: string): Promise<Buffer> {
  const response = await client.request({ method: "GET", url: `http://127.0.0.1:${port}/${path}` });
  return response.bytes(64 * MiB);
}

const coded =
  (...codes: ErrorCode[]) =>
  (error: unknown): boolean =>
    isHeadpondError(error, ...codes);

async function until(what: string, condition: () => boolean): Promise<void> {
  const deadlineMs = clock.monotonicMs() + 30_000;
  while (!condition()) {
    if (clock.monotonicMs() > deadlineMs) throw new Error(`waited in vain until ${what}`);
    await clock.sleep(5);
  }
}

/** A client that sends a request and reads nothing of the answer. */
function deafClient(context: TestContext, port: number, path: string): net.Socket {
  const socket = net.connect(port, "127.0.0.1");
  context.after(() => socket.destroy());
  socket.on("error", () => {});
  socket.pause();
  socket.write(`GET /${path} HTTP/1.1\r\nHost: x\r\n\r\n`);
  return socket;
}

const openDescriptors = (): number => fs.readdirSync("/proc/self/fd").length;

test("parts of a file arrive byte for byte, one after another on one kept connection", { skip }, async (context) => {
  const seed = Date.now() >>> 0;
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  const file = await makeFile(context, 5 * MiB);
  const sender = await openSender(context);
  const port = await serve(
    context,
    partsOf(file, sender, () => {}),
  );
  const client = makeClient(context, 1);
  for (let i = 0; i < 30; i++) {
    const from = random.between(0, 5 * MiB - 1);
    const to = random.between(from + 1, 5 * MiB);
    assert.ok((await get(client, port, `${from}-${to}`)).equals(file.content.subarray(from, to)), `${from}-${to}`);
  }
  await until("the last send has ended", () => sender.activeSends === 0);
});

test("many readers at once on two threads each get their own part, also of a file that is only on the disk", {
  skip,
}, async (context) => {
  for (const cold of [true, false]) {
    const file = await makeFile(context, 8 * MiB, cold);
    const sender = await openSender(context, 2);
    const port = await serve(
      context,
      partsOf(file, sender, () => {}),
    );
    const client = makeClient(context);
    const parts = Array.from({ length: 48 }, (_, i) => [i * 100_000, 3 * MiB + i * 100_000] as const);
    await Promise.all(
      parts.map(async ([from, to]) => {
        assert.ok((await get(client, port, `${from}-${to}`)).equals(file.content.subarray(from, to)));
      }),
    );
  }
});

test("a reader that leaves ends its send, and no descriptor stays open", { skip }, async (context) => {
  const file = await makeFile(context, 16 * MiB);
  const sender = await openSender(context);
  const outcomes: Promise<number>[] = [];
  const port = await serve(
    context,
    partsOf(file, sender, (sent) => outcomes.push(sent)),
  );
  let before = 0;
  for (let i = 0; i < 8; i++) {
    // The first round is the thread's start, which opens some of its own.
    if (i === 1) before = openDescriptors();
    const socket = deafClient(context, port, `0-${16 * MiB}`);
    await until("it is being sent", () => sender.activeSends === 1);
    socket.destroy();
    await assert.rejects(outcomes[i] ?? assert.fail(), coded("cancelled"));
  }
  await until("all descriptors are closed", () => openDescriptors() <= before);
});

test("a reader that takes nothing is cut after the time that it has, and others are served meanwhile", {
  skip,
}, async (context) => {
  const file = await makeFile(context, 16 * MiB);
  const sender = await openSender(context);
  const outcomes: Promise<number>[] = [];
  const handler = partsOf(file, sender, (sent) => outcomes.push(sent));
  const port = await serve(context, handler, { stallTimeoutMs: 700 });
  const socket = deafClient(context, port, `0-${16 * MiB}`);
  const closed = new Promise((resolve) => socket.once("close", resolve));
  await until("it is being sent", () => sender.activeSends === 1);
  const client = makeClient(context);
  assert.ok((await get(client, port, "7-1000007")).equals(file.content.subarray(7, 1_000_007)));
  await assert.rejects(outcomes[0] ?? assert.fail(), coded("timeout"));
  socket.resume();
  await closed;
});

test("a file that is shorter than was promised cuts the connection, and the sender says how much there was", {
  skip,
}, async (context) => {
  const file = await makeFile(context, 3 * MiB);
  const sender = await openSender(context);
  const outcomes: Promise<number>[] = [];
  const port = await serve(
    context,
    partsOf(file, sender, (sent) => outcomes.push(sent)),
  );
  await assert.rejects(get(makeClient(context), port, `${MiB}-${4 * MiB}`), coded("unavailable"));
  assert.equal(await outcomes[0], 2 * MiB);
});

test("an abort ends a send with its reason; after close, nothing is sent", { skip }, async (context) => {
  const file = await makeFile(context, 16 * MiB);
  const sender = (await FileSender.open({ threads: 1, logger: silentLogger })) ?? assert.fail();
  const sockets: net.Socket[] = [];
  const server = net.createServer((socket) => void sockets.push(socket.on("error", () => {})));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => server.close());
  const reader = net.connect((server.address() as net.AddressInfo).port, "127.0.0.1").pause();
  context.after(() => reader.destroy());
  await until("it is accepted", () => sockets.length === 1);
  const [socket] = sockets;
  const descriptor = (socket as unknown as { _handle: { fd: number } })._handle.fd;
  const common = {
    socket: descriptor,
    file: file.descriptor,
    position: 0,
    lengthBytes: 16 * MiB,
    stallTimeoutMs: 60_000,
  };
  let sentBytes = 0;
  const onSent = (bytes: number): void => void (sentBytes += bytes);
  const abort = new AbortController();
  const aborted = sender.send({ ...common, signal: abort.signal, onSent });
  const reason = new Error("changed my mind");
  abort.abort(reason);
  await assert.rejects(aborted, (error) => error === reason);
  assert.ok(sentBytes < 16 * MiB);
  const cut = sender.send({ ...common, onSent });
  await Promise.all([assert.rejects(cut, coded("cancelled")), sender.close()]);
  await assert.rejects(sender.send({ ...common, onSent }), coded("cancelled"));
  socket?.destroy();
});

test("a thread that fails cuts the connection of what it was sending, and of nothing else", {
  skip,
}, async (context) => {
  const file = await makeFile(context, 16 * MiB);
  const sender = await openSender(context, 2);
  const port = await serve(context, async ({ path }, response) => {
    response.head(200, { "content-length": 16 * MiB });
    const descriptor = path === "/broken" ? ("no number" as unknown as number) : file.descriptor;
    await response.sendFile(sender, { descriptor, position: 0, lengthBytes: 16 * MiB }, () => {});
    response.end();
  });
  const client = makeClient(context);
  const slow = await client.request({ method: "GET", url: `http://127.0.0.1:${port}/whole` });
  await until("it is being sent", () => sender.activeSends === 1);
  await assert.rejects(get(client, port, "broken"), coded("unavailable"));
  assert.equal(sender.isUsable, false);
  assert.ok((await slow.bytes(16 * MiB)).equals(file.content));
});

test("requests that come before the answer to the one before wait for their turn; a body in chunks is not sent past the stream", async (context) => {
  const seen: string[] = [];
  const release = Promise.withResolvers<void>();
  const port = await serve(context, async (request, response) => {
    response.head(200, request.path === "/chunks" ? {} : { "content-length": 3 });
    seen.push(`${request.path} ${response.canSendFile}`);
    if (request.path === "/first") await release.promise;
    await response.write(Buffer.from("abc"));
    response.end();
  });
  const socket = net.connect(port, "127.0.0.1");
  context.after(() => socket.destroy());
  let text = "";
  socket.on("data", (chunk) => (text += chunk.toString()));
  for (const path of ["first", "second", "chunks"]) socket.write(`GET /${path} HTTP/1.1\r\nHost: x\r\n\r\n`);
  await until("the first request was seen", () => seen.length === 1);
  await clock.sleep(20);
  assert.equal(seen.length, 1);
  release.resolve();
  await until("all are answered", () => text.split("HTTP/1.1 200").length === 4 && text.endsWith("0\r\n\r\n"));
  assert.equal(seen[0], "/first true");
  assert.equal(seen[1], "/second true");
  assert.equal(seen[2], "/chunks false");
});

test("bytes of memory leave at once as far as the socket takes them, the rest by writes, whatever the reader's pace", {
  skip,
}, async (context) => {
  const seed = Date.now() >>> 0;
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  const sender = await openSender(context, 0);
  const content = Buffer.from(random.bytes(12 * MiB));
  let atOnceBytes = 0;
  const port = await serve(context, async (_request, response) => {
    response.head(200, { "content-length": content.length });
    assert.equal(response.writeNow(sender, content), 0, "before the head nothing is taken");
    await response.write(content.subarray(0, 1));
    for (let at = 1; at < content.length; ) {
      const piece = content.subarray(at, at + 1 + random.between(0, 700_000));
      const now = response.writeNow(sender, piece);
      atOnceBytes += now;
      if (now < piece.length) {
        const rest = response.write(piece.subarray(now));
        assert.equal(response.writeNow(sender, piece), 0, "nothing overtakes what waits");
        await rest;
      }
      at += piece.length;
    }
    response.end();
  });
  const response = await makeClient(context).request({ method: "GET", url: `http://127.0.0.1:${port}/` });
  const pieces: Buffer[] = [];
  await response.consume(async (bytes) => {
    if (random.chance(0.2)) await clock.sleep(1);
    pieces.push(Buffer.from(bytes));
  });
  assert.ok(Buffer.concat(pieces).equals(content));
  assert.ok(atOnceBytes > 0, "some of it went at once");
});

test("a buffer is sent as any thread fills it, and never ahead of its fill level", {
  skip,
}, async (context) => {
  const sender = await openSender(context, 2);
  const content = Buffer.from(new Random(8).bytes(3 * MiB + 5));
  const memory = makeSharedBuffers(2, 4 * MiB);
  const port = await serve(context, async (request, response) => {
    const buffer = new SharedBuffer(memory.subarray(4 * MiB));
    buffer.cut(0);
    buffer.bytes.fill(0);
    const from = Number(request.path.slice(1));
    response.head(200, { "content-length": content.length - from });
    let sentBytes = 0;
    const sending = response.sendShared(sender, buffer.bytes.subarray(from, content.length), {
      signal: request.signal,
      onSent: (bytes) => (sentBytes += bytes),
    });
    for (let at = 0; at < content.length; ) {
      const piece = content.subarray(at, at + 300_000);
      buffer.bytes.set(piece, at);
      at += piece.length;
      buffer.grow(at);
      await clock.sleep(at % 2);
    }
    await sending;
    assert.equal(sentBytes, content.length - from);
    response.end();
  });
  const client = makeClient(context);
  for (const from of [0, 1000, 2 * MiB])
    assert.ok((await get(client, port, String(from))).equals(content.subarray(from)));
  assert.equal(client.connectionCount, 1);
  while (sender.activeSends > 0) await clock.sleep(1);
});

test("a buffer that stops growing is given up with a true count, or when its reader leaves", {
  skip,
}, async (context) => {
  const sender = await openSender(context);
  const buffer = new SharedBuffer(makeSharedBuffers(1, MiB));
  const outcomes: unknown[] = [];
  const stop = new AbortController();
  const port = await serve(context, async (request, response) => {
    buffer.cut(0);
    buffer.grow(5000);
    response.head(200, { "content-length": MiB });
    let sentBytes = 0;
    const onSent = (bytes: number): void => void (sentBytes += bytes);
    const signal = request.path === "/stop" ? stop.signal : request.signal;
    const sending = response.sendShared(sender, buffer.bytes, { signal, onSent });
    await sending.catch((error: Error) => outcomes.push([error.message, sentBytes]));
    if (request.path !== "/stop") return;
    await response.write(Buffer.alloc(MiB - sentBytes, 7));
    response.end();
  });
  const client = makeClient(context);
  const stopped = await client.request({ method: "GET", url: `http://127.0.0.1:${port}/stop` });
  assert.equal(await stopped.readInto(new Uint8Array(5000)), 5000);
  stop.abort(new Error("enough"));
  const rest = await stopped.bytes(MiB);
  assert.equal(rest.length, MiB - 5000);
  assert.ok(
    rest.every((byte) => byte === 7),
    "the rest came another way",
  );
  assert.deepEqual(outcomes, [["enough", 5000]]);
  const left = await client.request({ method: "GET", url: `http://127.0.0.1:${port}/leave` });
  left.destroy();
  while (outcomes.length < 2) await clock.sleep(5);
  assert.equal(sender.activeSends, 0);
});
