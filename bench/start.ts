/**
 * The time until an engine has read its weights, with Headpond at its default settings and without it. Every round has
 * a new node, among three idle workers. `--only` takes rows, separated by commas:
 *
 * - `files`: `cat` under `headpond run`, or after `s5cmd cp`. `files_second_pod` then starts the model again.
 * - `files_manifest`: the same for a version that another cluster has published (lib/start-manifest.ts).
 * - `streamed`: `s5cmd cat` of each shard in turn, through the S3 gateway or from the bucket.
 * - `ranges`: the same requests without signatures, by a client that needs no CPU time (lib/discard-ranges.py).
 * - `large`: like `files` with twice the bytes, which is above the kernel's threshold for write-back with 24 GiB of memory.
 * - `restart`: like `files` for a model that is on disk but not in memory, just after a restart. `restart_command` is
 *   the part until `run` starts its program.
 * - `shapes` (lib/start-shapes.ts) and `eight_nodes` (lib/start-fleet.ts). They take minutes, and run only if named.
 * - `adapter`: the smallest of the shapes.
 *
 * The others take the suffix `_slow_disk`, and then `_crc64nvme` or `_sha256` for a bucket that publishes digests.
 * `files_https` and `streamed_https` have a bucket that encrypts on the same cores.
 */

import { existsSync, statSync } from "node:fs";
import { mkdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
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
  nativeS5cmd,
  readShards,
  shardNames,
  startBucket,
  startNode,
  timeScript,
  underRun,
  writeShards,
} from "./lib/start-rig.ts";
import { shapes } from "./lib/start-shapes.ts";
import { touchMemory } from "./lib/touch-memory.ts";

export const start: Benchmark = {
  name: "start",
  repeatsItself: true,
  description: "time until an engine has its weights, cold and after a restart, vs. s5cmd",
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
/** The figures of one run, by the suffix of their metric and by system. */
type Figures = readonly (readonly [suffix: string, system: string, value: number])[];

const slowDiskBytesPerSecond = 125e6;
/** Two cores cannot keep up with eight workers on faster links. */
const linkBytesPerSecond = 20e6;
/** Covers the buffers of a client that streams. */
const streamBufferBytes = 512 * MiB;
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
  if (names.delete("shapes")) await shapes(context);
  if (names.delete("adapter")) await shapes(context, "adapter");
  if (names.delete("eight_nodes")) await eightNodes(context, s5cmd);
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
  await using bucket = await startBucket(model, [...new Set(rows.map(({ digest }) => digest))], undefined, [], { tls });
  await rm(model, { recursive: true });
  for (const row of rows) {
    const obstacle = row.hasSlowDisk && whyNoSlowDisk(directory);
    if (obstacle !== false) {
      context.note(`${row.metric} is skipped: ${obstacle}`);
      continue;
    }
    using disk = row.hasSlowDisk ? new SlowDisk(directory, slowDiskBytesPerSecond) : undefined;
    const rig = { bucket, s5cmd, prefix: disk?.prefix ?? [], shardBytes };
    await withDirectory((own) => compare(context, row, rig, own));
  }
}

function parseRow(metric: string): Row {
  const [, kind, slowDisk, digest = "none", https] =
    /^(files|streamed|ranges|large|restart)(_slow_disk)?(?:_(crc64nvme|sha256))?(_https)?$/.exec(metric) ?? [];
  if (kind === undefined)
    throw new Error(
      `no row ${metric}: there are ${defaultRows.join(", ")}, files_manifest, shapes, adapter and eight_nodes`,
    );
  return { metric, kind, hasSlowDisk: slowDisk !== undefined, digest, isHttps: https !== undefined };
}

async function compare({ size, runs, emit, note }: BenchmarkContext, row: Row, rig: Rig, root: string): Promise<void> {
  const { metric, kind, digest, hasSlowDisk } = row;
  const figures: Figures[number][] = [];
  for (let round = 0; round < (runs ?? bySize(size, { full: 5, quick: 2, smoke: 1 })); round++) {
    for (const system of inTurn([withHeadpond, withoutHeadpond], round)) {
      const directory = join(root, system.name);
      await mkdir(directory, { recursive: true });
      const own = await system(row, rig, directory);
      note(`${metric}, ${own[0]?.[1]}: ${own[0]?.[2].toFixed(2)} s`);
      figures.push(...own);
      if (kind !== "restart") await rm(directory, { recursive: true });
    }
  }
  const disk = hasSlowDisk ? `, a disk of ${slowDiskBytesPerSecond / 1e6} MB/s` : "";
  const conditions = `${shardNames.length} shards of ${rig.shardBytes / MiB} MiB, digests: ${digest}${disk}`;
  for (const [suffix, all] of Map.groupBy(figures, ([each]) => each)) {
    const turns = new Map<string, number[]>();
    for (const [, system, value] of all) turns.set(system, [...(turns.get(system) ?? []), value]);
    const unit = suffix === "_cpu" ? "s/GB" : "s";
    emitTurns(emit, { metric: metric + suffix, unit, conditions }, turns, ["s5cmd", "cat", "bucket"]);
  }
}

function isAsFiles(kind: string): boolean {
  return kind === "files" || kind === "large";
}

async function withHeadpond({ kind, digest, isHttps }: Row, rig: Rig, directory: string): Promise<Figures> {
  const { bucket, prefix, shardBytes } = rig;
  const modelBytes = shardNames.length * shardBytes;
  const returned = join(directory, "returned");
  const start = underRun("acme/model", `: > '${returned}'; ${readShards("$HEADPOND_MODEL_DIR")}`);
  if (kind === "restart" && !existsSync(returned)) {
    await using first = await startNode(directory, { bucket, digest });
    await timeScript(start, first.environment);
    await first.server.stop();
  }
  if (kind === "restart") await dropPages(directory);
  const nodePrefix = [...prefix, ...(kind === "ranges" ? anonymousReads : [])];
  await using node = await startNode(directory, kind === "restart" ? undefined : { bucket, digest }, {
    prefix: nodePrefix,
  });
  const script = streamScript(kind, rig, "models") ?? start;
  await prepareMemory(rig, modelBytes);
  const cpuBefore = cpuSeconds(node.server);
  const beganMs = Date.now();
  const own = new Map([["", await timeScript(script, node.environment, prefix)]]);
  own.set("_cpu", ((cpuSeconds(node.server) - cpuBefore) * 1e9) / modelBytes);
  if (isAsFiles(kind) && !isHttps) {
    const lastByteMs = Number(await (await fetch(`${bucket.endpoint}/last-byte`)).text());
    own.set("_after_last_byte", (statSync(returned).mtimeMs - lastByteMs) / 1000);
  }
  if (kind === "files") own.set("_second_pod", await timeScript(script, node.environment, prefix));
  if (kind === "restart") {
    own.set("_command", (statSync(returned).mtimeMs - beganMs) / 1000);
    await node.server.stop();
  }
  return Array.from(own, ([suffix, value]) => [suffix, "headpond", value]);
}

async function withoutHeadpond({ kind, digest }: Row, rig: Rig, directory: string): Promise<Figures> {
  const { bucket, s5cmd, prefix, shardBytes } = rig;
  const environment = { ...clientEnvironment(bucket.endpoint), SSL_CERT_FILE: bucket.options["ca"] };
  const time = (script: string): Promise<number> => timeScript(script, environment, prefix);
  const download = `'${s5cmd}' cp 's3://${digest}/acme/model/*' '${directory}/'`;
  if (kind === "restart") {
    if (!existsSync(join(directory, "config.json"))) await timeScript(download, environment);
    await dropPages(directory);
  }
  const stream = streamScript(kind, rig, digest);
  await prepareMemory(rig, Math.min(shardNames.length * shardBytes, stream ? streamBufferBytes : Infinity));
  if (stream) return [["", kind === "ranges" ? "bucket" : "s5cmd", await time(stream)]];
  const read = readShards(directory);
  if (kind === "restart") return [["", "cat", await time(read)]];
  const seconds = await time(`${download}; ${read}`);
  if (kind === "large") return [["", "s5cmd", seconds]];
  // A second pod repeats the download, unless the pods share a directory of the host.
  return [
    ["", "s5cmd", seconds],
    ["_second_pod", "s5cmd", seconds],
    ["_second_pod", "cat", await time(read)],
  ];
}

/** A VM may also drop the pages of idle programs. Reading them back behind a model's write-back takes seconds. */
async function prepareMemory({ s5cmd }: Rig, bytes: number): Promise<void> {
  await touchMemory(bytes);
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

async function eightNodes({ size, runs = 1, emit, note }: BenchmarkContext, s5cmd: string): Promise<void> {
  const obstacle = whyNoNamespaces() || whyNoSlowDisk(tmpdir());
  if (obstacle !== false) throw new Error(obstacle);
  const shardBytes = bySize(size, { full: 48, quick: 24, smoke: 2 }) * MiB;
  const script = new URL("lib/start-fleet.ts", import.meta.url);
  const turns = new Map<string, number[]>([
    ["headpond", []],
    ["s5cmd", []],
  ]);
  const onLine = (line: string): void => {
    note(`eight_nodes: ${line}`);
    for (const [system, seconds] of Object.entries(JSON.parse(line) as Record<string, number>))
      turns.get(system)?.push(seconds);
  };
  for (let round = 0; round < runs; round++) {
    const { code, log } = await withDirectory((directory) =>
      runInNamespaces(script, [directory, s5cmd, shardBytes, linkBytesPerSecond].map(String), { onLine }),
    );
    if (code !== 0) throw new Error(`eight_nodes ended with ${code}:\n${log}`);
  }
  const conditions = `${shardNames.length} shards of ${shardBytes / MiB} MiB with SHA-256, links and bucket of ${linkBytesPerSecond / 1e6} MB/s, disks half as fast`;
  emitTurns(emit, { metric: "eight_nodes", unit: "s", conditions }, turns, ["s5cmd"]);
}
