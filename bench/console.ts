/**
 * Benchmark of the console and the metrics of a leader with 1,000 simulated workers and 10,000 models. Each view is
 * timed at its first request. The limits are 1 s for a view and 100 ms for a scrape.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { connect } from "../src/client/connect.ts";
import { Fleet } from "./fleet-masters.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, median, runOutstanding } from "./lib/benchmark.ts";
import { HeadpondMasters } from "./lib/headpond-masters.ts";
import { withDirectory } from "./lib/processes.ts";

const cachedModels = 500;
const fleetTimeoutMs = 600_000;

export const webConsole: Benchmark = {
  name: "console",
  description: "first view of the console and a metrics scrape, with 1,000 workers and 10,000 models, vs. their limits",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const [workers, models] = bySize(size, {
    full: [1000, 10_000],
    quick: [1000, 10_000],
    smoke: [5, cachedModels],
  } as const);
  const store = join(directory, "store");
  const pathOf = (i: number): string => `team-${i % 100}/model-${i}`;
  await runOutstanding(models, 16, async (i) => {
    await mkdir(join(store, pathOf(i)), { recursive: true });
    await writeFile(join(store, pathOf(i), "model.safetensors"), String(i));
  });
  const masters = await HeadpondMasters.start({ directory });
  const { group } = masters;
  const client = connect({ masters: group.addresses, timeoutMs: fleetTimeoutMs });
  let fleet: Fleet | undefined;
  try {
    await client.mount("/models", `file://${store}`, { options: { sync: "never" } });
    for await (const _ of client.sync("/models", { recursive: true }));
    const ids: string[] = [];
    for (let i = 0; i < cachedModels; i++)
      ids.push((await client.open(`/models/${pathOf(i)}/model.safetensors`)).descriptor.id);
    await writeFile(join(directory, "files.json"), JSON.stringify(ids));
    note(`${workers} workers: starting`);
    fleet = new Fleet(workers, group.addresses, join(directory, "files.json"), fleetTimeoutMs);
    await fleet.there(group.nodes, performance.now());
    const { http } = await group.leader();
    const timed = async (path: string): Promise<number> => {
      const beganMs = performance.now();
      const response = await fetch(`http://${http}/${path}`);
      await response.text();
      if (!response.ok) throw new Error(`/${path} answered ${response.status}`);
      return performance.now() - beganMs;
    };
    const about = {
      system: "headpond",
      unit: "ms",
      conditions: `${workers} simulated workers on this machine, ${models} models`,
    };
    for (const view of ["", "models", "workers", "mounts", `search?q=${pathOf(1)}`]) {
      emitBeside(
        emit,
        { ...about, metric: `${view.split("?")[0] || "overview"}_first_ms`, value: await timed(view), runs: 1 },
        new Map([["limit", 1000]]),
      );
    }
    const scrapes: number[] = [];
    while (scrapes.length < 5) scrapes.push(await timed("metrics"));
    emitBeside(
      emit,
      { ...about, metric: "scrape_ms", value: median(scrapes), runs: scrapes.length },
      new Map([["limit", 100]]),
    );
  } finally {
    await fleet?.close();
    await client.close();
    await masters.close();
  }
}
