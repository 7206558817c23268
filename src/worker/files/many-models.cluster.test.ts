/** A start does not wait while its worker frees or recovers other models. */

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { present } from "../../base/assert.ts";
import type { JobId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { Catalogue, commits, idsOf, load, type Version } from "../../testing/fixtures/models.ts";
import { type TestCluster, type TestWorkerOptions, withCluster } from "../../testing/fixtures/workers.ts";
import { wholePages } from "../cache/pack-format.ts";
import type { Worker } from "../worker.ts";
import { modelFilesLimits } from "./model-files.ts";

const hourMs = 3_600_000;
const files = { ...modelFilesLimits, settleMs: 1, checkMs: hourMs, compareMs: hourMs, leaseWaitMs: hourMs };
const weightBytes = 100;
let jobCount = 0;

/** Each look at a gated link needs a permit. The removal of a tree looks at its snapshot. */
class GatedLinks extends NodeLinks {
  isGated: (path: string) => boolean = () => false;
  readonly waiting: (() => void)[] = [];

  override async target(path: string): Promise<string | undefined> {
    if (this.isGated(path)) await new Promise<void>((resolve) => this.waiting.push(resolve));
    return super.target(path);
  }

  /** Gives permits slowly, and returns how many it took until the work had ended. */
  async permitsFor(cluster: TestCluster, work: Promise<unknown>): Promise<number> {
    let count = 0;
    const ended = work.then(() => true);
    while (!(await Promise.race([ended, cluster.clock.sleep(100)]))) {
      const permit = this.waiting.shift();
      if (permit !== undefined) count++;
      permit?.();
    }
    return count;
  }

  open(): void {
    this.isGated = () => false;
    for (const permit of this.waiting.splice(0)) permit();
  }
}

const isOfOld = (path: string): boolean => path.includes("models--old--");

function orderLoad(cluster: TestCluster, worker: Worker, models: readonly Version[]): Promise<void> {
  const ordered = models.flatMap((model) => [...model.files.values()]);
  const jobId = ++jobCount as JobId;
  cluster.master.push({ kind: "load", jobId, priority: 5, files: ordered, isStart: true }, [worker.id]);
  return cluster
    .until("they are loaded", () =>
      ordered.every(({ id }) => worker.cache.get(id)?.isProtected && worker.cache.get(id)?.isComplete),
    )
    .then(() => cluster.master.push({ kind: "cancel-load", jobId }, [worker.id]));
}

function tinyModel(cluster: TestCluster, path: string, sizeBytes = weightBytes): Version {
  const { file } = cluster.addFile(sizeBytes, { path: `${path}/model.safetensors` });
  return { path, version: commits[0], files: new Map([["model.safetensors", file]]) };
}

async function withOldModels(cluster: TestCluster, count: number, more: TestWorkerOptions = {}) {
  const links = new GatedLinks();
  const options = { links, showsModels: true, limits: { files }, ...more };
  const worker = await cluster.addWorker("w1", options);
  const catalogue = new Catalogue();
  const old = Array.from({ length: count }, (_, i) => tinyModel(cluster, `/models/old/m${i}`));
  await orderLoad(cluster, worker, old);
  catalogue.models.push(...old);
  worker.showModels(catalogue);
  await cluster.until("they are exported", () => worker.files?.shown().length === count);
  return { links, options, worker, catalogue, old };
}

function lease(worker: Worker, { path, version }: Version): Promise<unknown> {
  const terms = { key: path, kind: "permanent", durationMs: 1, holder: "a test" } as const;
  return present(worker.files, "exports").lease({ ...terms, path: path as Path, version });
}

test("a start passes a free of many models, and a load takes its own files out of it", () =>
  withCluster(async (cluster) => {
    const { links, worker, catalogue, old } = await withOldModels(cluster, 24);
    using _ = { [Symbol.dispose]: () => links.open() };
    const [model, wanted] = [tinyModel(cluster, "/models/new/name"), old.pop() ?? assert.fail()];
    const cached = worker.cache.get(idsOf(wanted)[0] ?? assert.fail());
    links.isGated = isOfOld;
    cluster.master.push({ kind: "free", versions: [...old, wanted].flatMap(idsOf), isRequested: true }, [worker.id]);
    await cluster.until("the free has begun", () => links.waiting.length > 0);
    await orderLoad(cluster, worker, [model, wanted]);
    catalogue.models.splice(0, old.length, model);
    catalogue.ready = async (path?: Path) =>
      catalogue.models
        .filter((each) => each.path === (path ?? each.path))
        .map((each) => ({ ...each, path: each.path as Path }));
    const permits = await links.permitsFor(cluster, lease(worker, model));
    assert.ok(permits < old.length / 2, `${permits}`);
    links.open();
    await cluster.until("they are freed", () => old.flatMap(idsOf).every((id) => worker.cache.get(id) === undefined));
    assert.deepEqual([cached?.isComplete, cached?.isGone], [true, false]);
  }));

test("a load that lacks space waits for a running free instead of evicting another model", () =>
  withCluster(async (cluster) => {
    const modelBytes = wholePages(weightBytes);
    const { links, worker, old } = await withOldModels(cluster, 4, { capacityBytes: 4 * modelBytes });
    using _ = { [Symbol.dispose]: () => links.open() };
    const freed = old.pop() ?? assert.fail();
    await load(cluster, worker, freed);
    links.isGated = (path) => path.includes("models--old--m3");
    cluster.master.push({ kind: "free", versions: idsOf(freed), isRequested: true }, [worker.id]);
    await cluster.until("the free has begun", () => links.waiting.length > 0);
    const loading = orderLoad(cluster, worker, [tinyModel(cluster, "/models/new/name")]);
    await cluster.until("the load is ordered", () => worker.status().loading > 0);
    await links.permitsFor(cluster, loading);
    assert.ok(old.flatMap(idsOf).every((id) => worker.cache.get(id)?.isComplete));
  }));

test("after a restart, a start gets a checked directory before other models are checked, and all get their names back", () =>
  withCluster(async (cluster) => {
    const { links, options, catalogue, old } = await withOldModels(cluster, 20);
    using _ = { [Symbol.dispose]: () => links.open() };
    await cluster.workers.pop()?.close();
    const changed = join(cluster.directory, "w1/files/old/m19/model.safetensors");
    const right = readFileSync(changed);
    writeFileSync(changed, Buffer.alloc(weightBytes));
    links.isGated = isOfOld;
    const worker = await cluster.addWorker("w1", { ...options, limits: { files: { ...files, settledFirst: 0 } } });
    worker.showModels(catalogue);
    const permits = await links.permitsFor(cluster, lease(worker, old.at(-1) ?? assert.fail()));
    assert.ok(permits < old.length / 2, `${permits}`);
    links.open();
    assert.deepEqual(
      readFileSync(join(cluster.directory, "w1/files/.versions/old/m19", commits[0], "model.safetensors")),
      right,
    );
    await cluster.until("all are offered", () => worker.files?.shown().length === old.length);
    await cluster.until(
      "all have names",
      () => readdirSync(join(cluster.directory, "w1/files/old")).length === old.length,
    );
  }));
