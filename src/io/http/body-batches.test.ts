/** Large request bodies that I/O threads send and receive, with and without TLS. */

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, describe, it, type TestContext } from "node:test";
import tls from "node:tls";
import { toHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { polling } from "../../testing/until.ts";
import { SourceFile } from "../disk/source-file.ts";
import { BodyDigests } from "../hash/body-digests.ts";
import { crc32, digestHex, xxh64 } from "../hash/hash.ts";
import { IoThreads } from "../io-threads.ts";
import { silentLogger as logger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { isShared } from "../system/shared-buffers.ts";
import { systemCalls } from "../system/system-calls.ts";
import { issue, makeAuthority } from "../tls/authority.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import { batchPool } from "./body-batches.ts";
import { HttpClient } from "./client.ts";
import type { FileUpload } from "./file-upload.ts";
import { type HttpHandler, HttpServer } from "./server.ts";

const skip = (await systemCalls()) === undefined && "this machine has no koffi, or is no Linux";
const until = polling({ timeoutMs: 60_000, intervalMs: 5 });
const clock = new NodeClock();
const nowMs = clock.wallMs();
const authority = await makeAuthority("test", nowMs, 2);
const issued = await issue(authority, { names: ["localhost", "127.0.0.1"], use: "master", nowMs, days: 1 });
const threads = await IoThreads.open({ countMax: 1, logger });
after(() => threads.close());
/** Longer than the memory of both batches. */
const content = Buffer.alloc(37 * MiB + 5, new Random(1).bytes(MiB + 1));
const short = content.subarray(0, 3 * MiB);
const sha256 = (bytes: Uint8Array): string => digestHex("sha256", bytes);
const put = (path: string, body: Buffer): Buffer =>
  Buffer.concat([Buffer.from(`PUT ${path} HTTP/1.1\r\nhost: a\r\ncontent-length: ${body.length}\r\n\r\n`), body]);

it("a copied file may be removed while it is read, but not grow", async () => {
  using directory = fs.mkdtempDisposableSync(join(tmpdir(), "headpond-upload-"));
  const path = join(directory.path, "file");
  const readWhile = async (change: () => void): Promise<void> => {
    fs.writeFileSync(path, "x");
    for await (const _ of (await SourceFile.at(path, { mayMove: true })).chunks()) change();
  };
  await readWhile(() => fs.rmSync(path));
  await assert.rejects(
    readWhile(() => fs.appendFileSync(path, "y")),
    /has grown/,
  );
});

for (const isSecure of [false, true]) {
  describe(isSecure ? "a large body with TLS" : "a large body", { skip }, () => {
    const clusterTls = isSecure ? new MutualTls({ ...issued, ca: authority.certificate, clock }) : undefined;

    async function begin(context: TestContext, bodyTimeoutMs = 60_000) {
      const outcomes: string[] = [];
      const seen = { bytes: 0 };
      const handler: HttpHandler = async (request, response) => {
        const digests = new BodyDigests(["sha256"], request.threads);
        try {
          for await (const chunk of digests.through(request.borrowedStream(Infinity))) {
            assert.ok(isShared(chunk));
            seen.bytes += chunk.length;
            if (request.path === "/refuse") return response.text(403, "no");
          }
          outcomes.push(digests.hex("sha256"));
        } catch (error) {
          return void outcomes.push(toHeadpondError(error).code);
        }
        return response.text(200, "");
      };
      const limits = { bodyTimeoutMs };
      const server = new HttpServer({ clock, logger, threads, tls: clusterTls, admits: "anyone", handler, limits });
      const address = await server.listen({ host: "127.0.0.1", port: 0 });
      const socket = isSecure ? tls.connect({ ...address, ca: authority.certificate }) : net.connect(address);
      socket.on("error", () => {}).resume();
      context.after(() => socket.destroy() && server.close(0));
      const endsWith = async (...expected: string[]): Promise<void> => {
        await until(() => outcomes.length >= expected.length && batchPool(threads, clock).takenCount === 0);
        assert.deepEqual(outcomes, expected);
      };
      return { socket, seen, endsWith, url: `http://127.0.0.1:${address.port}/` };
    }

    it("ends at its length, so that the requests behind it stay whole", async (context) => {
      const { socket, endsWith } = await begin(context);
      const bodies = [content, content.subarray(7, 5 * MiB), short];
      socket.write(Buffer.concat(bodies.map((body) => put("/", body))));
      await endsWith(...bodies.map(sha256));
    });

    it("is passed on while its client pauses", async (context) => {
      const { socket, seen, endsWith } = await begin(context);
      socket.write(put("/", short).subarray(0, -1));
      await until(() => seen.bytes === short.length - 1);
      socket.write(short.subarray(-1));
      await endsWith(sha256(short));
    });

    it("is drained after a refusal", async (context) => {
      const { socket, endsWith } = await begin(context);
      const reply = once(socket, "data");
      const request = put("/refuse", Buffer.concat([content, content]));
      assert.ifError(await new Promise((done) => socket.write(request, done)));
      assert.match(String(await reply), /^HTTP\/1.1 403/);
      await endsWith();
    });

    for (const code of ["timeout", "cancelled"]) {
      it(`fails if its client ${code === "timeout" ? "stalls" : "leaves"}`, async (context) => {
        const { socket, seen, endsWith } = await begin(context, code === "timeout" ? 300 : undefined);
        socket.write(put("/", short).subarray(0, MiB));
        await until(() => seen.bytes > 0);
        if (code === "cancelled") socket.destroy();
        await endsWith(code);
      });
    }

    it("is sent from a file, and stays incomplete if its sender withdraws it", async (context) => {
      const { url, endsWith } = await begin(context);
      using directory = fs.mkdtempDisposableSync(join(tmpdir(), "headpond-upload-"));
      fs.writeFileSync(join(directory.path, "file"), short);
      const source = await SourceFile.at(join(directory.path, "file"));
      const client = new HttpClient({ clock, clusterTls });
      context.after(() => client.close());
      const send = (beforeEnd: FileUpload["beforeEnd"]) => {
        const upload = { source, thread: threads.pick() ?? assert.fail(), onProgress: () => {}, beforeEnd };
        return client.request({
          method: "PUT",
          url,
          headers: { "content-length": `${short.length}`, expect: "100-continue" },
          upload,
        });
      };
      await send(async (sums) => assert.deepEqual([sums.crc32, ...sums.checksums], [crc32(short), ...xxh64(short)]));
      await assert.rejects(
        send(() => Promise.reject(new Error("withdrawn"))),
        /withdrawn/,
      );
      fs.appendFileSync(source.location, "x");
      await assert.rejects(
        send(async () => {}),
        { code: "version-mismatch", details: { isSourceChanged: true } },
      );
      await endsWith(sha256(short), "cancelled", "cancelled");
    });
  });
}
