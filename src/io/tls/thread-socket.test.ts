/** TLS connections on I/O threads, behind the listeners that workers use. */

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import tls from "node:tls";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { polling } from "../../testing/until.ts";
import { HttpClient } from "../http/client.ts";
import { type HttpHandler, HttpServer, type HttpServerOptions } from "../http/server.ts";
import { listenShared } from "../http/shared-port.ts";
import { IoThreads } from "../io-threads.ts";
import { silentLogger } from "../logger.ts";
import { FileSender } from "../sendfile/file-sender.ts";
import { systemCalls } from "../system/system-calls.ts";
import { boundAddress, listenOn, TcpNetwork } from "../tcp-network.ts";
import { type Issued, issue, makeAuthority } from "./authority.ts";
import { MutualTls } from "./mutual-tls.ts";
import { TlsListener } from "./tls-listener.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 5 });

const skip = (await systemCalls()) === undefined && "this machine has no koffi, or is no Linux";
const directory = fs.mkdtempSync(join(tmpdir(), "headpond-tls-threads-"));
after(() => fs.rmSync(directory, { recursive: true }));
const clock = new PausingClock();
const anyPort = { host: "127.0.0.1", port: 0 };
const nowMs = clock.wallMs();
const ours = await makeAuthority("ours", nowMs, 10);
const sign = (name: string, use: "master" | "client" = "master", by = ours): Promise<Issued> =>
  issue(by, { names: [name, "127.0.0.1"], use, nowMs, days: 5 });
const server = await sign("localhost");
const nodeTls = (issued = server): MutualTls => new MutualTls({ ...issued, ca: ours.certificate, clock });
const content = Buffer.from(new Random(3).bytes(12 * MiB + 5));
fs.writeFileSync(join(directory, "file"), content);

async function openThreads(context: TestContext): Promise<IoThreads> {
  const threads = await IoThreads.open({ countMax: 2, logger: silentLogger });
  context.after(() => threads.close());
  return threads;
}

async function serve(
  context: TestContext,
  threads: IoThreads,
  handler: HttpHandler,
  more: Partial<HttpServerOptions> = {},
): Promise<number> {
  const options = { clock, logger: silentLogger, tls: nodeTls(), threads, admits: "anyone", handler } as const;
  const http = new HttpServer({ ...options, ...more });
  context.after(() => http.close(0));
  return (await http.listen(anyPort)).port;
}

/** Answers `/FROM-TO` with that part of the file, past this thread. */
async function sendsFile(context: TestContext): Promise<HttpHandler> {
  const sender = (await FileSender.open(IoThreads.none)) ?? assert.fail();
  const descriptor = fs.openSync(join(directory, "file"), "r");
  context.after(() => fs.closeSync(descriptor));
  return async (request, response) => {
    const [position = 0, end = 0] = request.path.slice(1).split("-").map(Number);
    response.head(200, { "content-length": end - position });
    assert.ok(response.canSendFile);
    await response.send(sender, { kind: "file", file: descriptor, position, lengthBytes: end - position });
    response.end();
  };
}

function makeClient(context: TestContext, issued?: Issued): HttpClient {
  const client = new HttpClient({ clock, tls: { ca: ours.certificate }, clusterTls: issued && nodeTls(issued) });
  context.after(() => client.close());
  return client;
}

/** Reads nothing until it is told to. */
async function dial(context: TestContext, port: number, says = ""): Promise<tls.TLSSocket> {
  const socket = tls.connect({ host: "127.0.0.1", port, ca: ours.certificate });
  context.after(() => socket.destroy());
  await once(socket, "secureConnect");
  socket.on("error", () => {});
  socket.write(says);
  return socket;
}

const openSockets = (): number =>
  fs.readdirSync("/proc/self/fd").filter((name) => {
    return fs.statSync(`/proc/self/fd/${name}`, { throwIfNoEntry: false })?.isSocket();
  }).length;

test("many concurrent readers get their ranges of a file from the thread, one range after another", {
  skip,
}, async (context) => {
  const threads = await openThreads(context);
  const port = await serve(context, threads, await sendsFile(context));
  const client = makeClient(context);
  const random = new Random(5);
  const read = async (): Promise<void> => {
    for (const lengthMax of [100, 16_384, 300_000, 3 * MiB, 40_000]) {
      const from = random.between(0, 8 * MiB);
      const to = from + random.between(lengthMax - 10, lengthMax);
      const response = await client.request({ method: "GET", url: `https://127.0.0.1:${port}/${from}-${to}` });
      assert.ok((await response.bytes(4 * MiB)).equals(content.subarray(from, to)), `${from}-${to}`);
    }
  };
  await Promise.all(Array.from({ length: 24 }, read));
  assert.equal(threads.connectionCount, client.connectionCount);
});

test("an upload comes whole to a handler that is slow to begin", { skip }, async (context) => {
  const port = await serve(context, await openThreads(context), async (request, response) => {
    await clock.sleep(200);
    response.text(200, String((await request.bytes(content.length)).equals(content)));
  });
  const url = `https://127.0.0.1:${port}/`;
  assert.equal(await (await makeClient(context).request({ method: "PUT", url, body: content })).text(10), "true");
});

test("a handler gets the client's identity and address, and the listener still rejects", { skip }, async (context) => {
  const threads = await openThreads(context);
  const handler: HttpHandler = async ({ certificate, remote, isEncrypted }, response) =>
    response.json(200, {
      certificate: certificate && { ...certificate, chain: undefined },
      host: remote.split(":")[0],
      isEncrypted,
    });
  const ask = async (port: number, issued?: Issued, method = "GET"): Promise<string> => {
    const url = `${issued === undefined ? "https" : "http"}://127.0.0.1:${port}/`;
    return (await makeClient(context, issued).request({ method, url })).text(10_000);
  };
  const nodes = await serve(context, threads, handler, { admits: "nodes" });
  const known = { host: "127.0.0.1", isEncrypted: true };
  assert.deepEqual(JSON.parse(await ask(nodes, server)), {
    certificate: { name: "localhost", isNode: true },
    ...known,
  });
  const person = await sign("ada", "client");
  assert.deepEqual(JSON.parse(await ask(nodes, person)), {
    certificate: { name: "ada", isNode: false, limitedTo: "client" },
    ...known,
  });
  const foreign = await sign("localhost", "master", await makeAuthority("others", nowMs, 10));
  assert.match(await ask(nodes, foreign), /comes from another authority/);
  assert.match(await ask(nodes), /"unauthenticated"/);

  const pages = await serve(context, threads, handler, { admits: "pages" });
  assert.match(await ask(pages, person, "POST"), /"ada"/);
  for (const stranger of [undefined, foreign]) assert.match(await ask(pages, stranger, "POST"), /needs a certificate/);
});

test("frames go both ways on a port that they share with HTTP", { skip }, async (context) => {
  const threads = await openThreads(context);
  const http = new HttpServer({ clock, logger: silentLogger, handler: async () => {} });
  const listener = await listenShared(anyPort, {
    ...{ http, clock, tls: nodeTls(), threads },
    onConnection: (connection) => {
      connection.onData = (chunk) =>
        void connection.write(Buffer.from(`${connection.certificate?.name} ${chunk.length}`));
    },
  });
  context.after(() => listener.close());
  const connection = await new TcpNetwork({ tls: nodeTls() }).connect(listener.address);
  const answer = new Promise<Uint8Array>((resolve) => (connection.onData = resolve));
  connection.write(Uint8Array.of(0x8f, 1, 2));
  assert.equal(Buffer.from(await answer).toString(), "localhost 3");
  assert.equal(threads.connectionCount, 1);
  connection.destroy();
  await until("the connection is gone", () => threads.connectionCount === 0);
});

test("the end of an answer reaches a slow reader after the server has closed", { skip }, async (context) => {
  const threads = await openThreads(context);
  const handler = await sendsFile(context);
  let closed: Promise<void> | undefined;
  const http: HttpServer = new HttpServer({
    ...{ clock, logger: silentLogger, tls: nodeTls(), threads, admits: "anyone" },
    handler: async (request, response) => {
      await handler(request, response);
      closed = http.close(60_000).then(() => threads.close());
    },
  });
  const { port } = await http.listen(anyPort);
  const pieces: Buffer[] = [];
  const socket = await dial(context, port, `GET /0-${content.length} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n`);
  for await (const piece of socket) {
    pieces.push(piece);
    await clock.sleep(1);
  }
  assert.ok(Buffer.concat(pieces).subarray(-content.length).equals(content));
  await (closed ?? assert.fail());
});

test("readers that stall or leave, and clients that send garbage, leak nothing", {
  skip,
}, async (context) => {
  const threads = await openThreads(context);
  const port = await serve(context, threads, await sendsFile(context), { limits: { stallTimeoutMs: 300 } });
  const before = openSockets();
  const whole = `GET /0-${content.length} HTTP/1.1\r\nhost: x\r\n\r\n`;
  const stalled = await dial(context, port, whole.repeat(8));
  const leaves = await dial(context, port, whole);
  await once(leaves, "data");
  leaves.destroy();
  const stranger = net.connect(port, "127.0.0.1").on("error", () => {});
  stranger.resume().write(Buffer.alloc(100, 0x16));
  await once(stranger, "close");
  await until("all are let go", () => threads.connectionCount === 0);
  stalled.destroy();
  await until("their sockets are closed", () => openSockets() <= before);
});

test("a server notices that its client is gone, also while neither of them reads", { skip }, async (context) => {
  const threads = await openThreads(context);
  let signal: AbortSignal | undefined;
  const port = await serve(context, threads, async (request, response) => {
    signal = request.signal;
    response.bytes(200, Buffer.concat([content, content, content]));
  });
  const before = openSockets();
  const socket = await dial(
    context,
    port,
    `PUT / HTTP/1.1\r\nhost: x\r\ncontent-length: ${4 * content.length}\r\n\r\n`,
  );
  socket.write(content);
  await until("it is answered", () => signal !== undefined);
  // Wait until all buffers between them are full.
  await clock.sleep(300);
  socket.destroy();
  await until("all sockets are closed", () => openSockets() <= before);
});

test("connections on threads count for the limit of their port", { skip }, async (context) => {
  const threads = await openThreads(context);
  const port = await serve(context, threads, async () => {}, { limits: { connectionsMax: 2 } });
  const first = await dial(context, port);
  await dial(context, port);
  await assert.rejects(dial(context, port), { code: "ECONNRESET" });
  first.destroy();
  await until("there is room", () => threads.connectionCount === 1);
  await dial(context, port);
});

test("a handshake that stops is ended, and a renewed certificate is shown at once", { skip }, async (context) => {
  const [certificate, key] = [join(directory, "renewed.pem"), join(directory, "renewed.key")];
  const write = (issued: Issued): void => {
    fs.writeFileSync(certificate, issued.certificate);
    fs.writeFileSync(key, issued.key);
  };
  write(await sign("first"));
  const threads = await openThreads(context);
  const identity = new MutualTls({ ca: ours.certificate, certificate, key, clock, checkEveryMs: 0 });
  const listen = async (greetingTimeoutMs: number): Promise<number> => {
    const onSocket = (socket: net.Socket): void => void socket.destroy();
    const listener = new TlsListener({ tls: identity, threads, admits: "anyone", onSocket, greetingTimeoutMs });
    const front = net.createServer((socket) => listener.receive(socket));
    await listenOn(front, anyPort);
    context.after(() => front.close());
    return boundAddress(front).port;
  };
  const port = await listen(60_000);
  for (const name of ["second-one", "the-third-one"]) {
    write(await sign(name));
    assert.match((await dial(context, port)).getPeerX509Certificate()?.subject ?? "", new RegExp(name));
    await until("the thread is free for the next one", () => threads.connectionCount === 0);
  }
  const stops = net.connect(await listen(300), "127.0.0.1").on("error", () => {});
  stops.resume().write(Uint8Array.of(0x16, 3, 1));
  await new Promise((resolve) => stops.once("close", resolve));
  await until("it counts no more", () => threads.connectionCount === 0);
});
