/**
 * The time until an engine has read its weights, with Headpond at its default settings and without it. Every round has
 * a new node. `--only` takes rows, separated by commas:
 *
 * - `files`: `headpond load --path`, or `s5cmd cp`; then `cat`.
 * - `files_manifest`: the same for a version that another cluster has published (lib/start-manifest.ts).
 * - `streamed`: `s5cmd cat` of each shard in turn, through the S3 gateway or from the bucket.
 * - `ranges`: the same requests without signatures, by a client that needs no CPU time (lib/discard-ranges.py).
 * - `large`: like `files` with twice the bytes, which is above the kernel's threshold for write-back with 24 GiB of memory.
 * - `restart`: like `files` for a model that is on disk but not in memory, just after a restart.
 * - `eight_nodes` (lib/start-fleet.ts) and `first_token` (lib/start-vllm.ts). They take minutes, and run only if named.
 *
 * The others take the suffix `_slow_disk`, and then `_crc64nvme` or `_sha256` for a bucket that publishes digests.
 * `files_https` and `streamed_https` have a bucket that encrypts on the same cores.
 */

import { statSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../src/base/units.ts";
import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { findS3Clients } from "../src/testing/processes/s3-clients.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { makeCertificate } from "./lib/certificates.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { cpuSeconds, withDirectory } from "./lib/processes.ts";
import { SlowDisk, whyNoSlowDisk } from "./lib/slow-disk.ts";
import { filesWithManifest } from "./lib/start-manifest.ts";
import {
  type Bucket,
  clientEnvironment,
  headpond,
  nativeS5cmd,
  readShards,
  shardNames,
  startBucket,
  startNode,
  timeScript,
  writeShards,
} from "./lib/start-rig.ts";
import { firstToken } from "./lib/start-vllm.ts";
import { touchMemory } from "./lib/touch-memory.ts";

export const start: Benchmark = {
  name: "start",
  description: "time until an engine has its weights, cold and after a restart, vs. s5cmd and the Run:ai streamer",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

type Row = {
  readonly metric: string;
  readonly kind: string;
  readonly hasSlowDisk: boolean;
  readonly digest: string;
  readonly isHttps: boolean;
};
type Rig = {
  readonly bucket: Bucket;
  readonly s5cmd: string;
  readonly prefix: readonly string[];
  readonly shardBytes: number;
};

const slowDiskBytesPerSecond = 125e6;
/** So slow that two cores keep up with eight new workers. */
const linkBytesPerSecond = 5e6;
const anonymousReads = ["env", "HEADPOND_GATEWAYS_S3_ANONYMOUS=read"];
const variants = ["", "_slow_disk", "_crc64nvme", "_sha256", "_https"];
const defaultRows = [
  ...["files", "streamed"].flatMap((kind) => variants.map((variant) => kind + variant)),
  "ranges",
  "large",
  "restart",
];

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { size, only } = context;
  const { tools } = await findS3Clients();
  if ("missing" in tools) throw new Error(tools.missing);
  const s5cmd = await nativeS5cmd(tools.bin);
  const names = new Set(
    only?.split(",") ?? (size === "smoke" ? ["files_sha256", "files_manifest"] : [...defaultRows, "files_manifest"]),
  );
  if (names.delete("files_manifest")) await withDirectory((own) => filesWithManifest(context, own, s5cmd));
  if (names.delete("first_token")) await firstToken(context, s5cmd);
  if (names.delete("eight_nodes")) await withDirectory((own) => eightNodes(context, own, s5cmd));
  const usualBytes = bySize(size, { full: 512, quick: 512, smoke: 2 }) * MiB;
  const bySizes = Map.groupBy([...names].map(parseRow), ({ kind }) => (kind === "large" ? 2 : 1) * usualBytes);
  for (const [shardBytes, all] of bySizes) {
    for (const rows of Map.groupBy(all, ({ isHttps }) => isHttps).values())
      await compareRows(context, directory, rows, { s5cmd, shardBytes });
  }
}

async function compareRows(
  context: BenchmarkContext,
  directory: string,
  rows: readonly Row[],
  { s5cmd, shardBytes }: Pick<Rig, "s5cmd" | "shardBytes">,
): Promise<void> {
  const model = join(directory, "model");
  await writeShards(model, shardBytes);
  const tls = rows.some(({ isHttps }) => isHttps) ? await makeCertificate(directory) : undefined;
  await using bucket = await startBucket(model, [...new Set(rows.map(({ digest }) => digest))], undefined, [], tls);
  await rm(model, { recursive: true });
  for (const row of rows) {
    const obstacle = row.hasSlowDisk && whyNoSlowDisk(directory);
    if (obstacle !== false) {
      context.note(`${row.metric} is skipped: ${obstacle}`);
      continue;
    }
    using disk = row.hasSlowDisk ? new SlowDisk(directory, slowDiskBytesPerSecond) : undefined;
    await compare(context, row, { bucket, s5cmd, prefix: disk?.prefix ?? [], shardBytes });
  }
}

function parseRow(metric: string): Row {
  const [, kind, slowDisk, digest = "none", https] =
    /^(files|streamed|ranges|large|restart)(_slow_disk)?(?:_(crc64nvme|sha256))?(_https)?$/.exec(metric) ?? [];
  if (kind === undefined)
    throw new Error(
      `no row ${metric}: there are ${defaultRows.join(", ")}, files_manifest, eight_nodes and first_token`,
    );
  return { metric, kind, hasSlowDisk: slowDisk !== undefined, digest, isHttps: https !== undefined };
}

async function compare({ size, emit, note }: BenchmarkContext, row: Row, rig: Rig): Promise<void> {
  const { shardBytes } = rig;
  const { metric, kind, digest, hasSlowDisk } = row;
  const own: number[] = [];
  const plain: number[] = [];
  const cpuPerGb: number[] = [];
  const tails: number[] = [];
  const systems = [
    async (directory: string) => {
      const { seconds, cpu } = await withHeadpond(row, rig, directory);
      own.push(seconds);
      if (isAsFiles(kind) && !row.isHttps) tails.push(await secondsAfterLastByte(rig.bucket, directory));
      cpuPerGb.push((cpu * 1e9) / (shardNames.length * shardBytes));
    },
    async (directory: string) => void plain.push(await withoutHeadpond(row, rig, directory)),
  ];
  for (let round = 0; round < bySize(size, { full: 5, quick: 2, smoke: 1 }); round++) {
    for (const system of inTurn(systems, round)) await withDirectory(system);
    note(`${metric}: ${own.at(-1)?.toFixed(2)} s with Headpond, ${plain.at(-1)?.toFixed(2)} s without`);
  }
  const disk = hasSlowDisk ? `, a disk of ${slowDiskBytesPerSecond / 1e6} MB/s` : "";
  const conditions = `${shardNames.length} shards of ${shardBytes / MiB} MiB, digests: ${digest}${disk}`;
  const peer = kind === "restart" ? "cat" : kind === "ranges" ? "bucket" : "s5cmd";
  emitTurns(emit, { metric, unit: "s", conditions }, new Map(Object.entries({ headpond: own, [peer]: plain })), [peer]);
  emitTurns(emit, { metric: `${metric}_cpu`, unit: "s/GB", conditions }, new Map([["headpond", cpuPerGb]]), []);
  emitTurns(emit, { metric: `${metric}_after_last_byte`, unit: "s", conditions }, new Map([["headpond", tails]]), []);
}

function isAsFiles(kind: string): boolean {
  return kind === "files" || kind === "large";
}

/** From the bucket's last byte until the start has returned. */
async function secondsAfterLastByte({ endpoint }: Bucket, directory: string): Promise<number> {
  const lastByteMs = Number(await (await fetch(`${endpoint}/last-byte`)).text());
  return (statSync(join(directory, "returned")).mtimeMs - lastByteMs) / 1000;
}

async function withHeadpond({ kind, digest }: Row, { bucket, s5cmd, prefix, shardBytes }: Rig, directory: string) {
  const load = `model=$(${headpond} load acme/model --path); : > '${directory}/returned'`;
  if (kind === "restart") {
    await using first = await startNode(directory, { bucket, digest });
    await timeScript(load, first.environment);
    await first.server.stop();
    await dropPages(directory);
  }
  await using node = await startNode(directory, kind === "restart" ? undefined : { bucket, digest }, [
    ...prefix,
    ...(kind === "ranges" ? anonymousReads : []),
  ]);
  const script = streamScript(kind, { s5cmd, shardBytes }, "models") ?? `${load}; ${readShards("$model")}`;
  await prepareMemory({ s5cmd, shardBytes });
  const cpuBefore = cpuSeconds(node.server);
  const seconds = await timeScript(script, node.environment, prefix);
  return { seconds, cpu: cpuSeconds(node.server) - cpuBefore };
}

async function withoutHeadpond(
  { kind, digest }: Row,
  { bucket, s5cmd, prefix, shardBytes }: Rig,
  directory: string,
): Promise<number> {
  const environment = { ...clientEnvironment(bucket.endpoint), SSL_CERT_FILE: bucket.options["ca"] };
  const download = `'${s5cmd}' cp 's3://${digest}/acme/model/*' '${directory}/'`;
  if (kind === "restart") {
    await timeScript(download, environment);
    await dropPages(directory);
  }
  const read = streamScript(kind, { s5cmd, shardBytes }, digest) ?? readShards(directory);
  await prepareMemory({ s5cmd, shardBytes });
  return timeScript(isAsFiles(kind) ? `${download}; ${read}` : read, environment, prefix);
}

/** A VM may also drop the pages of idle programs. Reading them back behind a model's write-back takes seconds. */
async function prepareMemory({ s5cmd, shardBytes }: Pick<Rig, "s5cmd" | "shardBytes">): Promise<void> {
  await touchMemory(shardNames.length * shardBytes);
  await timeScript(`cat '${process.execPath}' '${s5cmd}' > /dev/null`, process.env);
}

/** Undefined if the row reads files. */
function streamScript(kind: string, { s5cmd, shardBytes }: Pick<Rig, "s5cmd" | "shardBytes">, bucket: string) {
  const paths = shardNames.map((name) => `/${bucket}/acme/model/${name}`);
  if (kind === "streamed") return paths.map((path) => `'${s5cmd}' cat -c 16 -p 8 s3:/${path} > /dev/null`).join("; ");
  const client = join(import.meta.dirname, "lib/discard-ranges.py");
  return kind === "ranges" ? `python3 '${client}' "$S3_ENDPOINT_URL" ${shardBytes} ${paths.join(" ")}` : undefined;
}

async function dropPages(directory: string): Promise<void> {
  const drop = "-exec sync {} \\; -exec dd if={} iflag=nocache count=0 status=none \\;";
  await timeScript(`find '${directory}' -name '*.safetensors' ${drop}`, process.env);
}

async function eightNodes({ size, emit }: BenchmarkContext, directory: string, s5cmd: string): Promise<void> {
  const obstacle = whyNoNamespaces() || whyNoSlowDisk(directory);
  if (obstacle !== false) throw new Error(obstacle);
  const shardBytes = bySize(size, { full: 48, quick: 24, smoke: 2 }) * MiB;
  const args = [directory, s5cmd, shardBytes, linkBytesPerSecond].map(String);
  const lines: string[] = [];
  const script = new URL("lib/start-fleet.ts", import.meta.url);
  const { code, log } = await runInNamespaces(script, args, { onLine: (line) => lines.push(line) });
  if (code !== 0) throw new Error(`eight_nodes ended with ${code}:\n${log}`);
  const seconds = Object.entries(JSON.parse(lines.at(-1) ?? "") as Record<string, number>);
  const conditions = `${shardNames.length} shards of ${shardBytes / MiB} MiB with SHA-256, links and bucket of ${linkBytesPerSecond / 1e6} MB/s, disks half as fast`;
  const turns = new Map(seconds.map(([system, value]) => [system, [value]]));
  emitTurns(emit, { metric: "eight_nodes", unit: "s", conditions }, turns, ["s5cmd"]);
}
