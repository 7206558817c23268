/** The client over TLS, against a server with a certificate made for the occasion. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import type { RequestListener } from "node:http";
import https from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import { IoThreads } from "../io-threads.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { HttpClient } from "./client.ts";

const clock = new NodeClock();

/** A key and a certificate for localhost, or why there is none. */
function makeCertificate(): { key: Buffer; cert: Buffer } | undefined {
  const directory = mkdtempSync(join(tmpdir(), "headpond-tls-"));
  try {
    const subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"];
    const files = ["-keyout", join(directory, "key.pem"), "-out", join(directory, "cert.pem")];
    const kind = ["-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"];
    const { status } = spawnSync("openssl", ["req", ...kind, ...subject, ...files], { stdio: "ignore" });
    if (status !== 0) return undefined;
    return { key: readFileSync(join(directory, "key.pem")), cert: readFileSync(join(directory, "cert.pem")) };
  } finally {
    rmSync(directory, { recursive: true });
  }
}

const certificate = makeCertificate();
const skip = certificate === undefined ? "openssl is not installed: no certificate to test with" : false;

async function serve(context: TestContext, handler: RequestListener): Promise<string> {
  const server = https.createServer({ ...certificate }, handler);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => {
    server.closeAllConnections();
    server.close();
  });
  return `https://localhost:${(server.address() as AddressInfo).port}`;
}

test("bulk bodies arrive over TLS at the reader's pace, and an untrusted certificate is refused", {
  skip,
}, async (context) => {
  assert.ok(certificate !== undefined);
  const content = Buffer.from(new Random(3).bytes(3_000_000));
  const server = https.createServer({ key: certificate.key, cert: certificate.cert }, (_request, response) => {
    response.setHeader("content-length", content.length);
    response.end(content);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => {
    server.closeAllConnections();
    server.close();
  });
  const { port } = server.address() as AddressInfo;
  const trusting = new HttpClient({ clock, tls: { ca: certificate.cert } });
  context.after(() => trusting.close());
  for (const host of ["localhost", "127.0.0.1"]) {
    for (let round = 0; round < 2; round++) {
      const response = await trusting.request({ method: "GET", url: `https://${host}:${port}/` });
      const pieces: Buffer[] = [];
      await response.consume(async (bytes) => {
        await Promise.resolve();
        pieces.push(Buffer.from(bytes));
      });
      assert.ok(Buffer.concat(pieces).equals(content));
    }
  }
  // A reader that stops in the middle of what was decrypted together finds all of it later.
  const slow = await trusting.request({ method: "GET", url: `https://localhost:${port}/` });
  const filled = Buffer.alloc(content.length);
  for (let at = 0; at < filled.length;) {
    at += await slow.readInto(filled.subarray(at, at + 70_001));
    await clock.sleep(1);
  }
  assert.ok(filled.equals(content));
  assert.equal(trusting.connectionCount, 2, "one kept connection for each name");
  const wary = new HttpClient({ clock });
  context.after(() => wary.close());
  await assert.rejects(wary.request({ method: "GET", url: `https://localhost:${port}/` }), (error) => {
    return isHeadpondError(error, "unavailable") && /certificate/.test(error.message);
  });
});

test("a request on an I/O thread uses its client's TLS options", { skip }, async (context) => {
  assert.ok(certificate !== undefined);
  const content = Buffer.from(new Random(4).bytes(3_000_000));
  const url = await serve(context, (_request, response) => response.end(content));
  const threads = await IoThreads.open({ countMax: 1, logger: silentLogger });
  const client = new HttpClient({ clock, threads, tls: { ca: certificate.cert.toString() } });
  context.after(() => client.close().then(() => threads.close()));
  const response = await client.request({ method: "GET", url, isBulk: true });
  assert.equal(threads.activeCalls, 1);
  assert.ok(content.equals(await response.bytes(content.length)));
});

test("decrypted bytes reach the reader's buffer in order, however they are sent, requested and delayed", {
  skip,
}, async (context) => {
  const seed = testSeed();
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  const content = Buffer.from(random.bytes(1_500_000));
  const url = await serve(context, (_request, response) => {
    for (let at = 0; at < content.length;) {
      const piece = content.subarray(at, at + random.between(1, 300_000));
      response.write(piece);
      at += piece.length;
    }
    response.end();
  });
  const client = new HttpClient({ clock, tls: { ca: certificate?.cert } });
  context.after(() => client.close());
  const pause = (): Promise<void> => (random.chance(0.1) ? clock.sleep(1) : Promise.resolve());
  for (let round = 0; round < 10; round++) {
    const into = Buffer.alloc(content.length);
    const whole = await client.request({ method: "GET", url });
    await whole.consume(() => (random.chance(0.5) ? undefined : pause()), { into });
    assert.ok(into.equals(content));
    into.fill(0);
    const parts = await client.request({ method: "GET", url });
    for (let at = 0; at < into.length; await pause()) {
      const target = into.subarray(at, at + random.between(1, random.chance(0.3) ? 64 : 500_000));
      at += random.chance(0.2) ? await parts.readSome(target) : await parts.readInto(target);
    }
    assert.ok(into.equals(content));
    assert.equal(await parts.readInto(Buffer.alloc(1)), 0);
  }
  assert.equal(client.connectionCount, 1);
});

test("a buffer that a reader has abandoned is not written to, although more TLS data has arrived", {
  skip,
}, async (context) => {
  const url = await serve(context, (_request, response) => response.end(Buffer.alloc(8_000_000, 1)));
  const client = new HttpClient({ clock, tls: { ca: certificate?.cert } });
  context.after(() => client.close());
  for (let round = 0; round < 5; round++) {
    const abort = new AbortController();
    const response = await client.request({ method: "GET", url, signal: abort.signal });
    const into = Buffer.alloc(8_000_000);
    let count = 0;
    const consumed = response.consume(
      (piece) => {
        count += piece.length;
        if (count < 1_000_000 || abort.signal.aborted) return;
        queueMicrotask(() => {
          abort.abort(new Error("enough"));
          into.fill(0);
        });
      },
      { into },
    );
    await assert.rejects(consumed, /enough/);
    await clock.sleep(5);
    assert.ok(into.equals(Buffer.alloc(into.length)));
  }
});
