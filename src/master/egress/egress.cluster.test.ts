import assert from "node:assert/strict";
import { test } from "node:test";
import type { EgressCount, EgressStatement } from "../../base/egress/egress.ts";
import type { Path } from "../../base/path.ts";
import { hourMs } from "../../base/units.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;

function count(fields: Partial<EgressCount> = {}): EgressCount {
  return {
    hourMs: Math.floor(Date.now() / hourMs) * hourMs,
    mount: "/m",
    store: "s3://weights",
    directory: "/m/acme/tiny",
    from: "aws/us-east-1",
    to: "gcp/us-central1",
    way: "store",
    bytes: 10 ** 9,
    microDollars: 90_000,
    copyBytes: 4 * 10 ** 9,
    copyMicroDollars: 360_000,
    ...fields,
  };
}

async function withMaster(run: (test: TestMaster) => Promise<void>): Promise<void> {
  const master = await TestMaster.start();
  try {
    await master.mount();
    await run(master);
  } finally {
    await master.close();
  }
}

function reportEgress(
  master: TestMaster,
  { id, incarnation }: FakeWorker,
  meter: string,
  sequence: number,
  counts = [count()],
) {
  const report = { meter, sequence, counts };
  return master.client.call(methods.reportEgress, { workerId: id, incarnation, meter, report });
}

function ask(master: TestMaster, fields: object = {}): Promise<EgressStatement> {
  return master.client.call(methods.egress, fields);
}

test("reports of many workers are journaled together, each once, and outlive the master", () =>
  withMaster(async (master) => {
    const workers = await Promise.all(["a", "b", "c"].map((id) => FakeWorker.attach(master, { id })));
    const before = master.namespace.applied.index;
    // One response was lost, so the report is sent again.
    await Promise.all([...workers, ...workers].map((worker) => reportEgress(master, worker, `meter-${worker.id}`, 1)));
    const entries = master.namespace.applied.index - before;
    assert.ok(entries <= 3, `${entries} entries for three workers`);
    assert.equal((await ask(master)).total.bytes, 3 * 10 ** 9);
    await master.restart();
    for (const worker of workers) await worker.reattach();
    await Promise.all(workers.map((worker) => reportEgress(master, worker, `meter-${worker.id}`, 1)));
    await reportEgress(master, workers[0] as FakeWorker, "meter-a", 2);
    assert.equal((await ask(master)).total.bytes, 4 * 10 ** 9);
    await Promise.all(workers.map((worker) => worker.close()));
  }));

test("more bytes than fit into a whole number are still summed up", () =>
  withMaster(async (master) => {
    const worker = await FakeWorker.attach(master, { id: "a" });
    const most = [count({ copyBytes: Number.MAX_SAFE_INTEGER, copyMicroDollars: 0 })];
    for (const sequence of [1, 2]) await reportEgress(master, worker, "m", sequence, most);
    assert.equal((await ask(master)).total.copyBytes, 2 * Number.MAX_SAFE_INTEGER);
    await worker.close();
  }));

test("traffic during an upload is in the row of the finished version", () =>
  withMaster(async (master) => {
    const worker = await FakeWorker.attach(master, { id: "a" });
    let sequence = 0;
    const storeAndReport = async (name: string): Promise<void> => {
      master.memory.put(`acme/tiny/${name}`, new Uint8Array(10));
      for await (const _step of master.client.openStream(methods.sync, { path: "/m", recursive: true }));
      await reportEgress(master, worker, "m", ++sequence);
    };
    for (const name of ["publish.incomplete", "a.safetensors", "b.safetensors"]) await storeAndReport(name);
    await master.memory.remove("acme/tiny/publish.incomplete");
    await storeAndReport("c.safetensors");
    const { rows } = await ask(master);
    assert.deepEqual(
      rows.map(({ bytes, version }) => [bytes, version?.length]),
      [[4 * 10 ** 9, 40]],
    );
    await worker.close();
  }));

test("the ledger is grouped as requested, with the cost of copying from the store for comparison", () =>
  withMaster(async (master) => {
    master.memory.put("acme/tiny/model.safetensors", new Uint8Array(10));
    for await (const _step of master.client.openStream(methods.sync, { path: "/m", recursive: true }));
    const worker = await FakeWorker.attach(master, { id: "a" });
    const region = { way: "region", from: "aws/eu-west-1", bytes: 2 * 10 ** 9, microDollars: 40_000 } as const;
    await reportEgress(master, worker, "m", 1, [
      count({ directory: "/m/acme/tiny/tokenizer" }),
      count({ ...region, copyBytes: 0, copyMicroDollars: 0 }),
      count({
        way: "upload",
        directory: "/m/out",
        bytes: 5,
        microDollars: 1_000_000,
        copyBytes: 0,
        copyMicroDollars: 0,
      }),
    ]);
    const { rows, total } = await ask(master);
    assert.deepEqual(
      rows.map(({ model }) => model),
      ["/m/out", "/m/acme/tiny"],
    );
    assert.match(rows[1]?.version ?? "", /^[0-9a-f]{40}$/);
    assert.deepEqual(total, {
      bytes: 3 * 10 ** 9 + 5,
      dollars: 1.13,
      copyBytes: 4 * 10 ** 9,
      copyDollars: 0.36,
      savedDollars: 0.23,
    });
    const places = await ask(master, { by: ["place"], path: "/m/acme" });
    assert.deepEqual(
      places.rows.map(({ from, bytes }) => [from, bytes]),
      [
        ["aws/us-east-1", 10 ** 9],
        ["aws/eu-west-1", 2 * 10 ** 9],
      ],
    );
    assert.equal((await ask(master, { path: "/elsewhere" })).rows.length, 0);
    await worker.close();
  }));

test("a month without traffic is empty, and days without any are shown among others", () =>
  withMaster(async (master) => {
    const worker = await FakeWorker.attach(master, { id: "a" });
    await reportEgress(master, worker, "m", 1, [count({ hourMs: Date.UTC(2024, 1, 29, 23) }), count()]);
    const february = { sinceMs: Date.UTC(2024, 1, 1), untilMs: Date.UTC(2024, 2, 1) };
    assert.equal((await ask(master, february)).total.bytes, 10 ** 9);
    assert.equal((await ask(master, { sinceMs: february.untilMs, untilMs: Date.UTC(2024, 3, 1) })).rows.length, 0);
    const days = await ask(master, { by: ["day"], sinceMs: Date.now() - 3 * 24 * hourMs });
    assert.deepEqual(
      days.rows.map(({ bytes }) => bytes),
      [0, 0, 0, 10 ** 9],
    );
    const months = await ask(master, { by: ["month"], sinceMs: february.sinceMs, untilMs: Date.UTC(2024, 4, 1) });
    assert.deepEqual(
      months.rows.map(({ period, bytes }) => [period, bytes]),
      [
        ["2024-02", 10 ** 9],
        ["2024-03", 0],
        ["2024-04", 0],
      ],
    );
    await assert.rejects(ask(master, { sinceMs: 5, untilMs: 5 }), {
      code: "invalid",
      message: /ends before it begins/,
    });
    await worker.close();
  }));

const hard = {
  name: "eu",
  path: "/m" as Path,
  from: "aws/*",
  to: "*",
  per: "month",
  unit: "dollars",
  limit: 1_000_000,
  hard: true,
  readers: "refuse",
} as const;

test("a hard budget is reserved before it is spent, and reports its waiters when it is exhausted", () =>
  withMaster(async (master) => {
    const worker = await FakeWorker.attach(master, { id: "a", onLoad: () => new Promise(() => {}) });
    const { id: workerId, incarnation } = worker;
    const demand = (meter: string, least: number, wanted = least) =>
      master.client.call(methods.reportEgress, {
        ...{ workerId, incarnation, meter },
        demands: [{ budget: "eu", least, wanted }],
      });
    await master.client.call(methods.setEgressBudget, hard);
    const mounts = await eventually("the worker hears of the budget", () =>
      worker.orders.find((order) => order.kind === "mounts" && order.budgets !== undefined),
    );
    assert.equal(mounts.kind === "mounts" && mounts.budgets?.[0]?.name, "eu");
    assert.equal((await demand("m1", 100_000, 900_000)).allowances?.[0]?.amount, 500_000, "half of what is left");
    // It reports 0.9 dollars: more than it had.
    await reportEgress(master, worker, "m1", 1, [count({ microDollars: 900_000 })]);
    master.memory.put("a.safetensors", new Uint8Array(10));
    const { job } = await master.client.call(methods.load, { path: "/m/a.safetensors", to: "all" });
    const refused = (await demand("m2", 200_000)).allowances?.[0];
    assert.match(
      refused?.refusal ?? "",
      /budget eu: \$0\.90 of \$1\.00 are spent in \d{4}-\d\d, the next read may take \$[0-9.]+; it resets at/,
    );
    assert.match((await master.client.call(methods.job, { id: job.id })).reason ?? "", /^budget eu: /);
    const notice = master.master.notices.newest.at(-1);
    assert.deepEqual(notice?.kind === "budget" && [notice.state, notice.reason], ["over", refused?.refusal]);
    assert.match(await (await fetch(`${master.http}/metrics`)).text(), /egress_budget_state\{budget="eu"\} 2/);
    await eventually("the state is journaled", () =>
      master.namespace.documents.setting("budget-history/eu")?.includes("over"),
    );
    await master.restart();
    await worker.reattach();
    const [status] = (await master.client.call(methods.egressBudgets, {})).budgets;
    assert.deepEqual(
      [status?.spent, status?.aside, status?.state, status?.reason],
      [900_000, 0, "over", refused?.refusal],
    );
    await demand("m2", 200_000);
    assert.deepEqual(master.master.notices.newest, [], "the new leader does not notify again");
    const raised = await master.client.call(methods.setEgressBudget, { ...hard, limit: 3_000_000 });
    assert.deepEqual([raised.state, (await master.client.call(methods.job, { id: job.id })).reason], ["ok", undefined]);
    assert.equal((await demand("m2", 200_000)).allowances?.[0]?.refusal, undefined);
    // An allowance that it returns is available to others.
    await demand("m2", 0, 0);
    assert.equal((await master.client.call(methods.egressBudgets, {})).budgets[0]?.aside, 0);
    await master.client.call(methods.setEgressBudget, { ...hard, limit: 1000 });
    assert.equal(master.master.notices.newest.length, 1, "a limit below the spending is notified without traffic");
    await worker.close();
  }));

test("soft and hard budgets warn once at 80 % and once at 100 %", () =>
  withMaster(async (master) => {
    const worker = await FakeWorker.attach(master, { id: "a" });
    await master.client.call(methods.setEgressBudget, hard);
    await master.client.call(methods.setEgressBudget, { ...hard, name: "soft", hard: false });
    const steps = [
      [799_999, []],
      [1, ["eu near", "soft near"]],
      [199_999, []],
      [1, ["eu over", "soft over"]],
      [1, []],
    ] as const;
    const { notices } = master.master;
    for (const [i, [microDollars, expected]] of steps.entries()) {
      const before = notices.newest.length;
      await reportEgress(master, worker, "m", i + 1, [count({ microDollars })]);
      const added = notices.newest.slice(before);
      const warnings = added.flatMap((each) => (each.kind === "budget" ? `${each.budget} ${each.state}` : []));
      assert.deepEqual(warnings, expected, `report ${i + 1}`);
    }
    await worker.close();
  }));

test("an invalid budget is refused with a remedy", () =>
  withMaster(async (master) => {
    master.memory.put("acme/tiny/model.safetensors", new Uint8Array(10));
    for await (const _step of master.client.openStream(methods.sync, { path: "/m", recursive: true }));
    const cases = [
      [{ limit: 0 }, "invalid", /the limit must be more than 0/],
      [{ path: "/nowhere" }, "not-found", /nothing is at \/nowhere/],
      [{ path: "/m/acme/tiny/part" }, "invalid", /is a part of the model \/m\/acme\/tiny/],
      [{ from: "a b" }, "invalid", /is not a location pattern/],
    ] as const;
    for (const [fields, code, message] of cases) {
      const budget = { ...hard, ...fields } as typeof hard;
      await assert.rejects(master.client.call(methods.setEgressBudget, budget), { code, message });
    }
    await assert.rejects(master.client.call(methods.removeEgressBudget, { name: "no" }), { code: "not-found" });
    // What is still to come may have one.
    await master.client.call(methods.setEgressBudget, { ...hard, path: "/m/later" as Path });
  }));
