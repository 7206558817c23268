import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultTable, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { verifyingProblem } from "../../base/models/export-problems.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import type { JobDocument } from "../state/job-document.ts";
import { BlockMap } from "../workers/block-map.ts";
import { type EstimateInputs, estimateLoad } from "./estimate.ts";
import { LoadPlanner } from "./load-planner.ts";
import { MeasuredRates } from "./measured-rates.ts";

const GB = 1e9;
const origin = "origin s3://weights";
const places: Record<string, string> = {
  e1: "aws/us-east-1",
  e2: "aws/us-east-1",
  small: "aws/us-east-1",
  g1: "gcp/us-east4",
  g2: "gcp/us-east4",
};

/** A model of 100 GB in a bucket in `store`, cached on `holders`. */
function estimate(given: Partial<EstimateInputs> & { holders?: string[]; store?: string } = {}) {
  const { holders = [], store = "aws/us-east-1" } = given;
  const file = { id: "1-1", inodeId: 1, contentVersion: 1, sizeBytes: 100 * GB, blockSizeBytes: GB } as FileDescriptor;
  const blockMap = new BlockMap({ isKnown: () => true });
  for (const id of holders as WorkerId[]) {
    blockMap.addWorker(id);
    blockMap.report(id, { id: file.id, blockCount: 100, complete: true, originBytes: 0 });
  }
  const live = Object.entries(places).map(([id, region]) => ({
    id: id as WorkerId,
    place: `${region}/a/${id}` as Place,
    capacityBytes: id === "small" ? GB : 1000 * GB,
  }));
  const prices = { prices: new Prices(defaultTable), storeOf: () => store as PriceLocation };
  const planner = new LoadPlanner({ path: "/m" as Path, to: "all", live, blockMap, prices });
  planner.add(file);
  const result = estimateLoad({
    planner,
    measured: new MeasuredRates(),
    rates: {},
    origin,
    queuedBytes: () => 0,
    ...given,
  });
  return { ...result, of: (id: string) => result.workers.find(({ worker }) => worker === id) };
}

/** Rates from loads of 10 GB, each given as seconds and origin bytes per worker. */
function measured(...loads: Record<string, readonly [seconds: number, originGb: number]>[]): MeasuredRates {
  const rates = new MeasuredRates();
  for (const load of loads) {
    const workers = Object.entries(load).map(([worker, [seconds, gb]]) => ({
      worker,
      readyMs: seconds * 1000,
      originBytes: gb * GB,
    }));
    const cachedBytes = workers.filter(({ readyMs }) => readyMs === 0).length * 10 * GB;
    const job = { state: "succeeded", startedMs: 0, plan: { bytes: 10 * GB, cachedBytes }, workers } as JobDocument;
    rates.add(job, origin, (worker) => places[worker] as PriceLocation);
  }
  return rates;
}

test("each worker gets its source, time and price, and each region the price of one copy", () => {
  const { of, regions } = estimate({ holders: ["e1"] });
  const brief = (id: string) => [of(id)?.source, of(id)?.seconds, of(id)?.dollars];
  assert.deepEqual(brief("e1"), ["cached", 0, 0]);
  assert.deepEqual(brief("e2"), ["peers", 80, 0]);
  assert.deepEqual(brief("g1"), ["remote", 80, 8.38]);
  assert.deepEqual(brief("small"), ["peers", undefined, undefined]);
  assert.match(of("small")?.problem ?? "", /has a cache of/);
  assert.equal(of("e2")?.basis, "assumed");
  assert.deepEqual(regions, [
    { region: "aws/us-east-1", workers: 3, ready: 1, seconds: 80, dollars: 0 },
    { region: "gcp/us-east4", workers: 2, ready: 0, seconds: 80, dollars: 8.38 },
  ]);
});

test("replicas go to the soonest workers, then the cheapest, and never where the model does not fit", () => {
  assert.deepEqual(estimate({ replicas: 2 }).replicas, { wanted: 2, workers: ["e1", "e2"], seconds: 80, dollars: 0 });
  const busy = estimate({ replicas: 2, queuedBytes: (worker) => (worker === "e1" ? 100 * GB : 0) });
  assert.deepEqual(busy.replicas, { wanted: 2, workers: ["e2", "g1"], seconds: 80, dollars: 8.38 });
  assert.equal(estimate({ replicas: 40 }).replicas?.workers.length, 4);
});

test("measured loads tell a slow origin from a slow worker, and one stalled load does not count", () => {
  const cold = { e1: [20, 5], e2: [20, 5] } as const;
  const rates = measured(
    cold,
    cold,
    { e1: [900, 5], e2: [900, 5] },
    { e1: [0, 0], e2: [4, 0] },
    { g1: [20, 10], g2: [50, 0] },
  );
  const fromOrigin = estimate({ measured: rates });
  assert.deepEqual([fromOrigin.of("e2")?.seconds, fromOrigin.of("e2")?.basis], [200, "measured"]);
  assert.deepEqual([fromOrigin.of("g1")?.seconds, fromOrigin.of("g2")?.seconds], [200, 500]);
  assert.equal(estimate({ measured: rates, holders: ["e1"] }).of("e2")?.seconds, 40);
});

test("an origin rate limit slows the estimate, and an unknown price is left out", () => {
  const { of } = estimate({ store: "internet", rates: { originBudgetBytesPerSecond: 0.1 * GB } });
  assert.deepEqual([of("e1")?.seconds, of("e1")?.basis, of("e1")?.dollars], [1000, "configured", undefined]);
});

test("the HTTP API estimates a model without starting a load", async (t) => {
  const master = await TestMaster.start();
  master.memory.put("acme/tiny/model.safetensors", Buffer.alloc(1000));
  await master.mount();
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const get = (query: string) => fetch(`${master.http}/api/v1/estimate?${query}`);
  const { bytes, replicas } = (await (await get("path=/m/acme/tiny&replicas=1")).json()) as {
    bytes: number;
    replicas: { workers: string[] };
  };
  assert.deepEqual([bytes, replicas.workers], [1000, ["w1"]]);
  const { base } = (await (await get("path=/m/acme/tiny&base=/m/acme/absent")).json()) as { base?: { path: string } };
  assert.equal(base?.path, "/m/acme/absent");
  assert.equal((await get("path=/m/acme/absent")).status, 404);
  assert.equal((await get("path=/m/acme/tiny&replicas=0")).status, 400);
  assert.ok(worker.orders.every(({ kind }) => kind !== "load"));
});

test("a model that its worker is verifying is shown so, and is not ready now", async (t) => {
  const master = await TestMaster.start();
  master.memory.put("acme/tiny/model.safetensors", Buffer.alloc(1000));
  await master.mount();
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const [{ client }, { methods }, path] = [master, masterService, "/m/acme/tiny"];
  await worker.have((await client.call(methods.open, { path: `${path}/model.safetensors` })).file);
  const shownWith = async (verified: string): Promise<unknown[]> => {
    await client.call(methods.heartbeat, {
      workerId: worker.id,
      incarnation: worker.incarnation,
      usedBytes: 1000,
      capacityBytes: GB,
      originBytes: 0,
      originRate: 0,
      peerRate: 0,
      problems: [],
      exportProblems: [verifyingProblem(verified, "0 of 1 blocks")],
    });
    const { workers, regions } = await client.call(methods.estimate, { path });
    const { models } = await client.call(methods.models, { path });
    return [models[0]?.places[0]?.verifying, workers[0]?.verifying, workers[0]?.seconds, regions[0]?.ready];
  };
  assert.deepEqual(await shownWith(path), ["0 of 1 blocks", true, 0.1, 0]);
  assert.deepEqual(await shownWith("/m/acme/other"), [undefined, undefined, 0, 1]);
});
