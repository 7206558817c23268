/**
 * Benchmark of a cold read through a worker from a 1 GB/s origin: one reader compared with a direct read; the same with
 * a bucket's limit on each connection, compared with parallel direct reads; one reader while some connections stall; and
 * 64 concurrent readers. The origin counts its bytes. A warm-up excludes JIT compilation. `--only bytes_per_s` ends after
 * the first two parts.
 */

import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import { HttpClient } from "../src/io/http/client.ts";
import { NodeClock } from "../src/io/node-clock.ts";
import { ServerProcess } from "../src/testing/processes/role-process.ts";
import { polling } from "../src/testing/until.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { emitTurns } from "./lib/in-turns.ts";
import { cpuSeconds, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { touchMemory } from "./lib/touch-memory.ts";

const originBytesPerSecond = 1e9;
const readers = 64;
const directConnections = 16;
const until = polling({ timeoutMs: 30_000, intervalMs: 20 });

export const readMiss: Benchmark = {
  name: "read-miss",
  repeatsItself: true,
  description: "cold read through a worker with 1 and 64 readers, vs. reading the origin directly",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { size, only, emit, note } = context;
  const fileBytes = bySize(size, { full: 1024, quick: 512, smoke: 16 }) * MiB;
  const runs = context.runs ?? bySize(size, { full: 5, quick: 2, smoke: 1 });
  const script = fileURLToPath(new URL("lib/limited-origin.ts", import.meta.url));
  const origin = new ServerProcess("origin", process.execPath, [
    script,
    String(fileBytes),
    String(originBytesPerSecond),
  ]);
  const [line] = (await once(origin.stdout, "data")) as [Buffer];
  const originUrl = `http://127.0.0.1:${Number(line.toString())}`;
  const master = await startMaster(directory);
  const { address } = master;
  const worker = await startWorker(directory, address);
  const client = connect({ masters: [address] });
  const http = new HttpClient({ clock: new NodeClock(), limits: { connectionsPerOriginMax: readers + 1 } });
  try {
    await client.mount("/origin", `${originUrl}/`, { readOnly: true });
    await until("the worker has registered", async () => (await client.workers()).workers.length > 0);
    const conditions = `cold, ${fileBytes / MiB} MiB after another file, origin limited to 1 GB/s, three processes share the machine`;
    const compare = async (name: string, suffix: string, connections: number): Promise<number[]> => {
      const rates = { headpond: [] as number[], direct: [] as number[] };
      const cpu: number[] = [];
      const partBytes = fileBytes / connections;
      const readPart = (_: unknown, part: number) => readAll(http, `${originUrl}/${name}`, partBytes, part * partBytes);
      for (let i = 0; i < runs; i++) {
        note(`bytes_per_s${suffix}, run ${i + 1} of ${runs}`);
        rates.direct.push(fileBytes / (await timed(() => Promise.all(Array.from({ length: connections }, readPart)))));
        await touchMemory(fileBytes);
        const cpuBegan = cpuSeconds(worker.process);
        rates.headpond.push(fileBytes / (await timed(() => readThrough(`/origin/${name}-${i}`))));
        cpu.push((cpuSeconds(worker.process) - cpuBegan) / (fileBytes / 1e9));
        await client.free(`/origin/${name}-${i}`);
      }
      emitTurns(emit, { metric: `bytes_per_s${suffix}`, unit: "B/s", conditions }, new Map(Object.entries(rates)), [
        "direct",
      ]);
      emitTurns(emit, { metric: `cpu_s_per_gb${suffix}`, unit: "s/GB", conditions }, new Map([["headpond", cpu]]), []);
      return rates.headpond;
    };
    await readThrough("/origin/before");
    await client.free("/origin/before");
    const through = await compare("one", "", 1);
    await compare("bucket", "_bucket", directConnections);
    if (only === "bytes_per_s") return;

    note("one reader, and one connection in 40 crawls");
    await touchMemory(fileBytes);
    const late = fileBytes / (await timed(() => readThrough("/origin/late")));
    emit({
      system: "headpond",
      metric: "bytes_per_s_slow_connections",
      value: round(late),
      unit: "B/s",
      ratio: round(late / median(through)),
      against: "headpond, all connections fast",
      runs: 1,
      conditions: `one in 40 requests gives 100 kB/s from its half on; ${conditions}`,
    });

    note(`${readers} readers at once`);
    const before = await originCount(originUrl);
    const seconds = await timed(async () => {
      await Promise.all(Array.from({ length: readers }, () => readThrough("/origin/many")));
    });
    const sent = (await originCount(originUrl)) - before;
    emit({
      system: "headpond",
      metric: "origin_amplification",
      value: round(sent / fileBytes),
      unit: "1",
      runs: 1,
      conditions: `${readers} readers at once of one cold file; counted by the origin`,
    });
    emit({
      system: "headpond",
      metric: "bytes_per_s_readers_64",
      value: round((readers * fileBytes) / seconds),
      unit: "B/s",
      runs: 1,
      conditions: `summed over ${readers} readers, ${conditions}`,
    });
  } finally {
    await http.close();
    await client.close();
    await worker.process.stop();
    await master.process.stop();
    await origin.stop();
  }

  async function readThrough(path: string): Promise<void> {
    const { id } = (await client.open(path)).descriptor;
    const data = (await client.workers()).workers[0]?.data ?? "";
    await readAll(http, `http://${data}/v1/files/${id}`, fileBytes);
  }
}

async function timed(task: () => Promise<unknown>): Promise<number> {
  const began = performance.now();
  await task();
  return (performance.now() - began) / 1000;
}

/** With the client that workers and gateways use themselves: with node:http the reader would be what is measured (1.8 CPU s/GB). */
async function readAll(http: HttpClient, url: string, bytes: number, from?: number): Promise<void> {
  const headers = from === undefined ? {} : { range: `bytes=${from}-${from + bytes - 1}` };
  const response = await http.request({ method: "GET", url, headers });
  let count = 0;
  await response.consume((chunk) => {
    count += chunk.length;
  });
  if (count !== bytes) throw new Error(`${url}: status ${response.status}, ${count} bytes, not ${bytes}`);
}

async function originCount(url: string): Promise<number> {
  const response = await fetch(`${url}/count`);
  return ((await response.json()) as { sentBytes: number }).sentBytes;
}
