import assert from "node:assert/strict";
import { test } from "node:test";
import { formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, JobId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { Random } from "../../base/random.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { mountId, type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import type { Worker } from "../worker.ts";

const sizeBytes = 40 * testBlockBytes + 5;
const id = "900-3" as FileVersionId;
const key = "new.safetensors";

/** A body that is sent only as far as the test allows. */
class Upload {
  readonly answer: Promise<Partial<FileDescriptor>>;
  readonly #bytes: Uint8Array;
  #allowed = 0;
  #wake = (): void => {};
  #error: Error | undefined;

  constructor(cluster: TestCluster, worker: Worker, bytes: Uint8Array) {
    this.#bytes = bytes;
    this.answer = this.#send(cluster, worker);
    this.answer.catch(() => {});
  }

  send(upTo: number): void {
    this.#allowed = upTo;
    this.#wake();
  }

  fail(): void {
    this.#error = new Error("the trainer died");
    this.#wake();
  }

  async #send({ http }: TestCluster, { dataAddress }: Worker): Promise<Partial<FileDescriptor>> {
    const response = await http.request({
      method: "PUT",
      url: `http://127.0.0.1:${dataAddress.port}/v1/objects/${mountId}?key=${key}&file=${id}`,
      headers: { "content-length": String(this.#bytes.length) },
      body: this.#chunks(),
    });
    const text = await response.text(10_000);
    if (response.status !== 200) throw new Error(text);
    return JSON.parse(text) as Partial<FileDescriptor>;
  }

  async *#chunks(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < this.#bytes.length;) {
      if (this.#error !== undefined) throw this.#error;
      if (at < this.#allowed) yield this.#bytes.subarray(at, (at = this.#allowed));
      else await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }
}

/** A worker of a release that knows nothing of copies. */
class OldWorker {
  readonly id = "old" as WorkerId;
  asked = 0;
  readonly #leaving = new AbortController();
  readonly #server: HttpServer;

  private constructor({ clock }: TestCluster) {
    this.#server = new HttpServer({
      clock,
      logger: silentLogger,
      handler: async ({ path }) => {
        if (path.startsWith("/v1/copies/")) this.asked++;
        throw new HeadpondError("not-found", "there is nothing here");
      },
    });
  }

  static async attach(cluster: TestCluster): Promise<OldWorker> {
    const worker = new OldWorker(cluster);
    const at = formatAddress(await worker.#server.listen({ host: "127.0.0.1", port: 0 }));
    const address = { id: worker.id, place: "local/test/a/old" as Place, data: at, http: at, gateways: {} };
    const request = { address, incarnation: "an-old-life", capacityBytes: 1, version: "0" };
    const orders = cluster.master.connection().attach(request, worker.#leaving.signal);
    void (async () => {
      for await (const _ of orders);
    })();
    return worker;
  }

  async close(): Promise<void> {
    this.#leaving.abort();
    await this.#server.close(0);
  }
}

/** Completes the write, as the writer does after the worker's response. */
function complete(cluster: TestCluster, written: Partial<FileDescriptor>): FileDescriptor {
  const file = {
    ...written,
    id,
    inodeId: 900 as InodeId,
    contentVersion: 3,
    path: `/m/${key}` as Path,
    blockSizeBytes: testBlockBytes,
    mountId,
    key,
    pinned: false,
  } as FileDescriptor;
  cluster.master.descriptors.set(id, file);
  return file;
}

/** All workers but the writer's copy the file, in the order of their names. */
function copyEverywhere({ master, workers }: TestCluster): void {
  master.copiers = (writer) => workers.map((worker) => worker.id).filter((worker) => worker !== writer);
}

function arrived(worker: Worker): number {
  return worker.cache.staging.arriving(id)?.arrivedBytes ?? 0;
}

function isHeld({ master }: TestCluster, worker: Worker): boolean {
  return master.holdings.get(worker.id)?.get(id)?.complete === true;
}

async function leavesNothing(cluster: TestCluster, workers: readonly Worker[] = cluster.workers): Promise<void> {
  const reserved = (worker: Worker): number => worker.cache.directories[0]?.reservedBytes ?? 0;
  await cluster.until("all space is released", () => workers.every((worker) => reserved(worker) === 0));
  for (const worker of workers) {
    assert.deepEqual(await new NodeDisk().list(`${cluster.directory}/${worker.id}/versions`), []);
    assert.equal(cluster.master.holdings.get(worker.id)?.has(id) ?? false, false);
  }
}

test("workers replicate a file while it is written, and serve it only once it is complete", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail(), ...others] = await cluster.addWorkers(4);
    copyEverywhere(cluster);
    const bytes = new Random(1).bytes(sizeBytes);
    const upload = new Upload(cluster, writer, bytes);
    upload.send(30 * testBlockBytes);
    await cluster.until("most of it is everywhere", () =>
      others.every((worker) => arrived(worker) >= 24 * testBlockBytes),
    );
    assert.equal(cluster.memory.peek(key), undefined);
    for (const worker of cluster.workers) {
      assert.equal((await cluster.get(worker, id)).status, 404);
      assert.equal(worker.cache.usage().files, 0);
      assert.equal(isHeld(cluster, worker), false);
    }
    upload.send(sizeBytes);
    const written = await upload.answer;
    await cluster.until("the masters know it of all", () => cluster.workers.every((worker) => isHeld(cluster, worker)));
    assert.equal((await cluster.get(others[0] ?? writer, id)).status, 404);
    complete(cluster, written);
    await cluster.until("all hold it", () =>
      cluster.workers.every((worker) => worker.cache.get(id)?.isComplete === true),
    );
    for (const worker of cluster.workers) {
      assert.equal(worker.cache.get(id)?.digestVerified, true);
      assert.ok((await cluster.getBytes(worker, id)).equals(bytes));
    }
    assert.equal(cluster.origin.originBytes(), 0);
    assert.equal(writer.status().peerSentBytes, sizeBytes, "it has given the file away once");
  });
});

test("a write leaves nothing behind whether its writer, its under store or its worker fails", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail(), ...others] = await cluster.addWorkers(3);
    copyEverywhere(cluster);
    const bytes = new Random(2).bytes(sizeBytes);
    const begin = async (): Promise<Upload> => {
      const upload = new Upload(cluster, writer, bytes);
      upload.send(20 * testBlockBytes);
      await cluster.until("some of it is everywhere", () => others.every((worker) => arrived(worker) > 0));
      return upload;
    };
    const dying = await begin();
    dying.fail();
    await assert.rejects(dying.answer);
    await leavesNothing(cluster);
    cluster.origin.inject({ operation: "write", times: 1, fault: { kind: "lost-answer" } });
    const refused = await begin();
    refused.send(sizeBytes);
    await assert.rejects(refused.answer);
    await leavesNothing(cluster);
    const cut = await begin();
    cluster.workers.shift();
    await writer.close();
    await assert.rejects(cut.answer);
    await leavesNothing(cluster, others);
  });
});

test("blocks that are missing when a file is complete are loaded, and the replicated ones are kept", async () => {
  await withCluster(async (cluster) => {
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const writer = await cluster.addWorker("w1");
    const late = await cluster.addWorker("w2", { disk });
    const behind = await cluster.addWorker("w3");
    copyEverywhere(cluster);
    disk.inject({ operation: "write", path: /\.data$/, effect: { kind: "slow", delayMs: 40 } });
    const bytes = new Random(3).bytes(sizeBytes);
    const upload = new Upload(cluster, writer, bytes);
    upload.send(sizeBytes - 1);
    await cluster.until("some of it is there", () => arrived(late) > 10 * testBlockBytes);
    upload.send(sizeBytes);
    const file = complete(cluster, await upload.answer);
    assert.ok(arrived(late) < sizeBytes);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
    await cluster.until("all hold it", () =>
      cluster.workers.every((worker) => worker.cache.get(id)?.isComplete === true),
    );
    for (const worker of cluster.workers) assert.ok((await cluster.getBytes(worker, id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), 0);
    for (const worker of [late, behind]) {
      const { peerReceivedBytes } = worker.status();
      assert.ok(peerReceivedBytes < 1.15 * sizeBytes, `${worker.id} got ${peerReceivedBytes} bytes`);
    }
  });
});

test("workers that are dead, refusing or full are skipped, as is one that dies midway", async () => {
  await withCluster(async (cluster) => {
    const [writer = assert.fail(), dying = assert.fail()] = await cluster.addWorkers(2);
    await cluster.addWorker("full", { capacityBytes: 10 * testBlockBytes });
    const last = await cluster.addWorker("w4");
    const old = await OldWorker.attach(cluster);
    await cluster.until("all know it", () => writer.members.address(old.id) !== undefined);
    cluster.master.copiers = () => ["nobody", old.id, "w2", "full", "w4"] as WorkerId[];
    const bytes = new Random(4).bytes(sizeBytes);
    const upload = new Upload(cluster, writer, bytes);
    upload.send(20 * testBlockBytes);
    await cluster.until("some of it is there", () => Math.min(arrived(dying), arrived(last)) > 10 * testBlockBytes);
    assert.ok(old.asked > 0);
    cluster.workers.splice(1, 1);
    await dying.close();
    upload.send(sizeBytes);
    complete(cluster, await upload.answer);
    await cluster.until("the last one holds it", () => last.cache.get(id)?.isComplete === true);
    assert.ok((await cluster.getBytes(last, id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), 0);
    await old.close();
  });
});

test("of two writes of one version, no byte of the uncompleted one is served", async () => {
  await withCluster(async (cluster) => {
    const [first = assert.fail(), second = assert.fail(), third = assert.fail()] = await cluster.addWorkers(3);
    cluster.master.copiers = (writer) => (writer === first.id ? [second.id, third.id] : [third.id]);
    const [lost, won] = [new Random(5).bytes(sizeBytes), new Random(6).bytes(sizeBytes)];
    const hanging = new Upload(cluster, first, lost);
    hanging.send(30 * testBlockBytes);
    await cluster.until("some of it is there", () => Math.min(arrived(second), arrived(third)) > 20 * testBlockBytes);
    // The writer has given the first worker up, which has not noticed.
    const upload = new Upload(cluster, second, won);
    upload.send(sizeBytes);
    complete(cluster, await upload.answer);
    for (const worker of [second, third]) assert.ok((await cluster.getBytes(worker, id)).equals(won));
    hanging.send(sizeBytes);
    await hanging.answer;
    await cluster.until("what was lost is gone", () => first.cache.staging.arriving(id) === undefined);
    for (const worker of cluster.workers) assert.ok((await cluster.getBytes(worker, id)).equals(won));
  });
});

test("invalid, oversized and interrupted offers leave nothing, and the worker keeps serving", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const offer = { path: key, sizeBytes, from: ["w9"] };
    const content = { mountId, key, etag: "e", sha256: "0".repeat(64), checksums: "" };
    const ask = async (...lines: readonly (object | string)[]): Promise<string> => {
      const text = lines.map((line) => (typeof line === "string" ? line : JSON.stringify(line))).join("\n");
      const response = await cluster.request(worker, "POST", `/v1/copies/${id}`, {}, Buffer.from(`${text}\n`));
      const { code = "ok" } = JSON.parse((await response.text(10_000)) || "{}") as { readonly code?: string };
      return `${response.status} ${code}`;
    };
    for (const none of ["", "{", "[]", { ...offer, from: [] }, { ...offer, sizeBytes: -1 }]) {
      assert.equal(await ask(none), "400 invalid", JSON.stringify(none));
    }
    assert.match(await ask({ ...offer, sizeBytes: Number.MAX_SAFE_INTEGER }, content), /no-space/);
    assert.equal(await ask(offer), "400 invalid", "the store's copy is never confirmed");
    assert.equal(await ask(offer, { ...content, sha256: "x" }), "400 invalid");
    assert.equal(await ask(offer, content), "204 ok", "nothing came, and it is forgotten");
    await leavesNothing(cluster);
    for (const from of ["0", "-1", "x"]) {
      assert.equal((await cluster.request(worker, "GET", `/v1/copies/${id}?from=${from}`)).status, 404);
    }
  });
});
