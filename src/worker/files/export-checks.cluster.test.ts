import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { flipBit } from "../../testing/faults/cached-files.ts";
import {
  addModel,
  Catalogue,
  contentOf,
  exported,
  idsOf,
  load,
  quick,
  rightContent,
} from "../../testing/fixtures/models.ts";
import { type TestCluster, type TestWorkerOptions, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { CachedFile } from "../cache/cached-file.ts";
import { ChangeDetector } from "../cache/change-detector.ts";
import type { Worker } from "../worker.ts";
import { modelFilesLimits } from "./model-files.ts";

const files = {
  ...modelFilesLimits,
  settleMs: 1,
  checkMs: 20,
  followMs: 0,
  compareMs: 10,
  reportAfterMs: 0,
  retryMs: 10,
};
const repairs = { ...testLimits.repairs, retryMinMs: 10, retryMaxMs: 20 };
const watchful = { ...quick, limits: { files, repairs, diskWatch: { ...testLimits.diskWatch, intervalMs: 10 } } };
const weights = "onnx/model.safetensors";

async function start(cluster: TestCluster, options: TestWorkerOptions = watchful) {
  const worker = await cluster.addWorker("w1", options);
  const catalogue = new Catalogue();
  worker.showModels(catalogue);
  const model = addModel(cluster, "/models/org/name");
  const request = await exported(cluster, worker, catalogue, model);
  const name = join(cluster.directory, "w1/files/org/name");
  await cluster.until("it has its name", () => fs.existsSync(name));
  return { worker, catalogue, model, request, name, right: rightContent(cluster, model) };
}

function exportsOf(worker: Worker) {
  return present(worker.files, "exports");
}

function has(directory: string, content: Record<string, string>): boolean {
  try {
    return JSON.stringify(contentOf(directory)) === JSON.stringify(content);
  } catch {
    return false;
  }
}

/** Holds up the verification of large files until the returned function is called. */
function delayChecks(context: TestContext): () => void {
  const { promise, resolve } = Promise.withResolvers<void>();
  const checkBlocks = Reflect.get(CachedFile.prototype, "checkBlocks");
  context.mock.method(
    CachedFile.prototype,
    "checkBlocks",
    async function (this: CachedFile, ...rest: Parameters<typeof checkBlocks>) {
      await promise;
      return checkBlocks.apply(this, rest);
    },
  );
  return resolve;
}

test("exporting and leasing a fresh load hashes no block of a data file again", async (context) => {
  await withCluster(async (cluster) => {
    const checks = context.mock.method(CachedFile.prototype, "checkBlocks");
    const { worker, request } = await start(cluster);
    await exportsOf(worker).lease(request);
    assert.equal(checks.mock.callCount(), 0);
  });
});

test("after a restart a model is neither READY, named nor leased until it is verified, and is repaired in place", async (context) => {
  await withCluster(async (cluster) => {
    const { worker: first, model, request, name, right } = await start(cluster);
    await exportsOf(first).lease(request);
    await cluster.workers.pop()?.close();
    const path = join(request.directory, weights);
    const { ino } = fs.statSync(path);
    flipBit(path, 70_000);
    const resume = delayChecks(context);
    const worker = await cluster.addWorker("w1", { ...watchful, limits: { files: { ...files, leaseWaitMs: 0 } } });
    try {
      const held = () => cluster.master.holdings.get(worker.id)?.get(idsOf(model)[0] ?? assert.fail());
      await cluster.until("it is not READY", () => held()?.complete === false);
      assert.deepEqual([exportsOf(worker).shown(), fs.existsSync(name), fs.existsSync(path)], [[], false, true]);
      const progress = /org\/name: verifying its files: \d of 6 blocks/;
      await assert.rejects(exportsOf(worker).lease(request), { code: "unavailable", message: progress });
      assert.match(worker.status().problems.join(), progress);
      const details = { problem: "verifying", path: request.path };
      await assert.rejects(exportsOf(worker).awaitExport(request.path, ""), { details, message: progress });
    } finally {
      resume();
    }
    await cluster.until("it is offered", () => exportsOf(worker).shown().length === 1);
    assert.deepEqual([contentOf(name), fs.statSync(path).ino], [right, ino]);
  });
});

test("after a clean restart a model is leased without hashing a data file", async (context) => {
  await withCluster(async (cluster) => {
    const { request } = await start(cluster);
    await cluster.workers.pop()?.close();
    const checks = context.mock.method(CachedFile.prototype, "checkBlocks");
    const worker = await cluster.addWorker("w1", watchful);
    await cluster.until("it is offered", () => exportsOf(worker).shown().length === 1);
    await exportsOf(worker).lease(request);
    assert.ok(checks.mock.calls.every((call) => !(call.this as CachedFile).hasDataFile));
  });
});

test("after a power cut, a leased directory has no file that was not synced", async () => {
  await withCluster(async (cluster) => {
    const { worker, model, request } = await start(cluster);
    await exportsOf(worker).lease(request);
    await cluster.workers.pop()?.close();
    fs.rmSync(join(cluster.directory, `w1/versions/${idsOf(model)[0]}.index`));
    const boot = { id: "second", atMs: cluster.clock.wallMs() + 1 };
    await cluster.addWorker("w1", { ...watchful, worker: { ...watchful.worker, boot } });
    assert.deepEqual(
      [weights, "config.json"].map((name) => fs.existsSync(join(request.directory, name))),
      [false, true],
    );
  });
});

test("a wait for a model's directory ends when its exports change", async () => {
  await withCluster(async (cluster) => {
    const { worker, model, request } = await start(cluster);
    const tag = await exportsOf(worker).awaitExport(request.path, "");
    assert.notEqual(tag, "");
    const freed = worker.cache.free(idsOf(model));
    let next = tag;
    while (next === tag) next = await exportsOf(worker).awaitExport(request.path, tag);
    assert.equal(next, "");
    await freed;
  });
});

test("a restarted worker does not take its own verification for a program that uses the model", async (context) => {
  await withCluster(async (cluster) => {
    const { worker: first, model } = await start(cluster);
    const directories = [{ path: `${cluster.directory}/w1`, capacityBytes: first.cache.usage().reservedBytes }];
    await cluster.workers.pop()?.close();
    const resume = delayChecks(context);
    const links = new NodeLinks();
    const limits = { files: { ...files, checkMs: 3_600_000 } };
    const worker = await cluster.addWorker("w1", { ...quick, directories, links, limits });
    const file = present(worker.cache.get(idsOf(model)[0] ?? assert.fail()), "the weights");
    // The verification opens the file after the check of its use has closed it, and before the kernel is asked.
    context.mock.method(links, "isOpen").mock.mockImplementationOnce(async (path) => {
      resume();
      await cluster.until("it is verified", () => file.isFullyVerified());
      return new NodeLinks().isOpen(path);
    });
    const catalogue = new Catalogue();
    catalogue.models.push(model);
    worker.showModels(catalogue);
    await cluster.until("it is offered", () => exportsOf(worker).shown().length === 1);
    await load(cluster, worker, addModel(cluster, "/models/org/other"));
    assert.equal(file.isGone, true);
  });
});

test("a lease notices a change that no round has seen yet, and waits for the repair", async () => {
  await withCluster(async (cluster) => {
    const never = 3_600_000;
    const limits = {
      files: { ...files, compareMs: never, leaseWaitMs: 20_000 },
      diskWatch: { ...testLimits.diskWatch, intervalMs: never },
    };
    const { worker, request, right } = await start(cluster, { ...quick, limits });
    flipBit(join(request.directory, weights), 5);
    flipBit(join(request.directory, "config.json"), 5);
    await exportsOf(worker).lease(request);
    assert.deepEqual(contentOf(request.directory), right);
  });
});

test("a damaged model that cannot be repaired yet is withdrawn, and its directory stays", async () => {
  await withCluster(async (cluster) => {
    const { worker, request, name, right } = await start(cluster);
    const error = new HeadpondError("denied", "the store refuses");
    const heal = cluster.origin.inject({ operation: "read", fault: { kind: "error", error } });
    flipBit(join(request.directory, weights), 5);
    await cluster.until("it is withdrawn", () => exportsOf(worker).shown().length === 0);
    assert.ok(fs.existsSync(join(request.directory, "config.json")));
    heal();
    await cluster.until("it is offered again", () => exportsOf(worker).shown().length === 1 && has(name, right));
  });
});

const removals = ["files/org/name/onnx", "files/org/name/config.json", "files/org", "files", "versions", "packs", ""];

test("a leased model returns after any part of it, or the whole cache directory, is removed", async () => {
  await withCluster(async (cluster) => {
    const { worker, model, request, name, right } = await start(cluster);
    const { id } = await exportsOf(worker).lease(request);
    const isLinked = (): boolean => {
      const file = worker.cache.get(idsOf(model)[0] ?? assert.fail());
      const inodes = [file?.dataPath ?? "", join(name, weights)].map(
        (path) => fs.statSync(path, { throwIfNoEntry: false })?.ino,
      );
      return inodes[0] === inodes[1] && idsOf(model).every((each) => worker.cache.get(each)?.isComplete === true);
    };
    for (const removed of removals) {
      fs.rmSync(join(cluster.directory, "w1", removed), { recursive: true, maxRetries: 5 });
      await cluster.until(`it is back after the removal of ${removed}`, () => has(name, right) && isLinked());
    }
    await cluster.until("the lease is stored", () => fs.existsSync(join(cluster.directory, `w1/leases/${id}.json`)));
  });
});

test("with verifyReads: always, each lease verifies the model again", async (context) => {
  await withCluster(async (cluster) => {
    context.mock.method(ChangeDetector.prototype, "matches", () => true);
    const limits = { files: { ...files, leaseWaitMs: 20_000 } };
    const { worker, request, right } = await start(cluster, { ...quick, limits, worker: { verifyReads: "always" } });
    flipBit(join(request.directory, weights), 5);
    await exportsOf(worker).lease(request);
    assert.deepEqual(contentOf(request.directory), right);
  });
});
