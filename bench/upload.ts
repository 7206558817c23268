/**
 * Benchmark of `headpond publish` to a bucket that limits each connection: its time against `s5cmd cp`, the main
 * thread's share of the worker's CPU time, and the bytes that the bucket receives if the command and a worker are killed.
 */

import { rm } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../src/base/units.ts";
import { type TestCluster, withCluster } from "../src/testing/processes/cluster.ts";
import { headpondBin, ServerProcess } from "../src/testing/processes/role-process.ts";
import { findS3Clients, runS3Client } from "../src/testing/processes/s3-clients.ts";
import { polling } from "../src/testing/until.ts";
import { type Benchmark, type BenchmarkContext, bySize, round } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { writeRandomTensors } from "./lib/random-file.ts";
import { nativeS5cmd } from "./lib/start-rig.ts";
import { threadSeconds } from "./lib/thread-seconds.ts";
import { latencyMs, startUploadBucket, type UploadBucket } from "./lib/upload-bucket.ts";

type Rig = BenchmarkContext & { readonly cluster: TestCluster; readonly bucket: UploadBucket };
type Model = AsyncDisposable & { readonly directory: string; readonly description: string };

const until = polling({ timeoutMs: 120_000, intervalMs: 5 });
const shardCount = 32;

export const upload: Benchmark = {
  name: "upload",
  repeatsItself: true,
  description: "Publishing to a bucket with a limit per connection, vs. s5cmd; main-thread share; bytes after kill -9",
  async run(context) {
    const wants = (metric: string): boolean => context.only?.split(",").includes(metric) ?? true;
    await using bucket = await startUploadBucket(Infinity);
    await withCluster(2, async (cluster) => {
      const rig = { ...context, cluster, bucket };
      await cluster.json(
        "mount",
        "/models",
        "s3://bucket",
        "--option",
        `endpoint=${bucket.endpoint}`,
        "accessKeyId=a",
        "secretAccessKey=b",
      );
      // One worker has half the connections of two, and is the harder case.
      await cluster.workers[1]?.process.stop();
      const bytes = bySize(context.size, { full: 2048 * MiB, quick: 1024 * MiB, smoke: 8 * MiB });
      // The rates are low enough that the connections are the limit on two cores, as they are at S3's rate on a large machine.
      if (wants("shards_seconds"))
        await compare(rig, "shards_seconds", { files: shardCount, bytes, bytesPerSecond: 3e6 });
      if (wants("file_seconds"))
        await compare(rig, "file_seconds", { files: 1, bytes: bytes / 4, bytesPerSecond: 8e6 });
      if (wants("main_thread_share")) await measureThreads(rig, bytes);
      if (wants("received_after_kills")) await measureKills(rig, bytes / 4);
    });
  },
};

async function compare(
  rig: Rig,
  metric: string,
  { files, bytes, bytesPerSecond }: { readonly files: number; readonly bytes: number; readonly bytesPerSecond: number },
): Promise<void> {
  const { cluster, bucket, size, runs, emit, note } = rig;
  const { tools } = await findS3Clients();
  if ("missing" in tools) throw new Error(tools.missing);
  await using model = await writeModel(rig, files, bytes);
  bucket.bytesPerSecond = bytesPerSecond;
  const program = await nativeS5cmd(tools.bin);
  const s5cmd = async (name: string): Promise<void> => {
    const args = ["--endpoint-url", bucket.endpoint, "cp", `${model.directory}/`, `s3://bucket/${name}/`];
    const { exitCode, stderr } = await runS3Client(program, args, bucket.endpoint);
    if (exitCode !== 0) throw new Error(`s5cmd has failed: ${stderr}`);
  };
  const seconds = new Map<string, number[]>([
    ["headpond", []],
    ["s5cmd", []],
  ]);
  for (let turn = 0; turn < (runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 })); turn++) {
    for (const system of inTurn(seconds.keys(), turn)) {
      note(`${model.description}: ${system}`);
      const name = `${system}/${metric}-${turn}`;
      const beganMs = performance.now();
      await (system === "s5cmd" ? s5cmd(name) : cluster.json("publish", model.directory, name));
      seconds.get(system)?.push((performance.now() - beganMs) / 1000);
      if (bucket.storedBytes(name) < bytes) throw new Error(`${system} has not stored the model`);
    }
  }
  const conditions = `${model.description}; ${bytesPerSecond / 1e6} MB/s per connection, ${latencyMs} ms; one worker; default settings`;
  emitTurns(emit, { metric, unit: "s", conditions }, seconds, ["s5cmd"]);
}

async function measureThreads(rig: Rig, bytes: number): Promise<void> {
  const { cluster, bucket, size, emit } = rig;
  const worker = cluster.workers[0]?.process as ServerProcess;
  await using model = await writeModel(rig, 4, bytes);
  bucket.bytesPerSecond = Infinity;
  // The first upload also loads and compiles code.
  if (size !== "smoke" && bucket.storedBytes("headpond/") === 0)
    await cluster.json("publish", model.directory, "acme/first");
  const before = threadSeconds(worker);
  await cluster.json("publish", model.directory, "acme/threads");
  const after = threadSeconds(worker);
  const main = after.main - before.main;
  const others = after.others - before.others;
  const common = { system: "headpond", runs: 1, conditions: `${model.description}; HTTP, without a rate limit` };
  emit({ ...common, metric: "main_thread_share", value: round(main / (main + others)), unit: "ratio" });
  emit({ ...common, metric: "main_thread_seconds_per_gb", value: round(main / (bytes / 1e9)), unit: "s/GB" });
}

/** Kills the command after a third of the model, and a worker after two thirds. */
async function measureKills(rig: Rig, bytes: number): Promise<void> {
  const { cluster, bucket, emit } = rig;
  await using model = await writeModel(rig, shardCount, bytes);
  await cluster.restartWorker(1);
  bucket.bytesPerSecond = (2 * bytes) / shardCount;
  bucket.receivedBytes = 0;
  const words = ["publish", model.directory, "acme/killed"];
  const command = new ServerProcess("publish", process.execPath, [
    headpondBin,
    ...words,
    "--masters",
    cluster.masterAddress,
  ]);
  try {
    await until(() => bucket.receivedBytes > bytes / 3);
  } finally {
    await command.stop("SIGKILL");
  }
  const killed = until(() => bucket.receivedBytes > (2 * bytes) / 3).then(() =>
    cluster.workers[0]?.process.stop("SIGKILL"),
  );
  await Promise.all([cluster.json(...words), killed]);
  if (bucket.storedBytes("acme/killed/v1/") < bytes) throw new Error("the first version was not completed");
  const conditions = `${model.description}, 8 of them in flight at each kill; two workers`;
  emit({
    system: "headpond",
    metric: "received_after_kills",
    value: round(bucket.receivedBytes / bytes),
    unit: "ratio",
    runs: 1,
    conditions,
  });
}

async function writeModel({ cluster }: Rig, files: number, bytes: number): Promise<Model> {
  const directory = join(cluster.directory, "model");
  for (let i = 1; i <= files; i++)
    await writeRandomTensors(directory, `model-${i}-of-${files}.safetensors`, 1, bytes / files);
  const description = `${files} × ${bytes / files / MiB} MiB`;
  return { directory, description, [Symbol.asyncDispose]: () => rm(directory, { recursive: true }) };
}
