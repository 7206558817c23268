/**
 * The time from `mount` until a program has read a model that is an image with one gzip layer. The registry answers after
 * 40 ms and limits each response. References: the same files as raw layers, and `skopeo copy` followed by `tar`.
 * `--only` takes one of `rows`. The weights are random, so the decoder has less to do than for real ones.
 */

import { readdir, readFile, rm } from "node:fs/promises";
import type { ServerResponse } from "node:http";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../src/base/assert.ts";
import { formatBytes, KiB, MiB } from "../src/base/units.ts";
import { digestOf, FakeRegistry } from "../src/testing/under-stores/fake-registry.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { peakMemoryMib } from "./lib/process-usage.ts";
import { withDirectory } from "./lib/processes.ts";
import { headpond, readShards, shardNames, startNode, timeScript, underRun, writeShards } from "./lib/start-rig.ts";
import { touchMemory } from "./lib/touch-memory.ts";

export const image: Benchmark = {
  name: "image",
  repeatsItself: true,
  description: "cold start from an image with one layer, vs. raw layers and skopeo",
  async run(context) {
    const names = context.only?.split(",") ?? (context.size === "smoke" ? ["slow"] : Object.keys(rows));
    for (const name of names) await withDirectory((directory) => run(context, name, directory));
  },
};

const rows: Record<string, { readonly shardMib: number; readonly mbPerSecond: number; readonly isAlone?: true }> = {
  slow: { shardMib: 16, mbPerSecond: 2 },
  /** Two cores cannot keep up with all connections. */
  fast: { shardMib: 128, mbPerSecond: 10 },
  /** One size and ten times that, once and without references. `slow` is too small to fill a worker's buffers. */
  medium: { shardMib: 48, mbPerSecond: 2, isAlone: true },
  large: { shardMib: 480, mbPerSecond: 2, isAlone: true },
};

const firstByteMs = 40;
const chunkBytes = 256 * KiB;
const type = "application/vnd.oci.image";

async function run({ size, runs, emit }: BenchmarkContext, row: string, directory: string): Promise<void> {
  const { shardMib, mbPerSecond, isAlone } = present(rows[row], `one of the rows ${Object.keys(rows).join(", ")}`);
  const shardBytes = bySize(size, { full: shardMib, quick: shardMib, smoke: 2 }) * MiB;
  const peaksMib: number[] = [];
  const work = join(directory, "work");
  const environment = { PATH: process.env["PATH"], HOME: directory };
  await writeShards(join(directory, "models"), shardBytes);
  await timeScript(`cd '${directory}'; tar -c models | tee layer.tar | gzip -1 > layer.tgz`, environment);
  using started = new DisposableStack();
  const registry = started.adopt(await FakeRegistry.start(), (each) => each.close());
  const layer = await push(registry, directory);
  registry.intercept = ({ url, headers }, response) => {
    const blob = url.pathname.includes("/blobs/") && registry.contents.get(url.pathname.slice("/v2/".length));
    if (blob) sendPaced(blob, headers.range, response, 1000 * mbPerSecond).catch(() => response.destroy());
    else if (url.pathname === "/v2/") response.end();
    else response.setHeader("content-type", `${type}.manifest.v1+json`);
    return Boolean(blob) || response.writableEnded;
  };
  const repository = `${registry.host()}/acme/model`;
  const touch = (): Promise<void> => touchMemory(2 * shardNames.length * shardBytes);
  const start = async (tag: string): Promise<number> => {
    await using node = await startNode(work, undefined);
    const mount = `${headpond} mount /models/acme/model oci://${repository}:${tag} --option plainHttp=true`;
    await touch();
    const seconds = await timeScript(`${mount}; ${underRun("acme/model")}`, node.environment);
    if (tag === "image") peaksMib.push(peakMemoryMib(node.server));
    return seconds;
  };
  const copy = `skopeo --insecure-policy copy -q --src-tls-verify=false docker://${repository}:image dir:.`;
  const byHand = `mkdir '${work}'; cd '${work}'; ${copy}; tar -xf ${layer}; ${readShards("models")}`;
  const systems = new Map([
    ["headpond", () => start("image")],
    ["raw layers", () => start("raw")],
    ["skopeo", () => touch().then(() => timeScript(byHand, environment))],
  ]);
  // It would take a minute each time, and raw layers are the faster reference.
  if (row === "fast" && size === "quick") systems.delete("skopeo");
  const turns = new Map(Array.from(systems.keys(), (name) => [name, [] as number[]]));
  for (let turn = 0; turn < (isAlone ? 1 : (runs ?? bySize(size, { full: 5, quick: 2, smoke: 1 }))); turn++) {
    for (const [name, time] of inTurn(systems, turn)) {
      if (isAlone && name !== "headpond") continue;
      turns.get(name)?.push(await time());
      await rm(work, { recursive: true });
    }
  }
  const conditions = `${formatBytes(shardNames.length * shardBytes)}, ${mbPerSecond} MB/s per response`;
  emitTurns(emit, { metric: `${row}_start`, unit: "s", conditions }, turns, ["raw layers", "skopeo"]);
  emitTurns(emit, { metric: `${row}_peak_memory`, unit: "MiB", conditions }, new Map([["headpond", peaksMib]]), []);
}

/** Pushes the tags `raw` and `image`. Returns the SHA-256 of the layer. */
async function push(registry: FakeRegistry, directory: string): Promise<string> {
  const files: Record<string, Buffer> = {};
  for (const name of await readdir(join(directory, "models")))
    files[name] = await readFile(join(directory, "models", name));
  registry.push("acme/model:raw", files);
  const blob = (mediaType: string, bytes: Buffer) => {
    const digest = digestOf(bytes);
    registry.contents.set(`acme/model/blobs/${digest}`, bytes);
    return { mediaType, digest, size: bytes.length };
  };
  const rootfs = { type: "layers", diff_ids: [digestOf(await readFile(join(directory, "layer.tar")))] };
  const config = blob(
    `${type}.config.v1+json`,
    Buffer.from(JSON.stringify({ architecture: "amd64", os: "linux", rootfs })),
  );
  const layer = blob(`${type}.layer.v1.tar+gzip`, await readFile(join(directory, "layer.tgz")));
  registry.pushManifest("acme/model:image", { config, layers: [layer] });
  return layer.digest.slice("sha256:".length);
}

async function sendPaced(blob: Uint8Array, range: string | undefined, response: ServerResponse, bytesPerMs: number) {
  const [first = 0, last = blob.length - 1] = range?.match(/\d+/g)?.map(Number) ?? [];
  const part = blob.subarray(first, last + 1);
  await sleep(firstByteMs);
  if (range !== undefined) response.setHeader("content-range", `bytes ${first}-${last}/${blob.length}`);
  response.writeHead(range === undefined ? 200 : 206, { "content-length": part.length });
  const beganMs = performance.now();
  await pipeline(async function* () {
    for (let at = 0; at < part.length; at += chunkBytes) {
      await sleep(Math.max(0, beganMs + at / bytesPerMs - performance.now()));
      yield part.subarray(at, at + chunkBytes);
    }
  }, response);
}
