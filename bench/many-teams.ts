/**
 * Benchmark of one customer among many. A home with a site grows from size to size, and at each one the benchmark times
 * what a customer waits for, and measures the idle leader. At the largest size it also times a publish while customers
 * are being added, and one just after an election.
 *
 * To profile it, `--inspect` opens Node's inspector in each process, and `--keep` leaves the cluster running until
 * SIGINT or SIGTERM, also after a failure. `HEADPOND_PROGRAM=$PWD/bin/headpond` runs the sources instead of the bundle.
 */

import { once } from "node:events";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../src/base/assert.ts";
import { messageOf } from "../src/base/errors.ts";
import {
  type Benchmark,
  type BenchmarkContext,
  bySize,
  median,
  round,
  runOutstanding,
  summary,
} from "./lib/benchmark.ts";
import { type Customer, Customers } from "./lib/customers.ts";
import { type MemoryBuckets, startMemoryBuckets } from "./lib/memory-buckets.ts";
import { anonymousBytes, cpuSeconds, withDirectory } from "./lib/processes.ts";
import { SecureCluster } from "./lib/secure-cluster.ts";

type Plan = {
  readonly sizes: readonly number[];
  readonly runs: number;
  readonly warmUps: number;
  readonly idleMs: number;
  /** Each timed step follows a random pause of up to this length, so that it meets periodic work at any phase. */
  readonly pauseMsMax: number;
};

type Rig = Plan &
  Pick<BenchmarkContext, "emit" | "note"> & {
    readonly home: SecureCluster;
    readonly site: SecureCluster;
    readonly buckets: MemoryBuckets;
    readonly customers: Customers;
  };

type Times = Record<keyof typeof timed, number[]>;

const timed = {
  warm_start_ms: "connect, resolve `prod`, lease and read",
  cold_start_ms: "the same for an adapter that only the bucket has",
  publish_home_ms: "from the start of a publish until a start of `prod` at home has read it",
  publish_site_ms: "the same at the site",
  rollback_ms: "from the request until a start of `prod` at home has read the earlier version",
  add_customer_ms: "token, grant, quota, policy and publish, until a start of `prod` at home has read it",
};
const addedAtOnce = 4;
/** Except for those beside which a publish is timed. */
const addedPerBatch = 50;
const addedBesidePublishes = 1000;
const progressMs = 10_000;
const idleAttemptsMax = 3;

export const manyTeams: Benchmark = {
  name: "many-teams",
  description: "starts, publishes, rollbacks and the idle leader with 5,000 customers, vs. with 10",
  repeatsItself: true,
  options: {
    customers: { type: "string", usage: "--customers 10,1000,5000" },
    "idle-seconds": { type: "string", usage: "--idle-seconds 300" },
    inspect: { type: "boolean", usage: "--inspect" },
    keep: { type: "boolean", usage: "--keep" },
  },
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { emit, note, options = {} } = context;
  const plan = planOf(context);
  const stopped = Promise.race(["SIGINT", "SIGTERM"].map((signal) => once(process, signal)));
  await using started = new AsyncDisposableStack();
  const buckets = started.use(await startMemoryBuckets());
  const start = (name: string, more: { masters: number; workers: number; invitation?: string }) =>
    SecureCluster.start(
      { name, directory: join(directory, name), inspect: options["inspect"] === true, ...more },
      started,
    );
  const home = await start("home", { masters: 3, workers: 2 });
  const address = present(home.addresses("worker")[0], "home has a worker");
  await home.admin.mkdir("/models");
  const { invitation } = await home.admin.sites.invite("site", ["/models"], { address });
  const site = await start("site", { masters: 1, workers: 1, invitation });
  const describe = (): void => {
    for (const line of [...home.describe(), ...site.describe()]) note(line);
  };
  describe();
  const customers = new Customers({ home, site, buckets, directory });
  const measured = measure({ ...plan, emit, note, home, site, buckets, customers });
  if (options["keep"] === true) {
    const ended = measured.catch((error: unknown) => {
      note(`failed: ${messageOf(error)}`);
    });
    if ((await Promise.race([ended, stopped])) === undefined) {
      describe();
      note(`the cluster keeps running; to stop it and remove its files: kill ${process.pid}`);
      await stopped;
    }
  }
  await Promise.race([measured, stopped.then(() => Promise.reject(new Error("was interrupted")))]);
}

function planOf({ size, runs: givenRuns, options = {} }: BenchmarkContext): Plan {
  const runs = givenRuns ?? bySize(size, { full: 9, quick: 5, smoke: 1 });
  const given = options["customers"] ?? bySize(size, { full: "10,1000,5000", quick: "10,200", smoke: "2,8" });
  const sizes = String(given).split(",").map(Number);
  // Timing a new customer adds one for each run.
  if (!sizes.every((count, i) => Number.isInteger(count) && count > (i === 0 ? 1 : (sizes[i - 1] as number) + runs)))
    throw new Error(`--customers needs numbers from 2 that rise by more than the ${runs} runs, not "${given}"`);
  const idleSeconds = Number(options["idle-seconds"] ?? bySize(size, { full: 300, quick: 60, smoke: 1 }));
  if (!(idleSeconds > 0)) throw new Error(`--idle-seconds needs a positive number, not "${options["idle-seconds"]}"`);
  const [warmUps, pauseMsMax] = size === "smoke" ? [0, 0] : [3, 1000];
  return { sizes, runs, warmUps, idleMs: 1000 * idleSeconds, pauseMsMax };
}

async function measure(rig: Rig): Promise<void> {
  const { sizes, customers } = rig;
  await customers.prepare();
  let smallest: Times | undefined;
  for (const size of sizes) {
    const isLargest = size === sizes.at(-1);
    await growTo(rig, isLargest ? Math.max(1, size - addedBesidePublishes) : size);
    const lacking = size - customers.all.length;
    const whileAdding = isLargest ? await publishWhileGrowing(rig, size) : [];
    await measureIdle(rig, size);
    const times = await timeSteps(rig, size);
    smallest ??= times;
    for (const [metric, conditions] of Object.entries(timed) as [keyof Times, string][])
      emitTimes(rig, size, { metric, conditions }, times[metric], times === smallest ? undefined : smallest[metric]);
    if (!isLargest) continue;
    const ordinary = times.publish_home_ms;
    const emitPublishes = (metric: string, conditions: string, values: readonly number[]): void => {
      // The page takes a row's reference from the same metric.
      rig.emit({ system: "ordinary", metric, ...summary(ordinary), unit: "ms", conditions: systemOf(size) });
      emitTimes(rig, size, { metric, conditions, against: "ordinary" }, values, ordinary);
    };
    emitPublishes("publish_while_adding_ms", `${lacking} are being added, ${addedAtOnce} at once`, whileAdding);
    emitPublishes("publish_after_election_ms", "from the new leader's first answer", await publishAfterElections(rig));
  }
}

/** Returns when all are served. `onAdded` gets the share of the new customers whose requests have been made. */
async function growTo(rig: Rig, size: number, onAdded?: (share: number) => void): Promise<void> {
  const { customers, note } = rig;
  const before = customers.all.length;
  if (size <= before) return;
  const beganMs = performance.now();
  let served = before;
  const report = (): void => {
    const seconds = Math.round((performance.now() - beganMs) / 1000);
    note(`growing to ${size}: ${customers.all.length} added, ${served} seen served, after ${seconds} s`);
  };
  using _progress = setInterval(report, progressMs).unref();
  const batch = onAdded === undefined ? addedPerBatch : 1;
  await runOutstanding(Math.ceil((size - before) / batch), addedAtOnce, async (i) => {
    await customers.addMany(Math.min(batch, size - before - i * batch));
    onAdded?.((customers.all.length - before) / (size - before));
  });
  await runOutstanding(size - before, addedAtOnce, async (i) => {
    await customers.untilServed(customers.all[before + i] as Customer);
    served++;
  });
  report();
}

/** Spreads the publishes over the time of adding. There are fewer of them if that ends first. */
async function publishWhileGrowing(rig: Rig, size: number): Promise<number[]> {
  const earlier = [...rig.customers.all];
  const times: number[] = [];
  let added = 0;
  const publishes = async (): Promise<void> => {
    for (let run = 0; run < rig.runs; run++) {
      while (added < (run + 1) / (rig.runs + 2) && size - earlier.length > addedAtOnce)
        await sleep(20, undefined, { ref: false });
      if (added === 1 && run > 0) return;
      times.push(await timePublish(rig, spread(earlier, run, rig.runs)));
    }
  };
  await Promise.all([growTo(rig, size, (share) => (added = share)), publishes()]);
  for (const run of times.keys()) await rig.customers.untilServed(spread(earlier, run, rig.runs));
  return times;
}

/** Each round has another customer. New customers come last, so that the other steps have the stated size. */
async function timeSteps(rig: Rig, size: number): Promise<Times> {
  const { customers, home, site, runs, warmUps, note } = rig;
  const times = Object.fromEntries(Object.keys(timed).map((metric) => [metric, [] as number[]])) as Times;
  const afterPause = async <T>(step: () => Promise<T>): Promise<T> => {
    await sleep(Math.random() * rig.pauseMsMax);
    return step();
  };
  for (let run = 0; run < warmUps + runs; run++) {
    const customer = spread(customers.all, run, warmUps + runs);
    const earlier = customer.prod;
    // With few customers one would have started before, and with many it would not.
    await customers.startWarm(customer);
    const warm_start_ms = await afterPause(() => msOf(() => customers.startWarm(customer)));
    const cold_start_ms = await afterPause(() => msOf(() => customers.startCold(customer)));
    const [publish_home_ms, publish_site_ms] = await afterPause(() => {
      const published = customers.publish(customer);
      const until = (cluster: SecureCluster) =>
        msOf(() => published.then(() => customers.startWhenMoved(cluster, customer)));
      return Promise.all([until(home), until(site)]);
    });
    const rollback_ms = await afterPause(() =>
      msOf(() => customers.rollBack(customer, earlier).then(() => customers.startWhenMoved(home, customer))),
    );
    await customers.untilServed(customer);
    const found = Object.entries({ warm_start_ms, cold_start_ms, publish_home_ms, publish_site_ms, rollback_ms });
    const label = run < warmUps ? "warm-up" : `run ${run - warmUps + 1} of ${runs}`;
    note(`${systemOf(size)}, ${label}: ${found.map(([metric, ms]) => `${metric} ${Math.round(ms)}`).join(", ")}`);
    if (run >= warmUps) for (const [metric, ms] of found) times[metric as keyof Times].push(ms);
  }
  note(`${systemOf(size)}: adding ${runs} more, one at a time`);
  for (let run = 0; run < runs; run++) {
    const add = async () => customers.startWhenMoved(home, await customers.add());
    times.add_customer_ms.push(await afterPause(() => msOf(add)));
    await customers.untilServed(customers.all.at(-1) as Customer);
  }
  return times;
}

async function publishAfterElections(rig: Rig): Promise<number[]> {
  const { customers, home, runs, note } = rig;
  const times: number[] = [];
  for (let run = 0; run < runs; run++) {
    const customer = spread(customers.all, run, runs);
    const killed = await home.leader();
    await killed.process.stop("SIGKILL");
    const { id } = await home.leader();
    const ms = await timePublish(rig, customer);
    times.push(ms);
    note(`election ${run + 1} of ${runs}, from ${killed.id} to ${id}: a publish took ${Math.round(ms)} ms`);
    await customers.untilServed(customer);
    await home.restartMasters();
    await sleep(2 * rig.pauseMsMax);
  }
  return times;
}

function timePublish({ customers, home }: Rig, customer: Customer): Promise<number> {
  return msOf(() => customers.publish(customer).then(() => customers.startWhenMoved(home, customer)));
}

/** A figure is the mean of the whole time, because a median would hide periodic work. Its range is that of the parts. */
async function measureIdle(rig: Rig, size: number, attempt = 1): Promise<void> {
  const { home, buckets, idleMs, runs, emit, note } = rig;
  await sleep(5 * rig.pauseMsMax);
  const { id, term, process: leader } = await home.leader();
  note(`${systemOf(size)}: idle for ${idleMs / 1000} s; the leader is ${id}, pid ${leader.pid}, in term ${term}`);
  const sample = () => ({
    seconds: performance.now() / 1000,
    cpu: cpuSeconds(leader),
    requests: [...buckets.requests.values()].reduce((sum, count) => sum + count, 0),
  });
  const requestsBefore = new Map(buckets.requests);
  const [cores, memory, requests]: [number[], number[], number[]] = [[], [], []];
  const first = sample();
  let last = first;
  const rate = (field: "cpu" | "requests", from: typeof first) =>
    (last[field] - from[field]) / (last.seconds - from.seconds);
  for (let part = 0; part < runs; part++) {
    const before = last;
    await sleep(idleMs / runs);
    last = sample();
    cores.push(rate("cpu", before));
    requests.push(rate("requests", before));
    memory.push(anonymousBytes(leader));
  }
  if ((await home.leader()).term !== term) {
    if (attempt === idleAttemptsMax)
      throw new Error(`the idle cluster held an election in each of ${attempt} attempts`);
    note("the idle cluster has held an election");
    return measureIdle(rig, size, attempt + 1);
  }
  const kinds = Array.from(
    buckets.requests,
    ([kind, count]) => [kind, count - (requestsBefore.get(kind) ?? 0)] as const,
  )
    .filter(([, count]) => count > 0)
    .map(([kind, count]) => `${count} ${kind}`);
  const system = systemOf(size);
  const conditions = `${idleMs / 1000} s without clients`;
  const cpu = { ...summary(cores), value: round(rate("cpu", first)) };
  emit({ system, metric: "idle_leader_cores", ...cpu, unit: "cores", conditions });
  emit({
    system,
    metric: "idle_leader_memory",
    ...summary(memory),
    unit: "B",
    conditions: "anonymous resident memory",
  });
  const load = { ...summary(requests), value: round(rate("requests", first)) };
  emit({ system, metric: "idle_store_requests", ...load, unit: "1/s", conditions: [conditions, ...kinds].join(", ") });
}

function emitTimes(
  { emit, sizes }: Rig,
  size: number,
  { against = systemOf(sizes[0]), ...named }: { metric: string; conditions: string; against?: string },
  values: readonly number[],
  reference: readonly number[] | undefined,
): void {
  const compared = reference && { ratio: round(median(values) / median(reference)), against };
  const { metric, conditions } = named;
  emit({ system: systemOf(size), metric, ...summary(values), unit: "ms", ...compared, conditions });
}

function systemOf(size: number | undefined): string {
  return `${size} customers`;
}

/** The customer of one of `count` runs, which range from the oldest customers to the newest. */
function spread(customers: readonly Customer[], run: number, count: number): Customer {
  return customers[Math.floor(((run + 0.5) / count) * customers.length)] as Customer;
}

async function msOf(step: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await step();
  return performance.now() - beganMs;
}
