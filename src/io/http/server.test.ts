/** The server against clients that behave, and against those that do not. */

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { testSeed } from "../../testing/seed.ts";
import { silentLogger } from "../logger.ts";
import { BufferPool } from "../system/aligned-buffer.ts";
import type { HttpLimits } from "./limits.ts";
import { type HttpHandler, HttpServer } from "./server.ts";

type Started = { readonly server: HttpServer; readonly url: string; readonly port: number };

async function start(context: TestContext, handler: HttpHandler, limits: Partial<HttpLimits> = {}): Promise<Started> {
  const server = new HttpServer({ handler, clock: new PausingClock(), logger: silentLogger, limits });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  context.after(() => server.close(0));
  return { server, port, url: `http://127.0.0.1:${port}` };
}

/** Sends raw bytes and collects everything until the server closes. */
async function raw(port: number, bytes: string): Promise<string> {
  const socket = net.connect(port, "127.0.0.1");
  socket.on("error", () => {});
  socket.write(bytes, "latin1");
  let answer = "";
  socket.on("data", (chunk) => (answer += chunk.toString("latin1")));
  await new Promise((resolve) => socket.on("close", resolve));
  return answer;
}

test("a handler sees method, path, query, headers and body as they were sent", async (context) => {
  const { url } = await start(context, async (request, response) => {
    const body = (await request.json()) as unknown;
    const { method, path, headers, query } = request;
    response.json(201, { method, path, x: headers["x-test"], q: query.getAll("q"), body }, { "x-answer": "yes" });
  });
  const response = await fetch(`${url}/a%2Fb/c?q=1&q=%20`, {
    method: "PUT",
    body: '{"a":1}',
    headers: { "X-Test": "t" },
  });
  assert.equal(response.status, 201);
  assert.equal(response.headers.get("x-answer"), "yes");
  const expected = { method: "PUT", path: "/a%2Fb/c", x: "t", q: ["1", " "], body: { a: 1 } };
  assert.deepEqual(await response.json(), expected);
});

test("100 Continue is sent only if the handler reads the body", async (context) => {
  const { port } = await start(context, async (request, response) => {
    if (request.path === "/refused") throw new HeadpondError("denied", "not you");
    response.text(200, `got ${await request.text()}`, { connection: "close" });
  });
  const head = (path: string): string =>
    `PUT ${path} HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n`;
  assert.match(await raw(port, head("/refused")), /^HTTP\/1\.1 403 /);
  assert.match(await raw(port, `${head("/read")}body`), /^HTTP\/1\.1 100 Continue\r\n\r\nHTTP\/1\.1 200 [^]*got body$/);
});

test("an unencoded name is redirected to its percent-encoded form, and never to another host", async (context) => {
  const { port, url } = await start(context, async ({ path }, response) =>
    response.text(200, decodeURIComponent(path)),
  );
  const ask = (target: string): Promise<string> =>
    raw(port, Buffer.from(`GET ${target} HTTP/1.1\r\nhost: x\r\n\r\n`).toString("latin1"));
  const answer = await ask("/modèles/a%20b/😀?x=é");
  assert.match(answer, /^HTTP\/1.1 308 /);
  assert.match(answer, /"code":"invalid".*percent-encode/);
  // As a client resolves it that has asked for `target` below `base`.
  const nextOf = (text: string, base: string, target: string): string =>
    new URL(/^location: (.*)\r$/m.exec(text)?.[1] ?? "none", base + target).href;
  const next = nextOf(answer, url, "/modèles/a%20b/😀?x=é");
  assert.equal(next, `${url}/mod%C3%A8les/a%20b/%F0%9F%98%80?x=%C3%A9`);
  assert.equal(await (await fetch(next)).text(), "/modèles/a b/😀");
  const behindProxy = nextOf(answer, "https://h/pre/fix", "/modèles/a%20b/😀?x=é");
  assert.equal(behindProxy, "https://h/pre/fix/mod%C3%A8les/a%20b/%F0%9F%98%80?x=%C3%A9");
  for (const target of ["//evil.example/é", "/\\evil.example/é", "/é", "/x:é"]) {
    assert.equal(new URL(nextOf(await ask(target), url, target)).origin, url, target);
  }
});

test("a thrown error becomes its status and its document, with Retry-After where it says when", async (context) => {
  const { url } = await start(context, async (request) => {
    if (request.path === "/busy") throw new HeadpondError("overloaded", "busy", { details: { retryAfterMs: 2500 } });
    throw new TypeError("a defect");
  });
  const busy = await fetch(`${url}/busy`);
  assert.equal(busy.status, 429);
  assert.equal(busy.headers.get("retry-after"), "3");
  assert.equal(((await busy.json()) as { code: string }).code, "overloaded");
  assert.equal((await fetch(`${url}/defect`)).status, 500);
});

test("an error after the head cuts the connection, so that a short body is never taken for a whole one", async (context) => {
  const { url } = await start(context, async (_request, response) => {
    response.head(200, { "content-length": 100 });
    await response.write(Buffer.from("half"));
    throw new HeadpondError("corrupt", "the rest is damaged");
  });
  const response = await fetch(url);
  await assert.rejects(response.arrayBuffer());
});

test("a body beyond the limit is refused, whether its length was announced or not", async (context) => {
  const { url } = await start(context, async (request, response) => response.text(200, await request.text(10)));
  const announced = await fetch(url, { method: "POST", body: "x".repeat(11) });
  assert.equal(announced.status, 400);
  assert.match(await announced.text(), /larger than 10 bytes/);
  const chunks = async function* (): AsyncGenerator<Uint8Array> {
    yield Buffer.from("123456");
    yield Buffer.from("789012");
  };
  const unannounced = await fetch(url, { method: "POST", body: chunks(), duplex: "half" } as RequestInit);
  assert.equal(unannounced.status, 400);
});

test("headers beyond the limit, headers that never end and garbage end the connection, not the server", async (context) => {
  const limits = { headerBytesMax: 4096, headersTimeoutMs: 100 };
  const { url, port } = await start(context, async (_request, response) => response.text(200, "fine"), limits);
  assert.match(await raw(port, `GET / HTTP/1.1\r\nx: ${"y".repeat(5000)}\r\n\r\n`), /^HTTP\/1\.1 431 /);
  assert.match(await raw(port, "GET / HTTP/1.1\r\nx: never-ending"), /^HTTP\/1\.1 408 /);
  assert.match(await raw(port, "\x00\x01\x02garbage\r\n\r\n"), /^HTTP\/1\.1 400 /);
  const notAscii = await raw(port, "GET /caf\u00e9 HTTP/1.1\r\nhost: x\r\n\r\n");
  assert.match(
    notAscii,
    /^HTTP\/1\.1 400 [^]*\r\n\r\n\{"code":"invalid","message":"[^"]*percent-encode spaces and non-ASCII characters/,
  );
  assert.equal(await (await fetch(url)).text(), "fine");
});

test("a client that sends garbage and keeps its side open is disconnected", async (context) => {
  const { server, port } = await start(context, async (_request, response) => response.text(200, "fine"));
  const socket = net.connect({ port, host: "127.0.0.1", allowHalfOpen: true });
  context.after(() => socket.destroy());
  socket.on("error", () => {});
  socket.write("garbage\r\n\r\n");
  socket.resume();
  await once(socket, "end");
  while (server.connectionCount > 0) await new Promise((resolve) => setTimeout(resolve, 5));
});

test("connections beyond connectionsMax are closed at once", async (context) => {
  const { port } = await start(context, async (_request, response) => response.text(200, "fine"), {
    connectionsMax: 1,
  });
  const first = net.connect(port, "127.0.0.1");
  await once(first, "connect");
  first.write("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
  await once(first, "data");
  assert.equal(await raw(port, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"), "");
  first.destroy();
});

test("a pumped body is byte for byte the source's range, for one reader and for many that share few buffers", async (context) => {
  const seed = testSeed();
  console.log(`seed ${seed}`);
  const content = new Random(seed).bytes(3_000_001);
  const pool = new BufferPool({ bufferBytes: 64 * 1024, countMax: 4 });
  const source = {
    // Short reads now and then: the pump may not assume full ones.
    read: async (buffer: Uint8Array, position: number) => {
      const count = Math.min(buffer.length, content.length - position, position % 7 === 0 ? 50_001 : buffer.length);
      buffer.set(content.subarray(position, position + count));
      return count;
    },
  };
  const { url } = await start(context, async ({ query }, response) => {
    const from = Number(query.get("from"));
    const length = content.length - from;
    response.head(200, { "content-length": length });
    await response.pump(source, from, length, pool);
    response.end();
  });
  const read = async (from: number): Promise<void> => {
    const body = Buffer.from(await (await fetch(`${url}/?from=${from}`)).arrayBuffer());
    assert.ok(body.equals(content.subarray(from)), `from ${from}`);
  };
  await Promise.all([0, 1, 4095, 4096, 1_000_000, 2_999_999, 3_000_001, 77].map(read));
  assert.equal(pool.takenCount, 0);
});

test("a source that ends early, and a client that leaves, give all buffers back", async (context) => {
  const pool = new BufferPool({ bufferBytes: 1024 * 1024, countMax: 3 });
  const failures: unknown[] = [];
  const { url, port } = await start(context, async ({ path }, response) => {
    response.head(200, { "content-length": 2 ** 40 });
    const source = { read: async (buffer: Uint8Array) => (path === "/short" ? 0 : buffer.length) };
    try {
      await response.pump(source, 0, 2 ** 40, pool);
    } catch (error) {
      failures.push(error);
      throw error;
    }
  });
  await assert.rejects(async () => (await fetch(`${url}/short`)).arrayBuffer());
  const socket = net.connect(port, "127.0.0.1");
  socket.write("GET /endless HTTP/1.1\r\nhost: a\r\n\r\n");
  await once(socket, "data");
  socket.destroy();
  while (failures.length < 2) await new PausingClock().sleep(5);
  assert.deepEqual(
    failures.map((error) => (error as HeadpondError).code),
    ["corrupt", "cancelled"],
  );
  assert.equal(pool.takenCount, 0);
});

test("a client that stops reading is cut off after stallTimeoutMs and its buffers are free again", async (context) => {
  const pool = new BufferPool({ bufferBytes: 1024 * 1024, countMax: 3 });
  const failed = Promise.withResolvers<unknown>();
  const handler: HttpHandler = async (_request, response) => {
    response.head(200, { "content-length": 2 ** 40 });
    const pumping = response.pump({ read: async (buffer) => buffer.length }, 0, 2 ** 40, pool);
    await pumping.catch(failed.resolve);
    response.destroy();
  };
  const { port } = await start(context, handler, { stallTimeoutMs: 100 });
  const socket = net.connect(port, "127.0.0.1");
  socket.on("error", () => {});
  socket.pause();
  socket.write("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
  assert.equal(((await failed.promise) as HeadpondError).code, "timeout");
  assert.equal(pool.takenCount, 0);
  socket.destroy();
});

test("HEAD gets the head of GET and no body", async (context) => {
  const pool = new BufferPool({ bufferBytes: 4096, countMax: 1 });
  const { url } = await start(context, async (_request, response) => {
    response.head(200, { "content-length": 5 });
    await response.pump({ read: () => assert.fail("nobody reads for HEAD") }, 0, 5, pool);
    response.end();
  });
  const response = await fetch(url, { method: "HEAD" });
  assert.equal(response.headers.get("content-length"), "5");
  assert.equal(await response.text(), "");
});

test("a body without a length goes in chunks", async (context) => {
  const { port } = await start(context, async (_request, response) => {
    response.head(200, {});
    await response.write(Buffer.from("abc"));
    response.end();
  });
  const answer = await raw(port, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
  assert.match(answer, /3\r\nabc\r\n0\r\n\r\n$/);
});

test("close lets a running request finish, refuses new connections and cuts what outlives the grace", async (context) => {
  const started = Promise.withResolvers<void>();
  const finish = Promise.withResolvers<void>();
  const { server, url, port } = await start(context, async ({ path }, response) => {
    if (path === "/slow") {
      started.resolve();
      await finish.promise;
    }
    response.text(200, "done");
  });
  await (await fetch(`${url}/fast`)).text();
  const slow = fetch(`${url}/slow`);
  await started.promise;
  const closing = server.close(60_000);
  assert.equal(await raw(port, "GET / HTTP/1.1\r\n\r\n"), "");
  finish.resolve();
  assert.equal(await (await slow).text(), "done");
  await closing;
  assert.equal(server.connectionCount, 0);

  const stuck = await start(context, () => new Promise(() => {}));
  const hanging = assert.rejects(fetch(stuck.url));
  while (stuck.server.connectionCount === 0) await new PausingClock().sleep(2);
  await stuck.server.close(10);
  await hanging;
});

test("pipelined requests are not started after their client has left", async (context) => {
  const clock = new PausingClock();
  const seen: string[] = [];
  const { server, port } = await start(context, async (request, response) => {
    seen.push(request.path);
    await new Promise<void>((resolve) => request.signal.addEventListener("abort", () => resolve()));
    response.destroy();
  });
  const socket = net.connect(port, "127.0.0.1");
  socket.on("error", () => {});
  socket.write("GET /first HTTP/1.1\r\nHost: x\r\n\r\nGET /second HTTP/1.1\r\nHost: x\r\n\r\n");
  while (seen.length === 0) await clock.sleep(5);
  socket.destroy();
  while (server.connectionCount > 0) await clock.sleep(5);
  // Nothing is left that its end would wait for.
  await server.close(60_000);
  assert.deepEqual(seen, ["/first"]);
});

test("a browser-facing port lets no served file act as a page of its origin", async (context) => {
  const handler: HttpHandler = async (_request, response) => {
    response.text(200, "<script>", { "content-type": "text/html" });
  };
  const headersOf = async (admits: "anyone" | "nodes"): Promise<Headers> => {
    const server = new HttpServer({ handler, clock: new PausingClock(), logger: silentLogger, admits });
    context.after(() => server.close(0));
    const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
    return (await fetch(`http://127.0.0.1:${port}/`)).headers;
  };
  const headers = await headersOf("anyone");
  assert.equal(headers.get("x-content-type-options"), "nosniff");
  assert.equal(headers.get("x-frame-options"), "DENY");
  assert.match(
    headers.get("content-security-policy") ?? "",
    /^sandbox(?!.*allow-s).*default-src 'none'.*frame-ancestors 'none'/,
  );
  assert.equal((await headersOf("nodes")).get("content-security-policy"), null);
});

test("a client that reads only after it has sent its whole body gets the error, not a broken pipe", async (context) => {
  const { port } = await start(context, async (request) => {
    for await (const _ of request.stream(2 ** 30)) throw new HeadpondError("no-space", "the disk is full");
  });
  const body = Buffer.alloc(32 * 2 ** 20);
  const socket = net.connect({ port, host: "127.0.0.1", allowHalfOpen: true });
  context.after(() => socket.destroy());
  socket.write(`PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: ${body.length}\r\n\r\n`);
  await new Promise<void>((resolve, reject) =>
    socket.on("error", reject).write(body, (error) => (error ? reject(error) : resolve())),
  );
  assert.match(String(Buffer.concat(await socket.toArray())), /^HTTP\/1.1 507 .*the disk is full/s);
});

test("pipelined requests are answered in order, and a body that is not read is skipped", async (context) => {
  const { port } = await start(context, async ({ path }, response) => {
    if (path === "/1") await new PausingClock().sleep(5);
    response.text(200, `<${path}>`);
  });
  const hidden = `GET /hidden HTTP/1.1\r\nhost: x\r\n\r\n${"x".repeat(2_000_000)}`;
  const answer = await raw(
    port,
    `GET /1 HTTP/1.1\r\nhost: x\r\n\r\nPUT /2 HTTP/1.1\r\nhost: x\r\ncontent-length: ${hidden.length}\r\n\r\n${hidden}\r\n` +
      "HEAD /3 HTTP/1.1\r\nhost: x\r\n\r\nGET /4 HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\nGET /5 HTTP/1.1\r\nhost: x\r\n\r\n",
  );
  assert.deepEqual(answer.match(/<.*?>/g), ["</1>", "</2>", "</4>"]);
  assert.equal(answer.match(/HTTP\/1\.1 200/g)?.length, 4);
});

test("an HTTP/1.0 client gets no chunks, and a client that half-closes still gets a prompt response", async (context) => {
  const { port } = await start(context, async (_request, response) => {
    response.head(200);
    void response.write(Buffer.from("abc"));
    response.end();
  });
  const socket = net.connect(port, "127.0.0.1").end("GET / HTTP/1.0\r\n\r\n");
  assert.match(String(Buffer.concat(await socket.toArray())), /Connection: close\r\n\r\nabc$/);
});

test("an idle connection and a stalled body time out", async (context) => {
  const failed = Promise.withResolvers<unknown>();
  const handler: HttpHandler = async (request, response) => {
    await request.bytes().catch(failed.resolve);
    response.empty(204);
  };
  const { port } = await start(context, handler, { idleTimeoutMs: 20, bodyTimeoutMs: 20 });
  assert.match(await raw(port, "GET / HTTP/1.1\r\nhost: x\r\n\r\n"), /^HTTP\/1\.1 204 [^]*keep-alive[^]*\r\n\r\n$/);
  assert.equal(await raw(port, "PUT / HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\r\na"), "");
  assert.equal(((await failed.promise) as HeadpondError).code, "timeout");
});

test("a body is received only as fast as it is read, and a malformed chunk fails its reader", async (context) => {
  const mayRead = Promise.withResolvers<void>();
  const failed = Promise.withResolvers<unknown>();
  let count = 0;
  const { port } = await start(context, async (request, response) => {
    await mayRead.promise;
    try {
      for await (const piece of request.stream(2 ** 30)) count += piece.length;
    } catch (error) {
      failed.resolve(error);
    }
    response.empty(204);
  });
  const body = Buffer.alloc(32 * 2 ** 20);
  const socket = net.connect(port, "127.0.0.1");
  socket.write(`PUT / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n${body.length.toString(16)}\r\n`);
  socket.write(body);
  await new PausingClock().sleep(100);
  assert.ok(socket.writableLength > 0, "the server has stopped reading");
  mayRead.resolve();
  while (count < body.length) await new PausingClock().sleep(5);
  socket.write("\r\nnot a size\r\n");
  assert.match(String(Buffer.concat(await socket.toArray())), /^HTTP\/1\.1 400 /);
  assert.equal(((await failed.promise) as HeadpondError).code, "cancelled");
});

test("a header value cannot start another line, and a later header replaces an earlier one", async (context) => {
  const { url } = await start(context, async ({ query }, response) => {
    response.set({ "X-Name": "first" });
    response.text(200, "", { "x-name": query.get("name") ?? "", "set-cookie": ["a=1", "b=2"] });
  });
  const { headers } = await fetch(`${url}/?name=second`);
  assert.equal(headers.get("x-name"), "second");
  assert.deepEqual(headers.getSetCookie(), ["a=1", "b=2"]);
  assert.equal((await fetch(`${url}/?name=a%0D%0Ax-other:%201`)).status, 500);
});

test("many small writes arrive complete and in order at a client that reads late", async (context) => {
  const content = new Random(7).bytes(16_000_000);
  const { url } = await start(context, async (_request, response) => {
    response.head(200);
    const buffer = Buffer.alloc(40_000);
    for (let at = 0; at < content.length; at += buffer.length) {
      buffer.set(content.subarray(at, at + buffer.length));
      await response.write(buffer);
    }
    response.end();
  });
  const response = await fetch(url);
  await new PausingClock().sleep(50);
  assert.ok(Buffer.from(await response.arrayBuffer()).equals(content));
});

test("a request that turns malformed during its response gets no bytes from buffers that were given back", async (context) => {
  const isBlocked = Promise.withResolvers<void>();
  const isReused = Promise.withResolvers<void>();
  const { port } = await start(context, async (_request, response) => {
    const buffer = Buffer.alloc(32 * 2 ** 20, "a");
    response.head(200, { "content-length": buffer.length });
    const writing = response.write(buffer);
    isBlocked.resolve();
    await writing.catch(() => {});
    buffer.fill("#");
    isReused.resolve();
    response.destroy();
  });
  const socket = net.connect(port, "127.0.0.1").on("error", () => {});
  socket.write("GET / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n");
  await isBlocked.promise;
  socket.write("not a size\r\n");
  await isReused.promise;
  let sawReused = false;
  socket.on("data", (bytes: Buffer) => (sawReused ||= bytes.includes("#")));
  await new Promise((resolve) => socket.on("close", resolve));
  assert.equal(sawReused, false);
});

test("a client that does not read a response that was given whole is cut off too", async (context) => {
  const gone = Promise.withResolvers<void>();
  const handler: HttpHandler = async (request, response) => {
    request.signal.addEventListener("abort", () => gone.resolve());
    response.bytes(200, Buffer.alloc(32 * 2 ** 20));
  };
  const { port } = await start(context, handler, { stallTimeoutMs: 1, idleTimeoutMs: 20 });
  const socket = net.connect(port, "127.0.0.1").on("error", () => {});
  context.after(() => socket.destroy());
  socket.write("GET / HTTP/1.1\r\nhost: x\r\n\r\n");
  await gone.promise;
});

test("a response that closes the connection arrives whole at a client that pipelines", async (context) => {
  const body = Buffer.alloc(8 * 2 ** 20);
  const { port } = await start(context, async (_request, response) =>
    response.bytes(200, body, { connection: "close" }),
  );
  const socket = net.connect(port, "127.0.0.1");
  const request = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
  socket.write(request);
  let count = 0;
  for await (const bytes of socket as AsyncIterable<Buffer>) {
    count += bytes.length;
    if (socket.writable) socket.write(request);
  }
  assert.ok(count > body.length, `${count} bytes`);
});

test("a client that half-closes after its last request gets a response that takes time", async (context) => {
  const { port } = await start(context, async (request, response) => {
    const body = await request.text();
    await new PausingClock().sleep(50);
    response.text(200, `late ${body}`);
  });
  for (const version of ["HTTP/1.0", "HTTP/1.1\r\nhost: x\r\nconnection: close"]) {
    const socket = net.connect(port, "127.0.0.1").end(`PUT / ${version}\r\ncontent-length: 2\r\n\r\nab`);
    assert.match(String(Buffer.concat(await socket.toArray())), /^HTTP\/1.1 200 .*late ab$/s);
  }
});

test("a body that the end of the connection delimits is reset when it fails", async (context) => {
  const hasBegun = Promise.withResolvers<void>();
  const { port } = await start(context, async (_request, response) => {
    await response.write(Buffer.from("half"));
    await hasBegun.promise;
    throw new HeadpondError("unavailable", "the rest is missing");
  });
  const socket = net.connect(port, "127.0.0.1");
  socket.write("GET / HTTP/1.0\r\n\r\n");
  socket.once("data", () => hasBegun.resolve());
  await assert.rejects(once(socket, "end"), { code: "ECONNRESET" });
});

test("a body that differs from its content-length never runs into the next response", async (context) => {
  const { port } = await start(context, async ({ path }, response) => {
    if (path === "/next") return response.text(200, "next");
    response.head(200, { "content-length": 4 });
    await response.write(Buffer.from(path.slice(1)));
    return response.end();
  });
  for (const body of ["ab", "abcdef"]) {
    const answer = await raw(port, `GET /${body} HTTP/1.1\r\nhost: x\r\n\r\nGET /next HTTP/1.0\r\n\r\n`);
    assert.doesNotMatch(answer, /next|abcd/);
  }
});

test("a client that is still sending gets the refusal of its request", async (context) => {
  const { port } = await start(context, async (_request, response) => response.empty(204));
  const socket = net.connect({ port, host: "127.0.0.1", allowHalfOpen: true });
  context.after(() => socket.destroy());
  socket.write("PUT / HTTP/1.1\r\nhost: x\r\ncontent-length: many\r\n\r\n");
  await new Promise<void>((resolve, reject) =>
    socket.on("error", reject).write(Buffer.alloc(8 * 2 ** 20), (error) => (error ? reject(error) : resolve())),
  );
  assert.match(String(Buffer.concat(await socket.toArray())), /^HTTP\/1.1 400 .*content-length is not a number/s);
});

test("the authority of an absolute target replaces the host header", async (context) => {
  const { port } = await start(context, async ({ headers, path }, response) =>
    response.text(200, `${headers["host"]} ${path}`),
  );
  const answer = await raw(port, "GET http://bucket.example:9/a HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
  assert.match(answer, /bucket\.example:9 \/a$/);
});
