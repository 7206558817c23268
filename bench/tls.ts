/**
 * Benchmark of TLS: durable creates with and without it, and the CPU time of a cached read (default worker, and with
 * threads) compared with nginx over TLS. The sides of each pair alternate in one run, which cancels noise.
 */

import { readFileSync } from "node:fs";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect as connectTls } from "node:tls";
import { MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient, type TlsOptions } from "../src/client/connect.ts";
import type { StartedRole } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, runOutstanding } from "./lib/benchmark.ts";
import { makeCertificate, tlsEnvironment } from "./lib/certificates.ts";
import { startNginx } from "./lib/nginx.ts";
import { freePort, startMaster, startWorker, untilListening, withDirectory } from "./lib/processes.ts";
import { writeRandomFile } from "./lib/random-file.ts";
import { type ThreadSeconds, threadSeconds } from "./lib/thread-seconds.ts";

const outstanding = 256;
const peer = "nginx with TLS";

type Server = {
  readonly system: string;
  readonly port: number;
  readonly path: string;
  readonly used: () => ThreadSeconds;
  /** For one GB. */
  readonly samples: ThreadSeconds[];
};

export const tlsCost: Benchmark = {
  name: "tls",
  description: "cost of TLS: creates with and without it, and a cached read vs. nginx with TLS",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const tls = await makeCertificate(directory);
  const environment = { ...process.env, ...tlsEnvironment(tls) };
  for (const name of ["plain", "secure"]) await mkdir(join(directory, name));
  const plain = await startMaster(join(directory, "plain"));
  const secure = await startMaster(join(directory, "secure"), environment);
  const clients = [connect({ masters: plain.address }), connect({ masters: secure.address, tls })] as const;
  try {
    if (context.only?.endsWith("_per_gb") !== true) await compareCreates(context, clients);
    if (context.only === "creates_per_s") return;
    await compareReads(context, directory, { tls, environment, master: secure.address, client: clients[1] });
  } finally {
    await Promise.all(clients.map((client) => client.close()));
    await Promise.all([plain.process.stop(), secure.process.stop()]);
  }
}

async function compareCreates(
  { size, emit, note }: BenchmarkContext,
  clients: readonly [HeadpondClient, HeadpondClient],
): Promise<void> {
  const creates = bySize(size, { full: 20_000, quick: 5000, smoke: 300 });
  const runs = bySize(size, { full: 21, quick: 11, smoke: 1 });
  const rates: [number[], number[]] = [[], []];
  // The first round warms up.
  for (let i = 0; i <= runs; i++) {
    note(`creates, run ${i} of ${runs}`);
    for (const [which, client] of clients.entries()) {
      await client.mkdir(`/run-${i}`);
      const seconds = await runOutstanding(creates, outstanding, (n) => client.create(`/run-${i}/${n}`));
      if (i > 0) rates[which]?.push(creates / seconds);
    }
  }
  // One ratio per pair of turns, because a slow moment of the machine hits both turns, or one pair of many.
  const ratios = rates[1].map((rate, i) => rate / (rates[0][i] as number));
  emit({
    system: "headpond with TLS",
    metric: "creates_per_s",
    value: round(median(rates[1])),
    unit: "1/s",
    ratio: round(median(ratios)),
    against: "headpond without",
    runs,
    conditions: `durable (fsync), ${outstanding} outstanding on one connection, ${creates} a run`,
  });
}

async function compareReads(
  { size, emit, note }: BenchmarkContext,
  directory: string,
  cluster: {
    readonly tls: TlsOptions;
    readonly environment: NodeJS.ProcessEnv;
    readonly master: string;
    readonly client: HeadpondClient;
  },
): Promise<void> {
  const { tls, environment, master, client } = cluster;
  const fileBytes = bySize(size, { full: 1024, quick: 512, smoke: 16 }) * MiB;
  const runs = bySize(size, { full: 5, quick: 3, smoke: 1 });
  const store = join(directory, "store");
  await writeRandomFile(store, "model.safetensors", fileBytes);
  const start = (id: string, threads: number | "auto"): Promise<StartedRole> =>
    startWorker(directory, master, {}, id, environment, { threads });
  const workers = await Promise.all([start("w1", "auto"), start("w2", 2)]);
  const port = await freePort();
  const more = `listen 127.0.0.1:${port} ssl; ssl_certificate ${tls.certificate}; ssl_certificate_key ${tls.key};`;
  const nginx = await startNginx(directory, store, more);
  if (nginx === undefined) note("nginx is not installed: nothing to compare with");
  else await untilListening(port);
  try {
    // A worker is ready a moment before its master has registered it.
    while ((await client.workers()).workers.length < workers.length) await sleep(20);
    await client.mount("/store", `file://${store}`, { readOnly: true });
    const done = await (await client.load("/store/model.safetensors", { to: "all" })).done();
    if (done.state !== "succeeded") throw new Error(`load ${done.state}: ${JSON.stringify(done.failed)}`);
    const { file } = await client.location("/store/model.safetensors");
    const servers: Server[] = workers.map(({ process, ready }, i) => ({
      system: i === 0 ? "headpond with TLS" : "headpond with TLS, two threads",
      port: Number(ready.endpoints["data"]?.split(":")[1]),
      path: `/v1/files/${file.id}`,
      used: () => threadSeconds(process),
      samples: [],
    }));
    if (nginx !== undefined) {
      const used = (): ThreadSeconds => ({ main: nginx.cpuSeconds(), others: 0 });
      servers.push({ system: peer, port, path: "/model.safetensors", used, samples: [] });
    }
    for (let i = 0; i <= runs; i++) {
      note(`reads, run ${i} of ${runs}`);
      for (const server of servers) {
        const sample = await cpuPerGb(tls, server, fileBytes);
        if (i > 0) server.samples.push(sample);
      }
    }
    const conditions = `one HTTPS stream, ${fileBytes / MiB} MiB in page cache, CPU time of the server`;
    const recordMetric = (metric: string, pick: (sample: ThreadSeconds) => number): void => {
      const values = new Map(servers.map(({ system, samples }) => [system, median(samples.map(pick))]));
      for (const [system, value] of values) {
        const other = system === peer ? undefined : values.get(peer);
        const beside = other === undefined ? {} : { ratio: round(value / other), against: peer };
        emit({ system, metric, value: round(value), unit: "s/GB", ...beside, runs, conditions });
      }
    };
    recordMetric("cpu_s_per_gb", ({ main, others }) => main + others);
    recordMetric("main_thread_s_per_gb", ({ main }) => main);
  } finally {
    await nginx?.close();
    await Promise.all(workers.map(({ process }) => process.stop()));
  }
}

async function cpuPerGb(
  { ca, certificate, key }: TlsOptions,
  { port, path, used }: Server,
  bytes: number,
): Promise<ThreadSeconds> {
  const files = { ca: readFileSync(ca), cert: readFileSync(certificate), key: readFileSync(key) };
  const began = used();
  const got = await new Promise<number>((done, fail) => {
    let count = 0;
    const socket = connectTls({ host: "127.0.0.1", port, ...files });
    socket.on("data", (chunk) => {
      count += chunk.length;
    });
    socket.on("error", fail);
    socket.on("end", () => done(count));
    socket.on("secureConnect", () => socket.write(`GET ${path} HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n`));
  });
  if (got < bytes) throw new Error(`GET ${path}: ${got} bytes, not ${bytes}`);
  const { main, others } = used();
  return { main: (main - began.main) / (bytes / 1e9), others: (others - began.others) / (bytes / 1e9) };
}
