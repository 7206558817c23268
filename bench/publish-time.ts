/**
 * The time from `publish --wait` to a directory until a program has read the new version. The reference hashes the files,
 * copies them to the directory, syncs them, copies them back and reads them. The main threads' time is that of the
 * whole `publish`, less that for a model of 4 MiB. `--only` takes other rows:
 *
 * - `tls`: the main threads of an upload to an S3 store, with TLS on both connections.
 * - `large`: ten times the bytes, which with their copies exceed the page cache of a small machine.
 */

import { readFileSync } from "node:fs";
import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../src/base/units.ts";
import { type TestCluster, withCluster } from "../src/testing/processes/cluster.ts";
import { headpondBin, type ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { makeCertificate } from "./lib/certificates.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { peakMemoryMib, usageOf } from "./lib/process-usage.ts";
import { withDirectory } from "./lib/processes.ts";
import { readShards, shardNames, timeScript, underRun, writeShards } from "./lib/start-rig.ts";
import { touchMemory } from "./lib/touch-memory.ts";
import { startUploadBucket } from "./lib/upload-bucket.ts";

export const publishTime: Benchmark = {
  name: "publish-time",
  repeatsItself: true,
  description:
    "time and CPU time from `publish` until a version is read, vs. hashing and copying it; the main threads' part",
  run: (context) =>
    withDirectory((directory) =>
      withCluster(1, (cluster) => run(context, cluster, directory), {
        secure: context.only === "tls",
        master: { workerTimeout: "30s" },
        worker: () => ({ files: "ready", dirs: [{ path: join(directory, "cache"), capacity: "24GiB" }] }),
      }),
    ),
};

async function run(
  { size, runs, only = "directory", emit, note }: BenchmarkContext,
  cluster: TestCluster,
  directory: string,
): Promise<void> {
  const shardBytes = bySize(size, { full: 512, quick: 256, smoke: 2 }) * MiB * (only === "large" ? 10 : 1);
  const bytes = shardNames.length * shardBytes;
  const gb = bytes / 1e9;
  await writeShards(join(directory, "model"), shardBytes);
  await writeShards(join(directory, "small"), MiB);
  const certificate = only === "tls" ? await makeCertificate(directory) : undefined;
  await using bucket = certificate && (await startUploadBucket(Infinity, certificate));
  await mkdir(join(directory, "store"));
  const options = [`endpoint=${bucket?.endpoint}`, `ca=${certificate?.ca}`, "accessKeyId=a", "secretAccessKey=b"];
  await cluster.json(
    "mount",
    "/models",
    ...(bucket ? ["s3://bucket", "--option", ...options] : [`file://${directory}/store`]),
  );
  const own = (source: string, name: string) => publishOnce(cluster, { directory, source, name, reads: !bucket });
  const prepare = async (): Promise<void> => {
    await timeScript(`sync -f '${directory}'; ${readShards(join(directory, "model"))}`, process.env);
    await touchMemory(bytes);
  };
  const rounds: Awaited<ReturnType<typeof own>>[] = [];
  const references: Awaited<ReturnType<typeof timed>>[] = [];
  // The first also loads and compiles code.
  if (size !== "smoke") await own("small", "acme/first");
  const fixed = await own("small", "acme/small");
  const systems = [
    async (turn: number) => rounds.push(await own("model", `acme/model${turn}`)),
    ...(only !== "tls" ? [async () => references.push(await copyByHand(directory))] : []),
  ];
  for (let turn = 0; turn < (runs ?? bySize(size, { full: 5, quick: 2, smoke: 1 })); turn++) {
    for (const system of inTurn(systems, turn)) await prepare().then(() => system(turn));
    note(JSON.stringify([rounds.at(-1), references.at(-1)]));
  }
  const conditions = `${shardNames.length} shards of ${shardBytes / MiB} MiB`;
  const row = (metric: string, unit: string, values: number[], copy: number[] = []): void =>
    emitTurns(
      emit,
      { metric: `${only}_${metric}`, unit, conditions },
      new Map(Object.entries({ headpond: values, copy })),
      ["copy"],
    );
  for (const key of ["seconds", "cpu"] as const)
    row(
      key,
      "s/GB",
      rounds.map((each) => each[key] / gb),
      references.map((each) => each[key] / gb),
    );
  for (const role of ["worker", "client"] as const) {
    row(
      `${role}_main_thread`,
      "s/GB",
      rounds.map((each) => (each[role].main - fixed[role].main) / gb),
    );
    row(`${role}_main_thread_fixed`, "s", [fixed[role].main]);
    row(
      `${role}_peak_memory`,
      "MiB",
      rounds.map((each) => each[role].peakMib),
    );
  }
}

async function publishOnce(
  cluster: TestCluster,
  { directory, source, name, reads }: { directory: string; source: string; name: string; reads: boolean },
) {
  const worker = cluster.workers[0]?.process as ServerProcess;
  const environment = {
    ...cluster.security?.environment,
    HEADPOND_MASTERS: cluster.masterAddress,
    USAGE_FILE: "usage",
  };
  const command = `'${process.execPath}' --import '${import.meta.dirname}/lib/report-usage.ts' '${headpondBin}' publish ${source} ${name}`;
  const read = ` --wait; ${underRun(`${name}@prod`)}`;
  if (reads)
    await cluster.json("policy", "set", "bench", "--match", `/models/${name}`, "--to", "all", "--alias", "prod");
  let result = { seconds: 0, cpu: 0 };
  const usages = await usageOf([worker, cluster.master.process], async () => {
    result = await timed(directory, command + (reads ? read : ""), environment);
  });
  if (reads) await cluster.json("policy", "rm", "bench").then(() => cluster.json("alias", "rm", `${name}@prod`));
  await cluster.json("free", `/models/${name}`);
  if (reads) await cluster.json("fs", "rm", "-r", `/models/${name}`);
  const [main = 0, peakMib = 0] = readFileSync(join(directory, "usage"), "utf8").split(" ").map(Number);
  return {
    seconds: result.seconds,
    cpu: usages.reduce((sum, { cpuSeconds }) => sum + cpuSeconds, result.cpu),
    worker: { main: usages[0]?.mainSeconds ?? 0, peakMib: peakMemoryMib(worker) },
    client: { main, peakMib },
  };
}

async function copyByHand(directory: string) {
  const script = `openssl dgst -sha256 model/* > sums; cp -r model stored; sync stored/*; cp -r stored back; ${readShards("back")}`;
  const result = await timed(directory, script);
  for (const copy of ["stored", "back"]) await rm(join(directory, copy), { recursive: true });
  return result;
}

async function timed(directory: string, script: string, environment: NodeJS.ProcessEnv = {}) {
  const seconds = await timeScript(`cd '${directory}'; (${script}); times > times`, { ...process.env, ...environment });
  const times = readFileSync(join(directory, "times"), "utf8").matchAll(/(\d+)m([\d.]+)s/g);
  return { seconds, cpu: [...times].reduce((sum, [, minutes, rest]) => sum + 60 * Number(minutes) + Number(rest), 0) };
}
