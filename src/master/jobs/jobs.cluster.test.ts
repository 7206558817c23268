import assert from "node:assert/strict";
import { afterEach, describe, it, type TestContext } from "node:test";
import type { HeadpondError } from "../../base/errors.ts";
import type { JobId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { fullMajority, handingOver } from "../../journal/state/refusals.ts";
import { decodeCommand } from "../../namespace/command-codec.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, type FakeWorkerOptions, TestMaster, type Verdict } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const bytes = (n: number): Uint8Array => new Uint8Array(n);
const never = new Promise<Verdict>(() => {});

describe("load jobs", () => {
  let test: TestMaster;
  let workers: FakeWorker[] = [];
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    workers = [];
    await test.close();
  });

  const begin = async (jobRuns = {}, jobs = {}): Promise<void> => {
    test = await TestMaster.start({
      virtual: true,
      limits: { jobs: { tickMs: 20, markIntervalMs: 20, ...jobs }, jobRuns },
    });
    for (const name of ["a", "b", "c.safetensors"]) test.memory.put(`model/${name}`, bytes(100));
    await test.mount();
  };
  const attach = async (options: FakeWorkerOptions): Promise<FakeWorker> => {
    const worker = await FakeWorker.attach(test, options);
    workers.push(worker);
    return worker;
  };
  const load = async (to = "all"): Promise<JobId> =>
    (await test.client.call(methods.load, { path: "/m/model", to })).job.id;
  const job = (id: JobId): Promise<JobStatus> => test.client.call(methods.job, { id });
  const ended = (id: JobId): Promise<JobStatus> =>
    test.until(`job ${id} ends`, async () => {
      const status = await job(id);
      return status.state === "running" || status.state === "planning" ? undefined : status;
    });

  it("answers a repeated request without reading the other jobs", async (t) => {
    await begin();
    await attach({ id: "w1" });
    await ended(await load());
    const request = { path: "/m/model", to: "all", requestId: "repeated" };
    const first = await test.client.call(methods.load, request);
    await ended(first.job.id);
    const { mock } = t.mock.method(test.namespace.documents, "jobs");
    assert.deepEqual((await test.client.call(methods.load, request)).plan, first.plan);
    assert.equal(mock.calls.flatMap(({ result = [] }) => result).length, 1);
  });

  /** The journal accepts the request of a load, and refuses its next `count` records. */
  const refuseRecords = (t: TestContext, count: number, refusal: () => Error): void => {
    const propose = test.journal.propose.bind(test.journal);
    let refused = 0;
    t.mock.method(test.journal, "propose", (payload: Uint8Array) => {
      const command = decodeCommand(payload);
      const isRefused = command.kind === "put-job" && command.jobId !== undefined && refused++ < count;
      return isRefused ? Promise.reject(refusal()) : propose(payload);
    });
  };

  it("starts a load whose plan the journal refused during a handover that fails", async (t) => {
    await begin();
    await attach({ id: "w1" });
    refuseRecords(t, 2, handingOver);
    assert.equal((await ended(await load())).state, "succeeded");
  });

  it("never runs a load that was reported as failed because the masters' disks were full", async (t) => {
    await begin();
    const worker = await attach({ id: "w1" });
    refuseRecords(t, 3, fullMajority);
    await assert.rejects(load(), { code: "no-space" });
    const states = async () => (await test.client.call(methods.jobs, {})).jobs.map(({ state }) => state);
    assert.deepEqual(await states(), ["failed"]);
    await test.restart();
    await worker.reattach();
    assert.deepEqual(await states(), ["failed"]);
  });

  it("informs workers which regions load the same files, also when another load begins later", async () => {
    await begin();
    const waits = { onLoad: () => never };
    const east = await attach({ id: "w1", place: "aws/east/a/h1", ...waits });
    const west = await attach({ id: "w2", place: "aws/west/a/h2", ...waits });
    const domainsOf = (worker: FakeWorker): unknown =>
      worker.orders.flatMap((order) => (order.kind === "load" ? [order.domains] : [])).at(-1);
    await load("worker=w1");
    await test.until("it loads", () => east.orders.some(({ kind }) => kind === "load") || undefined);
    assert.equal(domainsOf(east), undefined);
    await load("worker=w2");
    const both = JSON.stringify(["aws/east", "aws/west"]);
    await test.until("both know", () =>
      [east, west].every((worker) => JSON.stringify(domainsOf(worker)) === both) ? true : undefined,
    );
  });

  it("tells a worker whether another of its region loads the same files", async () => {
    await begin();
    const said: unknown[] = [];
    for (const [id, region] of [
      ["w1", "east"],
      ["w2", "west"],
      ["w3", "east"],
    ] as const) {
      const { orders } = await attach({ id, place: `aws/${region}/a/${id}`, onLoad: () => never });
      await load(`worker=${id}`);
      said.push((await test.until("it loads", () => orders.find((order) => order.kind === "load"))).isShared);
    }
    assert.deepEqual(said, [undefined, undefined, true]);
  });

  it("keeps the problem code of a worker's report, and of a refused plan", async () => {
    await begin();
    const verdict = { ok: false, code: "corrupt", message: "in other words", problem: "file-replaced" } as const;
    await attach({ id: "w1", onLoad: () => verdict });
    assert.equal((await ended(await load())).failed[0]?.problem, "file-replaced");
    await attach({ id: "w2", capacityBytes: 10 });
    await assert.rejects(load(), { code: "no-space", details: { problem: "model-too-large" } });
    const { jobs } = await test.client.call(methods.jobs, {});
    assert.equal(jobs[0]?.problem, "model-too-large");
  });

  it("is partial, with each failed file's reason and worker, when one worker cannot fetch one file", async () => {
    await begin();
    await attach({ id: "w1" });
    const onLoad = (file: { path: string }): Verdict =>
      file.path === "/m/model/b" ? { ok: false, code: "corrupt", message: "digest does not match" } : { ok: true };
    await attach({ id: "w2", onLoad });
    const status = await ended(await load());
    assert.equal(status.state, "partial");
    assert.deepEqual(status.failed, [
      { path: "/m/model/b", worker: "w2", code: "corrupt", message: "digest does not match" },
    ]);
    assert.deepEqual(
      status.workers.map(({ worker, filesDone, ready }) => [worker, filesDone, ready]),
      [
        ["w1", 3, true],
        ["w2", 2, false],
      ],
    );
  });

  it("is remembered for a while however many end after it: a client may be about to query it", async () => {
    await begin({}, { endedKeptMax: 1, endedMax: 4 });
    await attach({ id: "w1" });
    const ids: JobId[] = [];
    for (let i = 0; i < 6; i++) {
      const id = await load();
      await ended(id);
      ids.push(id);
    }
    const { jobs } = await test.client.call(methods.jobs, {});
    assert.deepEqual(
      jobs.map(({ id }) => id),
      ids.slice(-4).reverse(),
    );
  });

  it("is not done until the block map confirms a worker's report", async () => {
    await begin();
    const liar = await attach({ id: "w1", onLoad: () => ({ ok: false, code: "internal", message: "no" }) });
    void liar;
    const status = await ended(await load());
    assert.equal(status.state, "failed");
    const honest = await attach({ id: "w2" });
    const id = await load("host=host");
    await ended(id);
    await honest.drop([...honest.held.keys()].slice(0, 1));
    const { models } = await test.client.call(methods.models, {});
    assert.equal(
      models[0]?.places.find(({ worker }) => worker === "w2")?.state,
      "FILLING",
      "READY is withdrawn at once",
    );
  });

  it("tries a retryable failure again, and succeeds when it passes", async () => {
    await begin();
    let failures = 2;
    const onLoad = (): Verdict =>
      failures-- > 0 ? { ok: false, code: "under-store", message: "reset" } : { ok: true, originBytes: 100 };
    await attach({ id: "w1", onLoad });
    const status = await ended(await load());
    assert.equal(status.state, "succeeded");
    assert.deepEqual([status.originBytes, status.originAmplification], [300, 1]);
  });

  it("waits for a worker that is lost and comes back, and resumes where it stopped", async () => {
    await begin();
    const worker = await attach({ id: "w1", onLoad: ({ path }) => (path.endsWith("b") ? never : { ok: true }) });
    const id = await load();
    await test.until("one file is there", async () => ((await job(id)).bytesDone >= 100 ? true : undefined));
    // Its stream breaks in the middle of an order that never returns; the same incarnation then reattaches.
    workers = [];
    const again = await FakeWorker.attach(test, { id: "w1" });
    workers.push(again);
    void worker.close();
    const status = await ended(id);
    assert.equal(status.state, "succeeded");
    assert.equal(status.workers[0]?.filesDone, 3);
  });

  it("fails the tasks of a worker that does not come back in time, and names it", async () => {
    await begin({ stallTimeoutMs: 100 });
    await attach({ id: "w1" });
    const lost = await attach({ id: "w2", onLoad: () => never });
    const id = await load();
    workers = workers.filter((worker) => worker !== lost);
    void lost.close();
    const status = await ended(id);
    assert.equal(status.state, "partial");
    assert.deepEqual(
      new Set(status.failed.map(({ worker, code }) => `${worker} ${code}`)),
      new Set(["w2 unavailable"]),
    );
    assert.equal(status.failed.length, 3);
    const back = await attach({ id: "w2" });
    assert.equal((await test.client.call(methods.retryJob, { id })).state, "running");
    assert.equal((await ended(id)).state, "succeeded");
    assert.equal(back.orders.filter(({ kind }) => kind === "load").length, 1);
  });

  it("a retry orders only the incomplete files", async () => {
    await begin();
    let isBroken = true;
    const onLoad = (file: { path: string }): Verdict =>
      isBroken && file.path.endsWith("a") ? { ok: false, code: "corrupt", message: "bad" } : { ok: true };
    const worker = await attach({ id: "w1", onLoad });
    const id = await load();
    assert.equal((await ended(id)).state, "partial");
    isBroken = false;
    worker.orders.length = 0;
    await test.client.call(methods.retryJob, { id });
    assert.equal((await ended(id)).state, "succeeded");
    const ordered = worker.orders.flatMap((order) =>
      order.kind === "load" ? order.files.map(({ path }) => path) : [],
    );
    assert.deepEqual(ordered, ["/m/model/a"]);
  });

  it("resumes after the master was restarted in the middle, and counts origin bytes once", async () => {
    await begin();
    const gate: { open: () => void } = { open: () => {} };
    const opened = new Promise<void>((resolve) => {
      gate.open = resolve;
    });
    const onLoad = async (file: { path: string }): Promise<Verdict> => {
      if (file.path.endsWith("safetensors")) await opened;
      return { ok: true, originBytes: 100 };
    };
    const worker = await attach({ id: "w1", onLoad });
    const id = await load();
    await test.until("two files are there and marked", async () =>
      (await job(id)).originBytes === 200 ? true : undefined,
    );
    await test.clock.sleep(100);
    gate.open();
    workers = [];
    const held = new Map(worker.held);
    await worker.close();
    await test.restart();
    const again = new FakeWorker(test, { id: "w1", onLoad });
    workers.push(again);
    for (const [version, holding] of held) again.held.set(version, holding);
    await again.attach();
    const status = await ended(id);
    assert.equal(status.state, "succeeded");
    assert.equal(status.workers[0]?.filesDone, 3);
    assert.deepEqual([status.originBytes, status.originAmplification], [300, 1]);
  });

  it("a file that changes while it is loaded has failed, with that reason", async () => {
    await begin();
    const onLoad = async (file: { path: string }): Promise<Verdict> => {
      if (file.path.endsWith("/c.safetensors")) {
        test.memory.put("model/a", bytes(50));
        for await (const _ of test.client.openStream(methods.sync, { path: "/m/model" }));
      }
      return { ok: true };
    };
    await attach({ id: "w1", onLoad });
    const status = await ended(await load());
    assert.equal(status.state, "partial");
    assert.deepEqual(
      status.failed.map(({ path, code }) => [path, code]),
      [["/m/model/a", "version-mismatch"]],
    );
  });

  it("a path that vanishes while it is loaded has failed on every worker, and a retry says that it is gone", async () => {
    await begin();
    const onLoad = async (file: { path: string }): Promise<Verdict> => {
      if (file.path.endsWith("/c.safetensors")) {
        for (const name of ["a", "b", "c.safetensors"]) await test.memory.remove(`model/${name}`);
        for await (const _ of test.client.openStream(methods.sync, { path: "/m", recursive: true }));
      }
      return { ok: true };
    };
    await attach({ id: "w1", onLoad });
    const id = await load();
    const status = await ended(id);
    assert.equal(status.state, "failed");
    assert.deepEqual([...new Set(status.failed.map(({ code }) => code))], ["version-mismatch"]);
    assert.equal(status.failed.length, 3);
    await assert.rejects(
      test.client.call(methods.retryJob, { id }),
      (error: HeadpondError) => error.code === "not-found",
    );
    assert.equal((await job(id)).state, "failed", "as it was");
  });

  it("is cancelled at once, and the workers are notified", async () => {
    await begin();
    const worker = await attach({ id: "w1", onLoad: () => never });
    const id = await load();
    const status = await test.client.call(methods.cancelJob, { id });
    assert.equal(status.state, "cancelled");
    await test.until("the order", () => worker.orders.some(({ kind }) => kind === "cancel-load") || undefined);
    workers = [];
    void worker.close();
  });

  for (const isLed of [true, false]) {
    const who = isLed ? "its leader" : "a new leader";
    it(`a worker that was away when its job was cancelled is notified by ${who} when it is back`, async () => {
      await begin();
      const worker = await attach({ id: "w1", onLoad: () => never });
      const id = await load();
      await test.until("it loads", () => worker.orders.some(({ kind }) => kind === "load") || undefined);
      await worker.detach();
      await test.client.call(methods.cancelJob, { id });
      if (!isLed) await test.restart();
      await worker.reattach();
      await test.until("it is told", () => worker.orders.some(({ kind }) => kind === "cancel-load") || undefined);
    });
  }

  it("is cancelled while it is still planned, and orders nothing then", async () => {
    await begin();
    const worker = await attach({ id: "w1" });
    const removeFault = test.store.inject({ operation: "list", fault: { kind: "hang" } });
    const asked = test.client.call(methods.load, { path: "/m/model", to: "all" });
    const refused = assert.rejects(asked, { code: "cancelled" });
    const { id } = await test.until("it is planned", async () => (await test.client.call(methods.jobs, {})).jobs[0]);
    assert.equal((await test.client.call(methods.retryJob, { id })).state, "planning", "a retry changes nothing");
    assert.equal((await test.client.call(methods.cancelJob, { id })).state, "cancelled");
    await refused;
    removeFault();
    assert.deepEqual([worker.held.size, (await job(id)).state], [0, "cancelled"]);
    assert.equal((await test.client.call(methods.retryJob, { id })).state, "running");
    assert.equal((await ended(id)).state, "succeeded");
  });

  it("pins files that were never listed, those that only a retry finds, and nothing that does not fit", async () => {
    await begin();
    await attach({ id: "w1", capacityBytes: 1000 });
    const isPinned = async (path: string): Promise<boolean> =>
      (await test.client.call(methods.stat, { path })).status.pinned;
    const loadPinned = async (path: string): Promise<JobId> =>
      (await test.client.call(methods.load, { path, to: "all", pin: true })).job.id;
    await ended(await loadPinned("/m/model"));
    assert.equal(await isPinned("/m/model/a"), true);
    await assert.rejects(loadPinned("/m/later"), { code: "not-found" });
    test.memory.put("later/a", bytes(100));
    const [failed] = (await test.client.call(methods.jobs, {})).jobs;
    const { id } = await test.client.call(methods.retryJob, { id: failed?.id ?? assert.fail() });
    assert.equal((await ended(id)).state, "succeeded");
    assert.equal(await isPinned("/m/later/a"), true);
    test.memory.put("large/a", bytes(2000));
    await assert.rejects(loadPinned("/m/large"), { code: "no-space" });
    assert.equal(await isPinned("/m/large/a"), false);
  });

  it("forwards pin changes made while it ran, before it releases its space", async () => {
    await begin();
    const gate = Promise.withResolvers<Verdict>();
    const worker = await attach({ id: "w1", onLoad: () => gate.promise });
    const id = await load();
    // No worker caches any of it yet.
    await test.client.call(methods.pin, { path: "/m/model", pinned: true });
    gate.resolve({ ok: true });
    await ended(id);
    await test.until("the job is over there", () => worker.orders.at(-1)?.kind === "cancel-load" || undefined);
    assert.equal(worker.pinned.size, 3);
  });

  it("the same request twice is one job, also across a restart", async () => {
    await begin();
    await attach({ id: "w1" });
    const { sessionId } = await test.client.call(methods.openSession, { client: "test" });
    const request = { path: "/m/model", to: "all", origin: { sessionId, sequence: 1, acknowledged: 0 } };
    const first = await test.client.call(methods.load, request);
    assert.equal((await test.client.call(methods.load, request)).job.id, first.job.id);
    await ended(first.job.id);
    await workers.pop()?.close();
    await test.restart();
    const third = await test.client.call(methods.load, request);
    assert.deepEqual([third.job.id, third.job.state, third.plan.bytes], [first.job.id, "succeeded", 300]);
    assert.equal((await test.client.call(methods.jobs, {})).jobs.length, 1);
  });

  it("an impossible load is refused with all reasons, and listed as a failed job", async () => {
    await begin();
    await assert.rejects(load(), { code: "unavailable" });
    await attach({ id: "w1", capacityBytes: 10 });
    const plan = await test.client.call(methods.planLoad, { path: "/m/model", to: "2" });
    assert.equal(plan.problems.length, 2);
    await assert.rejects(load(), (error: HeadpondError) => {
      assert.equal(error.code, "no-space");
      assert.match(error.message, /w1 has a cache of 10 B.*300 B/);
      return true;
    });
    await assert.rejects(load("zone=nowhere"), { code: "unavailable" });
    await assert.rejects(load("everything"), { code: "invalid" });
    await assert.rejects(test.client.call(methods.load, { path: "/m/absent", to: "all" }), { code: "not-found" });
    const { jobs } = await test.client.call(methods.jobs, {});
    assert.ok(jobs.length > 0 && jobs.every(({ state }) => state === "failed"));
  });

  it("of two concurrent loads that do not fit together the second is refused, and fits when the first has ended", async () => {
    await begin();
    for (const name of ["one", "two"]) test.memory.put(`${name}/weights`, bytes(600));
    const gate = Promise.withResolvers<void>();
    await attach({
      id: "w1",
      capacityBytes: 1000,
      onLoad: async () => {
        await gate.promise;
        return { ok: true };
      },
    });
    const asked = await Promise.allSettled(
      ["one", "two"].map((name) => test.client.call(methods.load, { path: `/m/${name}`, to: "all" })),
    );
    const refused = asked.filter((result) => result.status === "rejected").map(({ reason }) => reason as HeadpondError);
    assert.deepEqual(
      refused.map(({ code }) => code),
      ["no-space"],
    );
    assert.match(refused[0]?.message ?? "", /600 B are reserved by running jobs/);
    const other = asked[0]?.status === "rejected" ? "/m/one" : "/m/two";
    const plan = await test.client.call(methods.planLoad, { path: other, to: "all" });
    assert.match(plan.problems.join(), /reserved by running jobs/);
    gate.resolve();
    for (const result of asked) if (result.status === "fulfilled") await ended(result.value.job.id);
    const { job: later } = await test.client.call(methods.load, { path: other, to: "all" });
    assert.equal((await ended(later.id)).state, "succeeded");
  });

  it("free drops unpinned files, and reports those that it skipped", async () => {
    await begin();
    const worker = await attach({ id: "w1" });
    await ended(await load());
    await test.client.call(methods.pin, { path: "/m/model/a", pinned: true });
    const reply = await test.client.call(methods.free, { path: "/m/model" });
    assert.deepEqual(reply, {
      files: 2,
      bytes: 200,
      skippedPinned: 1,
      skippedLoading: 0,
      skippedInUse: 0,
      skippedLeased: 0,
    });
    await test.until("one file is left", () => worker.held.size === 1 || undefined);
    assert.ok(worker.orders.some((order) => order.kind === "pin" && order.pinned));
    const { status } = await test.client.call(methods.stat, { path: "/m/model/b" });
    assert.equal(status.cachedBytes, 0);
    for (const name of ["a", "b", "c.safetensors"])
      assert.deepEqual(test.memory.peek(`model/${name}`), bytes(100), `the store still has ${name}`);
  });

  it("free reports that it skips files on the workers that a running job loads them onto", async () => {
    await begin();
    await attach({ id: "w1", onLoad: ({ path }) => (path.endsWith("safetensors") ? never : { ok: true }) });
    const other = await attach({ id: "w2" });
    const { file } = await test.client.call(methods.open, { path: "/m/model/a" });
    await other.have(file);
    const id = await load("worker=w1");
    await test.until("two files are there", async () => (await job(id)).workers[0]?.filesDone === 2 || undefined);
    const free = () => test.client.call(methods.free, { path: "/m/model" });
    assert.deepEqual(await free(), {
      files: 1,
      bytes: 100,
      skippedPinned: 0,
      skippedLoading: 2,
      skippedInUse: 0,
      skippedLeased: 0,
    });
    await test.until("the other copy is gone", () => other.held.size === 0 || undefined);
    await test.client.call(methods.cancelJob, { id });
    assert.deepEqual(await free(), {
      files: 2,
      bytes: 200,
      skippedPinned: 0,
      skippedLoading: 0,
      skippedInUse: 0,
      skippedLeased: 0,
    });
  });

  it("a plan counts cached bytes, and bounds the time by the bytes that must move", async () => {
    await begin();
    const worker = await attach({ id: "w1", place: "aws/r1/a/h1" });
    await attach({ id: "w2", place: "gcp/r2/a/h1" });
    const { file } = await test.client.call(methods.open, { path: "/m/model/a" });
    await worker.have(file);
    const all = await test.client.call(methods.planLoad, { path: "/m/model", to: "all" });
    assert.deepEqual([all.bytes, all.cachedBytes, all.originBytes], [300, 100, 500], "each region reads what it lacks");
    assert.ok(all.boundSeconds > 0);
    const one = await test.client.call(methods.planLoad, { path: "/m/model", to: "cloud=aws" });
    assert.deepEqual([one.workers, one.originBytes], [["w1"], 200]);
    const nearest = await test.client.call(methods.planLoad, { path: "/m/model", to: "1" });
    assert.deepEqual(nearest.workers, ["w1"], "the one that has most already");
  });
});
