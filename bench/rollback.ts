/** Benchmark of a rollback at home to a version that three sites still cache. Every master and worker is a process. */

import { chat, serves, startHomeAndSites } from "../src/testing/processes/home-and-sites.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, median, summary } from "./lib/benchmark.ts";
import { withDirectory } from "./lib/processes.ts";

export const rollback: Benchmark = {
  name: "rollback",
  description: "time from a rollback at home until all sites serve the earlier version, vs. home itself",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit }: BenchmarkContext, directory: string): Promise<void> {
  const [siteCount, rounds] = bySize(size, { full: [3, 9], quick: [3, 3], smoke: [1, 1] }) as [number, number];
  await using started = new AsyncDisposableStack();
  const { home, sites, publish } = await startHomeAndSites(directory, started, {
    home: {},
    sites: Array(siteCount).fill({}),
  });
  await home.policies.set("chat", { match: [chat], to: "all", keep: 2, alias: "prod", waitForSitesMs: 60_000 });
  const rollOut = async (number: number): Promise<void> => {
    await publish(number);
    await Promise.all([home, ...sites].map((client) => serves(client, number)));
  };
  await rollOut(1);
  const [atHome, atSites]: [number[], number[]] = [[], []];
  for (let round = 0; round < rounds; round++) {
    await rollOut(round + 2);
    const beganMs = performance.now();
    await home.aliases.set(`${chat}@prod`, `${chat}/v1`, { rollback: true, check: true });
    atHome.push(performance.now() - beganMs);
    await Promise.all(sites.map((site) => serves(site, 1)));
    atSites.push(performance.now() - beganMs);
  }
  const shared = {
    system: "headpond",
    unit: "ms",
    runs: rounds,
    conditions: `${siteCount} sites on loopback, one worker each`,
  };
  const peers = new Map([["home", median(atHome)]]);
  emitBeside(emit, { ...shared, metric: "rollback_median", ...summary(atSites) }, peers);
  emitBeside(emit, { ...shared, metric: "rollback_slowest", value: Math.max(...atSites) }, new Map());
}
