/**
 * Benchmark of fleet recovery after `kill -9` of the leader, and of all three masters: the time until a new leader
 * knows every worker and every worker has the full list, and the cost to that leader.
 *
 * Conditions: simulated workers with 500 files each, many per process, use the real master connections and share this
 * machine with the masters. With thousands of workers, they are the bottleneck.
 */

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type { MasterNode } from "../src/testing/processes/master-group.ts";
import { ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, round, runOutstanding } from "./lib/benchmark.ts";
import type { FleetReport } from "./lib/fleet-workers.ts";
import { HeadpondMasters } from "./lib/headpond-masters.ts";
import { sentFrom } from "./lib/process-bytes.ts";
import { cpuSeconds, withDirectory } from "./lib/processes.ts";

const workersPerProcess = 1000;
const filesInAll = 5000;
const filesEach = 500;
/**
 * Waits until the fleet is journaled and the machine is idle before killing all masters. New workers are recorded after
 * 5 s.
 */
const restMs = 10_000;
const timeoutMs = 900_000;
const smokeTimeoutMs = 120_000;
const pollMs = 50;

export const fleetMasters: Benchmark = {
  name: "fleet-masters",
  description: "time for thousands of simulated workers to reconnect after the leader or all masters die",
  run: async (context) => {
    for (const count of bySize(context.size, { full: [1000, 2000, 4000], quick: [1000], smoke: [20] })) {
      if (context.only !== undefined && !context.only.endsWith(`_${count}`)) continue;
      await withDirectory((directory) => run(context, directory, count));
    }
  },
};

type Cost = { readonly seconds: number; readonly cpuSeconds: number; readonly sentBytes: number | undefined };

async function run({ size, emit, note }: BenchmarkContext, directory: string, count: number): Promise<void> {
  const masters = await HeadpondMasters.start({ directory });
  const { group } = masters;
  let fleet: Fleet | undefined;
  const report = (name: string, { seconds, cpuSeconds: cpu, sentBytes }: Cost): void => {
    const result = { system: "headpond-raft", runs: 1, conditions: `${count} workers with 500 files each` };
    emit({ ...result, metric: `${name}_s_${count}`, value: round(seconds), unit: "s" });
    emit({ ...result, metric: `${name}_leader_cpu_s_${count}`, value: round(cpu), unit: "s" });
    if (sentBytes === undefined) return;
    emit({ ...result, metric: `${name}_leader_sent_mb_${count}`, value: round(sentBytes / 1e6), unit: "MB" });
  };
  try {
    const files = join(directory, "files.json");
    await writeFile(files, JSON.stringify(await makeFiles(masters, size === "smoke" ? filesEach : filesInAll)));
    note(`${count} workers: starting`);
    fleet = new Fleet(count, group.addresses, files, size === "smoke" ? smokeTimeoutMs : timeoutMs);
    const { seconds } = await fleet.there(group.nodes, performance.now());
    note(`${count} workers: started in ${seconds.toFixed(0)} s`);
    if (size !== "smoke") await sleep(restMs);

    const old = await group.leader();
    const others = group.nodes.filter((node) => node !== old);
    const before = spentByEach(others);
    const killedMs = performance.now();
    await old.kill();
    report("all_back", await fleet.there(others, killedMs, before));
    if (size === "smoke") return;

    await group.start(old);
    await sleep(restMs);
    const allKilledMs = performance.now();
    await Promise.all(group.nodes.map((node) => node.kill()));
    await Promise.all(group.nodes.map((node) => group.start(node)));
    report("all_back_after_outage", await fleet.there(group.nodes, allKilledMs));
  } finally {
    await fleet?.close();
    await masters.close();
  }
}

/** Creates the files that the workers report as cached. */
async function makeFiles({ client }: HeadpondMasters, count: number): Promise<string[]> {
  const ids: string[] = [];
  await runOutstanding(count, 256, async (i) => {
    const { inodeId, contentVersion } = await client.create(`/d${i % 100}/held-${i}`);
    ids[i] = `${inodeId}-${contentVersion}`;
  });
  return ids;
}

type Spent = { readonly cpuSeconds: number; readonly sentBytes: number | undefined };

function spentByEach(masters: readonly MasterNode[]): ReadonlyMap<MasterNode, Spent> {
  return new Map(masters.map((node) => [node, spentBy(node)]));
}

function spentBy({ role, rpc }: MasterNode): Spent {
  if (role === undefined) throw new Error("a master that runs has a process");
  return { cpuSeconds: cpuSeconds(role.process), sentBytes: sentFrom(rpc) };
}

/** The simulated workers, in processes of their own. */
export class Fleet {
  readonly #count: number;
  readonly #timeoutMs: number;
  readonly #processes: { readonly running: ServerProcess; report: FleetReport }[] = [];

  constructor(count: number, masters: readonly string[], files: string, timeoutMs: number) {
    this.#count = count;
    this.#timeoutMs = timeoutMs;
    const script = fileURLToPath(new URL("lib/fleet-workers.ts", import.meta.url));
    for (let first = 0; first < count; first += workersPerProcess) {
      const own = Math.min(workersPerProcess, count - first);
      const words = [script, String(first), String(own), String(count), masters.join(), files];
      const running = new ServerProcess(`workers from ${first}`, process.execPath, words);
      const entry = { running, report: { there: {} } as FleetReport };
      createInterface({ input: running.stdout }).on("line", (line) => (entry.report = JSON.parse(line) as FleetReport));
      this.#processes.push(entry);
    }
  }

  /**
   * Resolves when one of `masters` leads and counts all workers, and each worker has its full list. `before`: the
   * masters' CPU time at the start, absent if they have just been started.
   */
  async there(
    masters: readonly MasterNode[],
    sinceMs: number,
    before: ReadonlyMap<MasterNode, Spent> = new Map(),
  ): Promise<Cost> {
    let leader = masters.find((master) => this.#at(master) === this.#count);
    while (leader === undefined || (await countedBy(leader)) < this.#count) {
      for (const { running } of this.#processes)
        if (running.hasExited) throw new Error(`workers ended: ${running.log}`);
      if (performance.now() - sinceMs > this.#timeoutMs) {
        const there = masters.map((master) => `${this.#at(master)} at ${master.id}`).join(", ");
        throw new Error(`of ${this.#count} workers there are only ${there} after ${this.#timeoutMs} ms`);
      }
      await sleep(pollMs);
      leader = masters.find((master) => this.#at(master) === this.#count);
    }
    const seconds = (performance.now() - sinceMs) / 1000;
    const spent = spentBy(leader);
    const first = before.get(leader) ?? { cpuSeconds: 0, sentBytes: 0 };
    const { sentBytes } = spent;
    return {
      seconds,
      cpuSeconds: spent.cpuSeconds - first.cpuSeconds,
      sentBytes: sentBytes === undefined ? undefined : sentBytes - (first.sentBytes ?? 0),
    };
  }

  async close(): Promise<void> {
    await Promise.all(this.#processes.map(({ running }) => running.stop("SIGKILL")));
  }

  #at({ rpc }: MasterNode): number {
    return this.#processes.reduce((sum, { report }) => sum + (report.there[rpc] ?? 0), 0);
  }
}

/** Number of workers that this master considers live. */
async function countedBy({ http }: MasterNode): Promise<number> {
  const response = await fetch(`http://${http}/metrics`);
  const match = /^headpond_master_workers\{[^}]*state="live"[^}]*\} ([0-9]+)$/m.exec(await response.text());
  return Number(match?.[1] ?? 0);
}
