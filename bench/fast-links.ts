/**
 * The serial sections of a worker at the rates of fast links. Real workers make every decision and send every message,
 * but move no payload (lib/no-payload.ts), so two cores reach tens of Gbit/s. `--only` takes `load`, `ring` or `stream`.
 *
 * Conditions: the workers run from the sources, without TLS or digests, with the concurrency of 24 I/O threads. The
 * bucket gives each connection 90 MB/s. The first round warms up. Decisions that depend on full sockets are not covered.
 */

import { readdirSync, statSync } from "node:fs";
import { connect as connectSocket, type Socket } from "node:net";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { GiB, MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { freePorts, ServerProcess, startConfiguredRole } from "../src/testing/processes/role-process.ts";
import { headpondKeys } from "../src/testing/processes/s3-clients.ts";
import { polling } from "../src/testing/until.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, summary } from "./lib/benchmark.ts";
import { emptyShardNames, wireBytesOf } from "./lib/payload-scale.ts";
import { firstLine, startMaster, withDirectory } from "./lib/processes.ts";
import { threadSeconds } from "./lib/thread-seconds.ts";

export const fastLinks: Benchmark = {
  name: "fast-links",
  description: "main-thread time per GB of a load, a ring and a stream without payload, vs. the budget of 100 Gbit/s",
  run: async (context) => {
    for (const kind of kinds) {
      if (context.only?.startsWith(kind) !== false) await withDirectory((directory) => run(context, kind, directory));
    }
  },
};

const kinds = ["load", "ring", "stream"] as const;
const shards = emptyShardNames(16);
const concurrency = 192;
const streamConnections = 64;
const rangeBytes = 8 * MiB;
/** At this cost, 100 Gbit/s take all of one thread. */
const budgetSecondsPerGb = 0.08;
const sampleMs = 250;
const until = polling({ timeoutMs: 30_000, intervalMs: 50 });
const pathOf = (relative: string): string => fileURLToPath(new URL(relative, import.meta.url));

async function run({ size, emit, note }: BenchmarkContext, kind: (typeof kinds)[number], directory: string) {
  const shardBytes = bySize(size, { full: 2 * GiB, quick: 2 * GiB, smoke: 128 * MiB });
  const runs = bySize(size, { full: 3, quick: 1, smoke: 1 });
  const gigabytes = (shards.length * shardBytes) / 1e9;
  await using started = new AsyncDisposableStack();
  const own = (server: ServerProcess): ServerProcess => started.adopt(server, () => server.stop("SIGKILL"));
  const bucketArgs = [pathOf("lib/empty-bucket.ts"), String(shards.length), String(shardBytes)];
  const endpoint = `http://127.0.0.1:${await firstLine(own(new ServerProcess("bucket", process.execPath, bucketArgs)))}`;
  const master = await startMaster(directory);
  own(master.process);
  const workers: ServerProcess[] = [];
  let s3Port = 0;
  for (const id of kind === "ring" ? ["w1", "w2", "w3"] : ["w1"]) {
    const worker = await startWorkerWithoutPayload(directory, id, master.address);
    workers.push(own(worker.server));
    s3Port = worker.s3Port;
  }
  const client = started.use(connect({ masters: [master.address] }));
  await until("the workers are live", async () => (await client.workers()).workers.length === workers.length);
  const rounds: { rate: number; cost: number; files: number }[] = [];
  for (let turn = 0; turn <= runs; turn++) {
    const model = `/round${turn}/acme/model`;
    const options = { endpoint, region: "us-east-1", ...headpondKeys };
    await client.mount(`/round${turn}`, `s3://round${turn}`, { options });
    const before = workers.map((worker) => threadSeconds(worker).main);
    const beganMs = performance.now();
    const transfer = kind === "stream" ? stream(s3Port, model, shardBytes) : load(client, model);
    const files = await filesWrittenAtOnce(join(directory, "w1"), transfer);
    const rate = (gigabytes * 1e12) / (performance.now() - beganMs);
    const cost = Math.max(...workers.map((worker, i) => threadSeconds(worker).main - (before[i] ?? 0))) / gigabytes;
    note(`${kind}, round ${turn}: ${round(rate / 125e6)} Gbit/s, ${round(cost)} s/GB, ${files} files at once`);
    if (turn > 0) rounds.push({ rate, cost, files });
    await client.free(model);
  }
  const common = {
    system: "headpond",
    conditions: `${shards.length} shards of ${shardBytes / MiB} MiB, no payload`,
  };
  const figure = (name: keyof (typeof rounds)[number]) => summary(rounds.map((each) => each[name]));
  const cost = { ...common, metric: `${kind}_main_s_per_gb`, unit: "s/GB", ...figure("cost") };
  emit({ ...cost, ratio: round(cost.value / budgetSecondsPerGb), against: "100 Gbit/s" });
  emit({ ...cost, system: "100 Gbit/s", ...summary(rounds.map(() => budgetSecondsPerGb)) });
  emit({ ...common, metric: `${kind}_bytes_per_s`, ...figure("rate"), unit: "B/s" });
  emit({ ...common, metric: `${kind}_files_at_once`, ...figure("files"), unit: "files" });
}

async function startWorkerWithoutPayload(directory: string, id: string, master: string) {
  const [data, http, s3Port = 0] = await freePorts(3);
  const worker = {
    id,
    masters: [master],
    advertise: "127.0.0.1",
    dirs: [{ path: join(directory, id), capacity: "100GiB" }],
    data: `127.0.0.1:${data}`,
    http: `127.0.0.1:${http}`,
    originConcurrency: concurrency,
    peerConcurrency: concurrency,
  };
  const config = { worker, gateways: { s3: `127.0.0.1:${s3Port}`, s3Anonymous: "read" }, log: { level: "warn" } };
  const preload = `--import=${new URL("lib/no-payload.ts", import.meta.url).href}`;
  const { process: server } = await startConfiguredRole(id, "worker", directory, config, {
    program: [process.execPath, pathOf("../bin/headpond")],
    environment: { ...process.env, NODE_OPTIONS: `${process.env["NODE_OPTIONS"] ?? ""} ${preload}` },
  });
  server.child.stderr?.pipe(process.stderr, { end: false });
  return { server, s3Port };
}

async function load(client: HeadpondClient, model: string): Promise<void> {
  const { state, failed } = await (await client.load(model)).done();
  if (state !== "succeeded") throw new Error(`load ${state}: ${JSON.stringify(failed)}`);
}

/** Reads the shards in turn, in parallel ranges. */
async function stream(port: number, model: string, shardBytes: number): Promise<void> {
  const sockets = Array.from({ length: streamConnections }, () =>
    connectSocket(port, "127.0.0.1").setNoDelay().setEncoding("latin1"),
  );
  try {
    for (const name of shards) {
      let next = 0;
      const reads = sockets.map(async (socket) => {
        while (next < shardBytes) {
          socket.write(
            `GET ${model}/${name} HTTP/1.1\r\nHost: a\r\nRange: bytes=${next}-${next + rangeBytes - 1}\r\n\r\n`,
          );
          next += rangeBytes;
          await receiveRange(socket);
        }
      });
      await Promise.all(reads);
    }
  } finally {
    for (const socket of sockets) socket.destroy();
  }
}

function receiveRange(socket: Socket): Promise<void> {
  return new Promise((resolve, reject) => {
    let text = "";
    const fail = (): void => reject(new Error(`the gateway answered: ${text.slice(0, 1000)}`));
    const take = (chunk: string): void => {
      text += chunk;
      if (!text.startsWith("HTTP/1.1 206")) return fail();
      if (text.length - text.indexOf("\r\n\r\n") - 4 < wireBytesOf(rangeBytes)) return;
      socket.off("data", take).off("close", fail);
      resolve();
    };
    socket.on("data", take).once("close", fail);
  });
}

/** The median number of data files that change between two samples, while any does. */
async function filesWrittenAtOnce(cache: string, transfer: Promise<void>): Promise<number> {
  const counts: number[] = [];
  const timer = setInterval(() => {
    const sinceMs = Date.now() - sampleMs;
    const names = readdirSync(cache, { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".data"));
    const written = names.filter(
      (name) => (statSync(join(cache, name), { throwIfNoEntry: false })?.mtimeMs ?? 0) > sinceMs,
    );
    if (written.length > 0) counts.push(written.length);
  }, sampleMs);
  await transfer.finally(() => clearInterval(timer));
  return counts.length === 0 ? 0 : median(counts);
}
