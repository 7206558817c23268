/**
 * Benchmark of common S3 clients reading a cached object through the S3 gateway, compared with versitygw and nginx
 * (which checks no signatures). The client is usually the bottleneck, so the results show whether a server slows it
 * down.
 */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import {
  findS3Clients,
  headpondKeys,
  runS3Client,
  type S3Clients,
  type S3Keys,
  startS3Client,
} from "../src/testing/processes/s3-clients.ts";
import { findS3Server, startS3Server } from "../src/testing/processes/s3-server.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { startNginx } from "./lib/nginx.ts";
import { congestionControl, freePort, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { writeRandomTensors } from "./lib/random-file.ts";
import { rangeRequests, readRanges, signedHead } from "./lib/range-readers.ts";

export const s3Clients: Benchmark = {
  name: "s3-clients",
  description: "S3 gateway reads with boto3, s5cmd and the Run:ai streamer, vs. versitygw and nginx",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const bucket = "models";
const key = "model.safetensors";
const tensors = 16;
const warmUpRequests = 3000;
const warmUpBytes = 64 * 1024;
const readTimeoutMs = 120_000;
const script = fileURLToPath(new URL("lib/s3-get.py", import.meta.url));

type Server = { readonly endpoint: string; readonly keys: S3Keys };
type Client = {
  readonly metric: string;
  readonly what: string;
  readonly environment: keyof S3Clients;
  /** For `s3-get.py`. */
  readonly way: string;
};

const clients: readonly Client[] = [
  {
    metric: "boto3_bytes_per_s",
    what: "boto3, get_object",
    environment: "tools",
    way: "boto3",
  },
  {
    metric: "boto3_parts_bytes_per_s",
    what: "boto3, download_fileobj: parts of 8 MiB over 10 connections",
    environment: "tools",
    way: "boto3-parts",
  },
  {
    metric: "s5cmd_bytes_per_s",
    what: "s5cmd cat, its start included: parts of 50 MiB over 5 connections",
    environment: "tools",
    way: "s5cmd",
  },
  {
    metric: "runai_streamer_bytes_per_s",
    what: "Run:ai model streamer, into memory",
    environment: "streamer",
    way: "streamer",
  },
];

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const turns = bySize(size, { full: 48, quick: 6, smoke: 1 });
  const warmUpTurns = bySize(size, { full: 2, quick: 1, smoke: 0 });
  const tensorBytes = bySize(size, { full: 64, quick: 16, smoke: 1 }) * MiB;
  const chosen = clients.filter(({ metric }) => only === undefined || metric === only);
  if (chosen.length === 0)
    throw new Error(`no metric ${only}: there are ${clients.map((each) => each.metric).join(", ")}`);
  const environments = await findS3Clients();
  await writeRandomTensors(directory, key, tensors, tensorBytes);
  const store = join(directory, "served", bucket);
  await mkdir(store, { recursive: true });
  const master = await startMaster(directory);
  const port = await freePort();
  const worker = await startWorker(directory, master.address, { s3: `127.0.0.1:${port}` });
  const client = connect({ masters: [master.address] });
  const own = { endpoint: `http://127.0.0.1:${port}`, keys: headpondKeys };
  const servers = new Map<string, Server>([["headpond", own]]);
  const peers: { close(): Promise<void> }[] = [];
  try {
    await client.mount(`/${bucket}`, `file://${store}`);
    await upload(environments, join(directory, key), own);
    const { state, failed } = await (await client.load(`/${bucket}/${key}`, { to: "all" })).done();
    if (state !== "succeeded") throw new Error(`load ${state}: ${JSON.stringify(failed)}`);
    const nginx = await startNginx(directory, join(directory, "served"));
    if (nginx === undefined) note("nginx is left out: it is not installed");
    else {
      peers.push(nginx);
      servers.set("nginx", { endpoint: `http://127.0.0.1:${nginx.port}`, keys: headpondKeys });
    }
    const found = await findS3Server("versitygw");
    if ("missing" in found) note(`versitygw is left out: ${found.missing}`);
    else {
      const versitygw = await startS3Server(found);
      peers.push(versitygw);
      versitygw.makeBucket(bucket);
      servers.set("versitygw", { endpoint: versitygw.endpoint, keys: versitygw });
      await upload(environments, join(directory, key), { endpoint: versitygw.endpoint, keys: versitygw });
    }
    // Real servers run for days, and the JIT has compiled the request path after some thousand requests.
    const head = signedHead(port, `/${bucket}/${key}`);
    await readRanges(port, 8, rangeRequests(head, size === "smoke" ? 8 : warmUpRequests, warmUpBytes, tensorBytes));
    for (const { metric, what, environment, way } of chosen) {
      const python = environments[environment];
      if ("missing" in python) {
        note(`${what} is left out: ${python.missing}`);
        continue;
      }
      const rates = new Map([...servers.keys()].map((name) => [name, [] as number[]]));
      const reader = startReader(python.bin, way, own);
      try {
        // The first turns load what the client needs, and warm up the worker's JIT.
        for (let turn = 0; turn < warmUpTurns + turns; turn++) {
          if (turn % 10 === 0) note(`${what}: turn ${turn + 1} of ${warmUpTurns + turns}`);
          for (const [name, server] of inTurn(servers, turn)) {
            const seconds = await reader.read(server);
            if (turn >= warmUpTurns) rates.get(name)?.push((tensors * tensorBytes) / seconds);
          }
        }
      } finally {
        await reader.stop();
      }
      const held = `${(tensors * tensorBytes) / MiB} MiB in the page cache`;
      const conditions = `${what}; ${held}, client on the same machine, ${congestionControl()}`;
      emitTurns(emit, { metric, unit: "B/s", conditions }, rates, ["nginx", "versitygw"]);
    }
  } finally {
    await client.close();
    for (const peer of peers) await peer.close();
    await worker.process.stop();
    await master.process.stop();
  }
}

/** A client that stays, and reads the object whenever it is told to. `read` resolves with the seconds that it took. */
function startReader(
  bin: string,
  way: string,
  first: Server,
): { readonly read: (from: Server) => Promise<number>; readonly stop: () => Promise<void> } {
  const running = startS3Client(join(bin, "python"), [script, way, bucket, key], first.endpoint);
  const lines = createInterface({ input: running.stdout })[Symbol.asyncIterator]();
  // Its output shows when it has ended.
  running.child.stdin?.on("error", () => {});
  const read = async ({ endpoint, keys }: Server): Promise<number> => {
    const limit = setTimeout(() => running.child.kill("SIGKILL"), readTimeoutMs);
    running.child.stdin?.write(`${endpoint} ${keys.accessKeyId} ${keys.secretAccessKey}\n`);
    const line = await lines.next();
    clearTimeout(limit);
    if (line.done === true) throw new Error(`${way} gave up at ${endpoint}: ${running.log.slice(-2000)}`);
    const seconds = Number(line.value);
    if (!(seconds > 0)) throw new Error(`${way} printed no time: ${line.value}`);
    return seconds;
  };
  return { read, stop: () => running.stop() };
}

/** Uploads the object to an S3 server as its users would, so that the server knows its checksum. */
async function upload({ tools }: S3Clients, file: string, { endpoint, keys }: Server): Promise<void> {
  if ("missing" in tools) throw new Error(`there is no S3 client: ${tools.missing}`);
  const args = ["cp", file, `s3://${bucket}/${key}`];
  const { exitCode, stderr } = await runS3Client(join(tools.bin, "s5cmd"), args, endpoint, keys);
  if (exitCode !== 0) throw new Error(`the upload to ${endpoint} failed: ${stderr.slice(-2000)}`);
}
