/** Bad input to a worker gets clear errors or the right bytes, and leaves the worker healthy. */

import assert from "node:assert/strict";
import net from "node:net";
import { test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { RecordingLogger, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { indexMagic } from "../cache/block-index.ts";

test("a block index of another format version is reported and not parsed, and its file is fetched again", async () => {
  await withCluster(async (cluster) => {
    const first = await cluster.startWorker("w1");
    const { file, bytes } = cluster.addFile(5 * testBlockBytes);
    await cluster.until("attached", () => first.members.version > 0);
    await cluster.getBytes(first, file.id);
    await first.close();
    const path = `${cluster.directory}/w1/versions/${file.id}.index`;
    const index = await new NodeDisk().open(path, "write");
    await index.write(Buffer.from(indexMagic.replace(/1$/, "2")), 0);
    await index.close();
    const logger = new RecordingLogger();
    const second = await cluster.addWorker("w1", { logger });
    assert.ok(
      logger.lines.some((line) => line.includes("recovery found a problem") && line.includes(`${file.id}.index`)),
      logger.lines.join("\n"),
    );
    assert.equal(second.cache.get(file.id), undefined);
    cluster.origin.resetCounts();
    assert.ok((await cluster.getBytes(second, file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), bytes.length);
  });
});

test("hostile ranges get the named bytes, the whole file or a refusal, and the worker keeps serving", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(3 * testBlockBytes + 17);
    const size = bytes.length;
    const ranges: readonly [range: string, status: number, start: number, end: number][] = [
      ["bytes=0-0", 206, 0, 1],
      [`bytes=${size - 1}-`, 206, size - 1, size],
      ["bytes=-1", 206, size - 1, size],
      [`bytes=-${size * 10}`, 206, 0, size],
      [`bytes=0-${size * 1000}`, 206, 0, size],
      [`bytes=${testBlockBytes - 1}-${testBlockBytes}`, 206, testBlockBytes - 1, testBlockBytes + 1],
      [`bytes=${size}-`, 416, 0, 0],
      [`bytes=${Number.MAX_SAFE_INTEGER}-`, 416, 0, 0],
      ["bytes=-0", 416, 0, 0],
      ["bytes=0-99999999999999999999", 206, 0, size],
      // An invalid range, or a request for several ranges, is ignored.
      ["bytes=5-2", 200, 0, size],
      ["bytes=a-b", 200, 0, size],
      ["bytes=--1", 200, 0, size],
      ["bytes=0x0-0x5", 200, 0, size],
      ["bytes=1e2-2e2", 200, 0, size],
      ["lines=1-2", 200, 0, size],
      [`bytes=${"0-0,".repeat(1000)}1-1`, 200, 0, size],
      ["bytes=", 200, 0, size],
    ];
    for (const [range, status, start, end] of ranges) {
      const response = await cluster.get(worker, file.id, { range });
      const body = await response.bytes(size);
      assert.equal(response.status, status, range.slice(0, 60));
      if (status < 300) assert.ok(body.equals(bytes.subarray(start, end)), `${range.slice(0, 60)}: other bytes`);
    }
    assert.equal(worker.status().openStreams, 0);
  });
});

test("slow readers beyond the limit get a retry response, and are served when others leave", async () => {
  await withCluster(async (cluster) => {
    const readerStreamsMax = 40;
    const worker = await cluster.addWorker("w1", { limits: { readerStreamsMax } });
    // More than the network buffers hold, so a client that does not read keeps its stream open.
    const { file, bytes } = cluster.addFile(256 * testBlockBytes);
    await cluster.getBytes(worker, file.id);
    const { host, port } = worker.dataAddress;
    const answers: string[] = [];
    const slow = Array.from({ length: 400 }, (_, index) => {
      const socket = net.connect({ host, port });
      socket.on("error", () => {});
      // Read the head, and then nothing more.
      socket.once("data", (chunk: Buffer) => {
        answers[index] = chunk.toString("latin1").slice(9, 12);
        socket.pause();
      });
      socket.write(`GET /v1/files/${file.id} HTTP/1.1\r\nhost: x\r\n\r\n`);
      return socket;
    });
    await cluster.until("all are answered", () => answers.filter(Boolean).length === slow.length);
    assert.equal(answers.filter((status) => status === "200").length, readerStreamsMax);
    assert.equal(answers.filter((status) => status === "429").length, slow.length - readerStreamsMax);
    const refused = await cluster.get(worker, file.id);
    assert.match((await refused.bytes(10_000)).toString(), /"overloaded"/);
    assert.equal(refused.status, 429);
    assert.match(refused.headers["retry-after"] ?? "", /^[0-9]+$/);
    for (const socket of slow) socket.destroy();
    await cluster.until("they have left", () => worker.status().openStreams === 0);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
  });
});

test("freeing a file during its load does not affect the load", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(60 * testBlockBytes);
    const waiting = cluster.addFile(3 * testBlockBytes).file;
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 10 } });
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file, waiting] });
    let freed = 0;
    await cluster.until("it ends, freed again and again", () => {
      if ((worker.cache.get(file.id)?.heldBytes ?? 0) > 0 && freed++ < 50) {
        cluster.master.push({ kind: "free", versions: [file.id, waiting.id] });
      }
      return cluster.master.loadReports.flatMap(({ files }) => files).length === 2;
    });
    assert.ok(freed > 0, "it was never freed");
    assert.ok(cluster.master.loadReports.every(({ files }) => files.every(({ ok }) => ok)));
    assert.equal(cluster.origin.originBytes(), file.sizeBytes + waiting.sizeBytes, "nothing came twice");
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    // When the job has ended, its space is available to others.
    cluster.master.push({ kind: "cancel-load", jobId: 1 as JobId });
    cluster.master.push({ kind: "free", versions: [file.id, waiting.id] });
    await cluster.until("it is gone", () => worker.cache.get(file.id) === undefined);
  });
});

test("malformed block requests, claim reports and oversized descriptors are refused, and the worker keeps serving", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(10 * testBlockBytes);
    const empty = cluster.addFile(0).file;
    const report = {
      ...{ by: "w9", workers: 0, skipped: [], table: "", claimsVersion: 0, version: 0, session: "x", sequence: 1 },
      ...{ madeMs: 1, have: "AAA=", reading: [], arriving: [], lost: [], wanted: [], done: false, waitMs: 0 },
    };
    const far = Number.MAX_SAFE_INTEGER;
    const ask = async (id: string, body: object, descriptor?: object): Promise<string> => {
      const known = Buffer.from(JSON.stringify(descriptor ?? {})).toString("base64url");
      const headers = descriptor === undefined ? {} : { "x-headpond-descriptor": known };
      const sent = Buffer.from(JSON.stringify(body));
      const response = await cluster.request(worker, "POST", `/v1/claims/${id}`, headers, sent);
      const { code } = JSON.parse((await response.bytes(100_000)).toString()) as { readonly code?: string };
      return `${response.status} ${code ?? "claims"}`;
    };
    assert.equal(await ask(empty.id, report), "400 invalid");
    assert.equal(await ask(file.id, { ...report, claimsVersion: -1 }), "400 invalid");
    assert.match(await ask(file.id, { ...report, have: "" }), /corrupt/);
    const outside = { reading: [far], wanted: [far], arriving: [[far, far]], lost: [[far, "w1"]], claimsVersion: far };
    assert.equal(await ask(file.id, { ...report, ...outside }), "200 claims");
    const noBlocks = [
      "10",
      "-1",
      "1e0",
      "999999999",
      `0?from=${testBlockBytes}`,
      "0?from=-1",
      "0?from=1.5",
      "0?workers=-1",
    ];
    for (const block of noBlocks) {
      const response = await cluster.request(worker, "GET", `/v1/blocks/${file.id}/${block}`);
      assert.equal(response.status, 400, `${block}: ${(await response.bytes(1000)).toString()}`);
    }
    cluster.master.goAway();
    await cluster.until("no master answers", () => worker.status().masters.every(({ attached }) => !attached));
    for (const blockSizeBytes of [4096, 0]) {
      const huge = { ...file, id: "99-1", inodeId: 99, sizeBytes: 2 ** 42, blockSizeBytes };
      assert.equal(await ask(huge.id, report, huge), "400 invalid");
    }
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
  });
});
