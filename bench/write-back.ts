/**
 * Benchmark of write-back to an S3 server behind a 10 MB/s link: the time to save a checkpoint to a `workers://` mount
 * with an archive, against a plain one and against the bucket itself. Each turn saves twice. The first save finds the
 * link idle, and the second runs beside the upload of the first, whose server shares this machine's cores and disk.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../src/base/random.ts";
import { MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { withCluster } from "../src/testing/processes/cluster.ts";
import type { ServerProcess } from "../src/testing/processes/role-process.ts";
import { findS3Server, startS3Server } from "../src/testing/processes/s3-server.ts";
import type { SlowStore } from "../src/testing/processes/slow-store.ts";
import { type Benchmark, type BenchmarkContext, bySize, round } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { usageOf } from "./lib/process-usage.ts";
import { startSlowStoreThread } from "./lib/slow-store-thread.ts";

const bytesPerSecond = 10e6;
const ranks = 4;
const plain = "workers://";
const archived = "workers:// with archive";

/** `cpuSeconds`: of the master and the workers, for everything that they did meanwhile. */
type Save = { readonly directory: string; readonly seconds: number; readonly cpuSeconds: number };

type Turn = { readonly first: Save; readonly second: Save };

export const writeBack: Benchmark = {
  name: "write-back",
  description: "Saving a checkpoint with an archive in a 10 MB/s store, vs. plain workers:// and the store itself",
  async run(context) {
    const found = await findS3Server();
    if ("missing" in found) throw new Error(found.missing);
    const server = await startS3Server(found);
    try {
      server.makeBucket("slow");
      await using store = await startSlowStoreThread({ endpoint: server.endpoint, bytesPerSecond });
      await withCluster(2, async ({ masterAddress, master, workers }) => {
        await using client = connect({ masters: masterAddress, timeoutMs: 300_000 });
        const { region, accessKeyId, secretAccessKey } = server;
        const options = { endpoint: store.endpoint, region, accessKeyId, secretAccessKey };
        await client.mount("/bucket", "s3://slow", { options });
        await client.mount("/plain", "workers://");
        await client.mount("/archived", "workers://", { options: { archive: "/bucket/archive" } });
        await measure(
          context,
          client,
          store,
          [master, ...workers].map((role) => role.process),
        );
      });
    } finally {
      await server.close();
    }
  },
};

async function measure(
  { size, emit, note }: BenchmarkContext,
  client: HeadpondClient,
  store: SlowStore,
  roles: readonly ServerProcess[],
): Promise<void> {
  const shardBytes = bySize(size, { full: 16 * MiB, quick: 8 * MiB, smoke: MiB / 4 });
  const turns = bySize(size, { full: 16, quick: 6, smoke: 1 });
  const shard = new Random(1).bytes(shardBytes);
  let saves = 0;
  const save = async (mount: string): Promise<Save> => {
    const directory = `${mount}/step-${++saves}`;
    let seconds = 0;
    const usage = await usageOf(roles, async () => {
      const beganMs = performance.now();
      await Promise.all(Array.from({ length: ranks }, (_, rank) => client.write(`${directory}/shard-${rank}`, shard)));
      await client.write(`${directory}/_SUCCESS`, new Uint8Array());
      seconds = (performance.now() - beganMs) / 1000;
    });
    return { directory, seconds, cpuSeconds: usage.reduce((sum, each) => sum + each.liveThreadSeconds, 0) };
  };
  const archivedTurn = async (): Promise<Turn> => {
    const first = await save("/archived");
    const startedBytes = store.uploadedBytes + (ranks * shardBytes) / 10;
    const persisted = client.persist(first.directory);
    while (store.uploadedBytes < startedBytes) await Promise.race([sleep(10), persisted.then(() => sleep(10))]);
    const second = await save("/archived");
    await client.remove(second.directory, { recursive: true });
    await persisted;
    await client.remove(first.directory, { recursive: true });
    return { first, second };
  };
  const plainTurn = async (): Promise<Turn> => {
    const first = await save("/plain");
    // As long as a tenth of the upload takes.
    await sleep((ranks * shardBytes * 100) / bytesPerSecond);
    const second = await save("/plain");
    for (const { directory } of [first, second]) await client.remove(directory, { recursive: true });
    return { first, second };
  };
  const results = new Map<string, Turn[]>([
    [plain, []],
    [archived, []],
  ]);
  for (let turn = size === "smoke" ? 1 : 0; turn <= turns; turn++) {
    note(turn === 0 ? "warming up" : `turn ${turn} of ${turns}`);
    for (const system of inTurn(results.keys(), turn)) {
      const measured = await (system === plain ? plainTurn() : archivedTurn());
      if (turn > 0) results.get(system)?.push(measured);
    }
  }
  const conditions = `${ranks} shards of ${shardBytes / MiB} MiB at once and a marker; 2 replicas; store at 10 MB/s`;
  const common = { metric: "save_seconds", unit: "s", conditions };
  const figures: Readonly<Record<string, (turn: Turn) => number>> = {
    save_seconds: ({ first }) => first.seconds,
    save_beside_upload_seconds: ({ second }) => second.seconds,
    save_beside_upload_cpu_seconds: ({ second }) => second.cpuSeconds,
  };
  for (const [metric, figure] of Object.entries(figures)) {
    const values = new Map(Array.from(results, ([system, all]) => [system, all.map(figure)]));
    emitTurns(emit, { ...common, metric }, values, [plain]);
  }
  const { seconds: direct } = await save("/bucket");
  emit({ system: "s3:// directly", ...common, value: round(direct), runs: 1 });
}
