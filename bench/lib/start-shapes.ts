/**
 * The row `shapes` of the `start` benchmark: one cold node among other workers, against the only worker of a cluster.
 * The bucket gives each connection 10 MB/s, so that waits decide and not the shared cores. A metric is named
 * `SHAPE_files_SITUATION` or `SHAPE_streamed_SITUATION`.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { appendTo } from "../../src/base/maps.ts";
import { MiB } from "../../src/base/units.ts";
import { connect } from "../../src/client/connect.ts";
import { polling } from "../../src/testing/until.ts";
import { type BenchmarkContext, bySize } from "./benchmark.ts";
import { emitTurns, inTurn } from "./in-turns.ts";
import { withDirectory } from "./processes.ts";
import { writeRandomTensors } from "./random-file.ts";
import { addWorker, type Bucket, headpond, startBucket, startNode, timeScript } from "./start-rig.ts";

type Model = { readonly bucket: Bucket; readonly names: readonly string[]; readonly fileBytes: number };
type Cluster = Awaited<ReturnType<typeof startCluster>>;

/** Files, and the MiB of each. */
const models = { adapter: [1, 16], one_file: [1, 512], four_shards: [4, 128], many_shards: [32, 16] } as const;
/** `replaced`: a further worker has just been killed, and another has joined. `reused`: at its address. `joined`: the new one starts the model. */
const situations = ["idle", "replaced", "reused", "joined"] as const;
const reference = "only worker";
const bytesPerSecond = 10e6;
const until = polling({ timeoutMs: 60_000, intervalMs: 250 });
const prefix = ["env", "HEADPOND_GATEWAYS_S3_ANONYMOUS=read"];

export async function shapes({ size, runs, emit, note }: BenchmarkContext, only?: keyof typeof models): Promise<void> {
  for (const [shape, [count, mib]] of Object.entries(models).filter(([shape]) => shape === (only ?? shape))) {
    await withDirectory(async (directory) => {
      const names = Array.from({ length: count }, (_, i) => `model-${digits(i + 1)}-of-${digits(count)}.safetensors`);
      const source = join(directory, "model");
      await mkdir(source);
      await writeFile(join(source, "config.json"), "{}");
      for (const name of names) await writeRandomTensors(source, name, mib, MiB);
      await using bucket = await startBucket(source, ["none"], undefined, [], { bytesPerSecond });
      const model = { bucket, names, fileBytes: mib * MiB };
      await using only = await startCluster(join(directory, "only"), model, 0);
      await using among = await startCluster(join(directory, "among"), model, 3);
      for (const how of ["files", "streamed"] as const) {
        const seconds = new Map<string, number[]>();
        const turns: [string, Cluster][] = [
          [reference, only],
          ...situations.map((each): [string, Cluster] => [each, among]),
        ];
        for (const cluster of [only, among]) await cluster.start(how, "idle");
        for (let round = 0; round < (runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 })); round++) {
          for (const [situation, cluster] of inTurn(turns, round))
            appendTo(seconds, situation, await cluster.start(how, situation));
        }
        note(`${shape}, ${how}: ${JSON.stringify(Object.fromEntries(seconds))}`);
        const conditions = `${count} files of ${mib} MiB, ${bytesPerSecond / 1e6} MB/s per connection`;
        for (const situation of situations) {
          const pair = new Map([
            ["headpond", seconds.get(situation) ?? []],
            [reference, seconds.get(reference) ?? []],
          ]);
          emitTurns(emit, { metric: `${shape}_${how}_${situation}`, unit: "s", conditions }, pair, [reference]);
        }
      }
    });
  }
}

async function startCluster(directory: string, { bucket, names, fileBytes }: Model, idleWorkers: number) {
  await using stack = new AsyncDisposableStack();
  const node = stack.use(await startNode(directory, { bucket, digest: "none" }, { prefix, idleWorkers }));
  const client = stack.use(connect({ masters: node.masters }));
  let joined = 0;
  const add = (ports?: readonly number[]) => addWorker(directory, node.masters, `new-${++joined}`, { ports, prefix });
  let last = idleWorkers === 0 ? undefined : await add();
  stack.defer(async () => last?.[Symbol.asyncDispose]());

  const sentBytes = async (): Promise<number> => Number(await (await fetch(`${bucket.endpoint}/sent`)).text());
  const areCachesEmpty = async (): Promise<boolean> =>
    (await client.cluster()).workers.every(({ state, usedBytes }) => state !== "live" || usedBytes === 0);

  /** Returns its seconds, and leaves the caches empty. */
  const start = async (how: "files" | "streamed", situation: string): Promise<number> => {
    if (last !== undefined && situation !== "idle") {
      await last[Symbol.asyncDispose]();
      last = await add(situation === "reused" ? last.ports : undefined);
    }
    const { id, s3 } = (situation === "joined" && last) || { id: "worker-1", s3: "$S3_ENDPOINT_URL" };
    const paths = names.map((name) => `/models/acme/model/${name}`).join(" ");
    const script = {
      files: `cd "$(${headpond} load acme/model --path --lease 0 --to worker=${id})"; cat ${names.join(" ")} > /dev/null`,
      streamed: `python3 '${join(import.meta.dirname, "discard-ranges.py")}' "${s3}" ${fileBytes} ${paths}`,
    }[how];
    const sentBefore = await sentBytes();
    const seconds = await timeScript(script, node.environment);
    if ((await sentBytes()) - sentBefore < names.length * fileBytes) throw new Error(`${how}: the start was not cold`);
    // A short start ends before its worker's next heartbeat.
    await until("the master knows of the copy", async () => !(await areCachesEmpty()));
    await until("the caches are empty", () => client.free("/models").then(areCachesEmpty));
    return seconds;
  };
  const started = stack.move();
  return { start, [Symbol.asyncDispose]: () => started.disposeAsync() };
}

function digits(number: number): string {
  return String(number).padStart(5, "0");
}
