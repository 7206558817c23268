/**
 * Benchmark of reading a cached object through the S3 gateway: in one stream, and in 8 MiB ranges over many
 * connections, and in 16 KiB ranges for the cost of one request. Every request's signature is verified. The baselines
 * serve the same file without authentication: nginx, the worker's bare HTTP server (`lib/bare-server.ts`), and for
 * small ranges a bare node:http server (`lib/node-http-server.ts`).
 */

import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { KiB, MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import { ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { startNginx } from "./lib/nginx.ts";
import {
  congestionControl,
  cpuSeconds,
  firstLine,
  freePort,
  startMaster,
  startWorker,
  withDirectory,
} from "./lib/processes.ts";
import { writeRandomFile } from "./lib/random-file.ts";
import {
  type MakeHead,
  plainHead,
  type RangeRequest,
  rangeRequests,
  readRanges,
  signedHead,
} from "./lib/range-readers.ts";
import { threadSeconds } from "./lib/thread-seconds.ts";

export const s3Read: Benchmark = {
  name: "s3-read",
  description: "S3 gateway reads, whole and in 8 MiB ranges, vs. nginx and a bare Node server",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const rangeBytes = 8 * MiB;
const smallBytes = 16 * KiB;
const warmUpRequests = 3000;

type Server = {
  readonly port: number;
  readonly head: MakeHead;
  readonly cpu: () => number;
  readonly mainThread?: () => number;
  readonly isSmallOnly?: boolean;
};
type Figures = Readonly<Record<"streams" | "ranges" | "cpu" | "mainThread" | "smallCpu", number[]>>;

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const fileBytes = bySize(size, { full: 1024, quick: 512, smoke: 16 }) * MiB;
  const runs = bySize(size, { full: 30, quick: 6, smoke: 1 });
  const requests = bySize(size, { full: 400, quick: 200, smoke: 8 });
  const smallRequests = bySize(size, { full: 20_000, quick: 20_000, smoke: 200 });
  const connections = bySize(size, { full: 32, quick: 32, smoke: 4 });
  const store = join(directory, "store");
  await writeRandomFile(store, "model.safetensors", fileBytes);
  const master = await startMaster(directory);
  const s3Port = await freePort();
  const worker = await startWorker(directory, master.address, { s3: `127.0.0.1:${s3Port}` });
  const nginx = await startNginx(directory, store);
  if (nginx === undefined) note("nginx is not installed: nothing to compare with");
  const bareScript = fileURLToPath(new URL("lib/bare-server.ts", import.meta.url));
  const bare = new ServerProcess("node", process.execPath, [bareScript, join(store, "model.safetensors")]);
  const stockScript = fileURLToPath(new URL("lib/node-http-server.ts", import.meta.url));
  const stock = new ServerProcess("node-http", process.execPath, [stockScript, join(store, "model.safetensors")]);
  const client = connect({ masters: [master.address] });
  try {
    const [barePort, stockPort] = await Promise.all([
      firstLine(bare).catch(({ message }: Error) => note(`node is left out: ${message}`)),
      firstLine(stock),
    ]);
    await client.mount("/store", `file://${store}`, { readOnly: true });
    const { state, failed } = await (await client.load("/store/model.safetensors", { to: "all" })).done();
    if (state !== "succeeded") throw new Error(`load ${state}: ${JSON.stringify(failed)}`);
    const inNode = (process: ServerProcess): Pick<Server, "cpu" | "mainThread"> => ({
      cpu: () => cpuSeconds(process),
      mainThread: () => threadSeconds(process).main,
    });
    const servers = new Map<string, Server>([
      ["headpond", { port: s3Port, head: signedHead(s3Port, "/store/model.safetensors"), ...inNode(worker.process) }],
    ]);
    if (barePort !== undefined) servers.set("node", { port: Number(barePort), head: plainHead, ...inNode(bare) });
    servers.set("node-http", { port: Number(stockPort), head: plainHead, ...inNode(stock), isSmallOnly: true });
    if (nginx !== undefined) servers.set("nginx", { port: nginx.port, head: plainHead, cpu: () => nginx.cpuSeconds() });
    const figures = new Map<string, Figures>(
      [...servers.keys()].map((name) => [name, { streams: [], ranges: [], cpu: [], mainThread: [], smallCpu: [] }]),
    );
    const requestsBefore = await masterRequests(master.http);
    let gets = 0;
    // The first turn warms up: a server runs for days, and the engine has compiled all that a request needs after some thousands.
    for (let i = 0; i <= runs; i++) {
      note(`turn ${i} of ${runs}`);
      const isWarmUp = i === 0 && runs > 1;
      for (const [name, server] of inTurn(servers, i)) {
        const { port, head } = server;
        const of = figures.get(name) as Figures;
        const small = rangeRequests(head, smallRequests, smallBytes, fileBytes);
        if (server.isSmallOnly === true || only === "cpu_us_per_small_get") {
          if (name === "headpond") gets += small.length;
          const smallCpu = await cpuPerRequestUs(server, connections, small);
          if (!isWarmUp) of.smallCpu.push(smallCpu);
          continue;
        }
        const whole = rangeRequests(head, 1, fileBytes, fileBytes);
        const parts = rangeRequests(head, isWarmUp ? warmUpRequests : requests, rangeBytes, fileBytes);
        const began = performance.now();
        await readRanges(port, 1, whole);
        const streamSeconds = (performance.now() - began) / 1000;
        const cpuBegan = server.cpu();
        const mainBegan = server.mainThread?.() ?? 0;
        const rangesBegan = performance.now();
        await readRanges(port, connections, parts);
        const rangeSeconds = (performance.now() - rangesBegan) / 1000;
        const rangeCpu = server.cpu() - cpuBegan;
        const rangeMain = (server.mainThread?.() ?? 0) - mainBegan;
        const smallCpu = await cpuPerRequestUs(server, connections, small);
        if (name === "headpond") gets += whole.length + parts.length + small.length;
        if (isWarmUp) continue;
        of.streams.push(fileBytes / streamSeconds);
        of.ranges.push(requests / rangeSeconds);
        const gb = (requests * rangeBytes) / 1e9;
        of.smallCpu.push(smallCpu);
        of.cpu.push(rangeCpu / gb);
        if (server.mainThread !== undefined) of.mainThread.push(rangeMain / gb);
      }
    }
    const measured = [
      ["bytes_per_s", "B/s", "streams", `GetObject of ${fileBytes / MiB} MiB, one stream`],
      ["ranges_per_s", "1/s", "ranges", `ranges of 8 MiB, ${connections} connections`],
      ["cpu_s_per_gb", "s/GB", "cpu", `ranges of 8 MiB, ${connections} connections`],
      ["main_thread_s_per_gb", "s/GB", "mainThread", `ranges of 8 MiB, ${connections} connections`],
      ["cpu_us_per_small_get", "us", "smallCpu", `ranges of 16 KiB, ${connections} connections`],
    ] as const;
    emit({
      metric: "master_requests_per_get",
      system: "headpond",
      value: ((await masterRequests(master.http)) - requestsBefore) / gets,
      unit: "1",
      runs: 1,
      conditions: `${gets} cached GETs; all requests except heartbeats`,
    });
    for (const [metric, unit, of, what] of measured) {
      const conditions = `${what}; page cache, client on the same machine, ${congestionControl()}`;
      const turns = new Map([...figures].map(([system, own]) => [system, own[of]]));
      emitTurns(emit, { metric, unit, conditions }, turns, ["nginx"]);
    }
  } finally {
    await client.close();
    await nginx?.close();
    await bare.stop();
    await stock.stop();
    await worker.process.stop();
    await master.process.stop();
  }
}

async function cpuPerRequestUs(
  server: Server,
  connections: number,
  requests: readonly RangeRequest[],
): Promise<number> {
  const began = server.cpu();
  await readRanges(server.port, connections, requests);
  return ((server.cpu() - began) / requests.length) * 1e6;
}

async function masterRequests(http: string): Promise<number> {
  const lines = (await (await fetch(`${http}/metrics`)).text()).split("\n");
  return lines
    .filter((line) => line.startsWith("headpond_rpc_requests_total") && !line.includes('"heartbeat"'))
    .reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}
