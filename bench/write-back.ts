/**
 * Benchmark of write-back: the time to save a checkpoint to a `workers://` mount with an archive, while earlier saves
 * are being uploaded to an S3 server behind a 10 MB/s link. It is compared with a plain `workers://` mount beside an
 * idle link, and with writing to the same bucket directly.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../src/base/random.ts";
import { MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { withCluster } from "../src/testing/processes/cluster.ts";
import { findS3Server, startS3Server } from "../src/testing/processes/s3-server.ts";
import { type SlowStore, startSlowStore } from "../src/testing/processes/slow-store.ts";
import { type Benchmark, type BenchmarkContext, bySize, round } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";

const bytesPerSecond = 10e6;
const ranks = 4;
const [plain, archived] = ["workers://", "workers:// with archive"];

export const writeBack: Benchmark = {
  name: "write-back",
  description: "Saving a checkpoint with an archive in a 10 MB/s store, vs. plain workers:// and the store itself",
  async run(context) {
    const found = await findS3Server();
    if ("missing" in found) throw new Error(found.missing);
    const server = await startS3Server(found);
    try {
      server.makeBucket("slow");
      await using store = await startSlowStore({ endpoint: server.endpoint, bytesPerSecond });
      await withCluster(2, async ({ masterAddress }) => {
        await using client = connect({ masters: masterAddress, timeoutMs: 300_000 });
        const { region, accessKeyId, secretAccessKey } = server;
        const options = { endpoint: store.endpoint, region, accessKeyId, secretAccessKey };
        await client.mount("/bucket", "s3://slow", { options });
        await client.mount("/plain", "workers://");
        await client.mount("/archived", "workers://", { options: { archive: "/bucket/archive" } });
        await measure(context, client, store);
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
): Promise<void> {
  const shardBytes = bySize(size, { full: 16 * MiB, quick: 8 * MiB, smoke: MiB / 4 });
  const turns = bySize(size, { full: 16, quick: 6, smoke: 1 });
  const shard = new Random(1).bytes(shardBytes);
  let saves = 0;
  /** Returns the directory and the seconds. */
  const save = async (mount: string): Promise<readonly [string, number]> => {
    const [directory, beganMs] = [`${mount}/step-${++saves}`, performance.now()];
    await Promise.all(Array.from({ length: ranks }, (_, rank) => client.write(`${directory}/shard-${rank}`, shard)));
    await client.write(`${directory}/_SUCCESS`, new Uint8Array());
    return [directory, (performance.now() - beganMs) / 1000];
  };
  const saveBesideUpload = async (): Promise<number> => {
    const [earlier] = await save("/archived");
    const { uploadedBytes } = store;
    const persisted = client.persist(earlier);
    // The link is busy, and the first parts have been read.
    const startedBytes = uploadedBytes + (ranks * shardBytes) / 10;
    while (store.uploadedBytes < startedBytes) await Promise.race([sleep(10), persisted]);
    const [directory, seconds] = await save("/archived");
    await client.remove(directory, { recursive: true });
    await persisted;
    await client.remove(earlier, { recursive: true });
    return seconds;
  };
  const savePlain = async (): Promise<number> => {
    // The same steps, so that both measured saves follow another one.
    const [earlier] = await save("/plain");
    await sleep((ranks * shardBytes * 100) / bytesPerSecond);
    const [directory, seconds] = await save("/plain");
    for (const each of [directory, earlier]) await client.remove(each, { recursive: true });
    return seconds;
  };
  const seconds = new Map<string, number[]>([
    [plain, []],
    [archived, []],
  ]);
  for (let turn = size === "smoke" ? 1 : 0; turn <= turns; turn++) {
    note(turn === 0 ? "warming up" : `turn ${turn} of ${turns}`);
    for (const system of inTurn(seconds.keys(), turn)) {
      const measured = await (system === plain ? savePlain() : saveBesideUpload());
      if (turn > 0) seconds.get(system)?.push(measured);
    }
  }
  const conditions = `${ranks} shards of ${shardBytes / MiB} MiB at once and a marker; 2 replicas; store at 10 MB/s`;
  const common = { metric: "save_seconds", unit: "s", conditions };
  emitTurns(emit, common, seconds, [plain]);
  const [, direct] = await save("/bucket");
  emit({ system: "s3:// directly", ...common, value: round(direct), runs: 1 });
}
