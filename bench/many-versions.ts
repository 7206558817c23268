/**
 * The master's CPU time for everyday commands beside 100,000 versions of one model and a million other files, over the
 * same beside 1,000 versions. The masters know every file, and a policy follows each model.
 * Then it counts the requests that an idle policy sends to a bucket with as many versions. `--only idle` does just that.
 */

import { execFile } from "node:child_process";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { connect } from "../src/client/connect.ts";
import { safetensors } from "../src/testing/fixtures/weight-files.ts";
import { headpondBin } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, runOutstanding } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { usageOf } from "./lib/process-usage.ts";
import { startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { namesPerPage, startVersionBucket } from "./lib/version-bucket.ts";

type Cluster = Awaited<ReturnType<typeof start>>;
type Contents = { readonly versions: number; readonly files: number };

const setUpTimeoutMs = 1_800_000;

export const manyVersions: Benchmark = {
  name: "many-versions",
  description: "the master's CPU time for a start, a publish and a listing beside 100,000 versions, vs. beside 1,000",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const commands: Readonly<Record<string, (cluster: Cluster, turn: number) => Promise<unknown>>> = {
  start_other: async ({ store, headpond }, turn) => {
    await writeModel(join(store, `team/cold-${turn}`), turn);
    await headpond("load", `team/cold-${turn}`, "--path", "--to", "worker=w1");
  },
  publish_other: ({ publish }, turn) => publish("team/chat", turn),
  versions_other: ({ headpond }) => headpond("models", "versions", "team/chat"),
  publish_same: ({ publish }, turn) => publish("acme/rl", turn),
};

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const turns = bySize(size, { full: 7, quick: 3, smoke: 1 });
  const few = { versions: bySize(size, { full: 1000, quick: 1000, smoke: 20 }), files: 0 };
  const versions = bySize(size, { full: 100_000, quick: 10_000, smoke: 40 });
  await using closing = new AsyncDisposableStack();
  const clusters = new Map<string, Cluster>();
  const sizes = new Map([
    ["few versions", few],
    ["headpond", { versions, files: 10 * versions }],
  ]);
  for (const [system, wanted] of sizes) {
    const contents = only === "idle" ? { versions: 1, files: 0 } : wanted;
    note(`creating ${contents.versions} versions and ${contents.files} other files`);
    clusters.set(system, await start(join(directory, String(wanted.versions)), contents, closing));
  }
  for (const [name, command] of only === "idle" ? [] : Object.entries(commands)) {
    const results = new Map(Array.from(clusters.keys(), (system) => [system, [] as number[]]));
    // The first turn warms up.
    for (let turn = 0; turn <= turns; turn++) {
      for (const [system, cluster] of inTurn(clusters, turn)) {
        const [usage] = await usageOf([cluster.master.process], async () => void (await command(cluster, turn)));
        if (turn > 0 && usage !== undefined) results.get(system)?.push(usage.liveThreadSeconds * 1000);
      }
    }
    const common = { metric: `${name}_master_cpu_ms`, unit: "ms", conditions: "a file:// store; between two syncs" };
    emitTurns(emit, common, results, [...clusters.keys()].slice(0, 1));
  }
  for (const [system, cluster] of clusters) {
    const count = sizes.get(system)?.versions ?? 0;
    const conditions = `an S3 bucket with ${Math.ceil(count / namesPerPage)} pages of names`;
    const rounds = new Map([[system, await idleRounds(cluster, count, Math.min(turns, 3))]]);
    emitTurns(emit, { metric: "idle_round_requests", unit: "requests", conditions }, rounds, []);
  }
}

/** The store requests of each of `count` rounds, after the newest version has been rolled out. */
async function idleRounds({ client }: Cluster, versions: number, count: number): Promise<number[]> {
  await using bucket = await startVersionBucket(versions);
  const signal = AbortSignal.timeout(setUpTimeoutMs);
  // A listing must take much less than the interval, or the rounds cannot be told apart.
  const sync = `${Math.max(1, Math.round(versions / 10_000))}s`;
  const options = { endpoint: bucket.endpoint, accessKeyId: "a", secretAccessKey: "b", sync };
  await client.mount("/idle", "s3://bucket", { options });
  await client.policies.set("idle", { match: ["/idle/rl"], to: "all", alias: "prod" });
  while ((await client.aliases.list({ path: "/idle" })).length === 0) await sleep(200, undefined, { signal });
  const first = bucket.rounds.length;
  while (bucket.rounds.length <= first + count) await sleep(200, undefined, { signal });
  await client.policies.remove("idle");
  return bucket.rounds.slice(first, first + count);
}

async function start(directory: string, { versions, files }: Contents, closing: AsyncDisposableStack) {
  const store = join(directory, "store");
  await runOutstanding(versions, 16, (i) => writeModel(join(store, `acme/rl/v${i + 1}`), 255));
  const master = await startMaster(directory);
  closing.defer(() => master.process.stop().then(() => {}));
  const worker = await startWorker(directory, master.address, {}, "w1", process.env, { files: "ready" });
  closing.defer(() => worker.process.stop().then(() => {}));
  const client = closing.use(connect({ masters: [master.address], timeoutMs: setUpTimeoutMs }));
  const headpond = (...words: string[]) =>
    promisify(execFile)(process.execPath, [headpondBin, ...words, "--masters", master.address]);
  const publish = async (model: string, fill: number): Promise<void> => {
    await writeModel(join(directory, "saved"), fill);
    await headpond("publish", join(directory, "saved"), model, "--wait");
  };
  await client.mount("/models", `file://${store}`, { options: { sync: "1h" } });
  await runOutstanding(
    files,
    512,
    async (i) => void (await client.create(`/data/d${i % 1000}/f${i}`, { recursive: true })),
  );
  await headpond("fs", "sync", "-R", "/models");
  await client.policies.set("both", { match: ["/models/acme/rl", "/models/team/chat"], to: "all", alias: "prod" });
  await publish("acme/rl", 254);
  return { master, client, store, headpond, publish };
}

async function writeModel(directory: string, fill: number): Promise<void> {
  await mkdir(directory, { recursive: true });
  await writeFile(join(directory, "config.json"), "{}");
  await writeFile(join(directory, "model.safetensors"), safetensors([100], fill));
}
