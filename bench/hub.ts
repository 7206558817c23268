/**
 * Benchmark of the Hub mirror on three workers: 50 concurrent clients on a cold model, a second revision that shares
 * most files, and a fork. Then a warm download with the stock client, compared with nginx. The Hub is the tests' fake.
 */

import { mkdir, utimes, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { Random } from "../src/base/random.ts";
import { MiB } from "../src/base/units.ts";
import { type FakeHub, startFakeHub } from "../src/testing/hub/fake-hub.ts";
import { clientEnvironment, pythonClient, run as runProgram } from "../src/testing/processes/hf-clients.ts";
import { freePorts } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, median, round } from "./lib/benchmark.ts";
import { startNginx } from "./lib/nginx.ts";
import { cpuSeconds, startMaster, startWorker, withDirectory } from "./lib/processes.ts";

const clients = 50;
const files = 20;
const workers = 3;
const triesMax = 6;
const name = "acme/falls";

type Model = Record<string, Uint8Array>;

export const hub: Benchmark = {
  name: "hub",
  description: "Hub mirror: 50 cold clients, a second revision, a fork, and a warm download vs. nginx",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { size, emit, note } = context;
  const fileBytes = bySize(size, { full: 16, quick: 4, smoke: 0.25 }) * MiB;
  const random = new Random(18);
  const model: Model = {};
  for (let i = 0; i < files; i++) model[`model-${i}.safetensors`] = random.bytes(fileBytes);
  const bytes = files * fileBytes;
  const origin = await startFakeHub();
  const master = await startMaster(directory);
  const ports = await freePorts(workers);
  const environment = { ...process.env, HEADPOND_HUB_ENDPOINT: origin.endpoint };
  const running = await Promise.all(
    ports.map((port, i) =>
      startWorker(directory, master.address, { hf: `127.0.0.1:${port}` }, `w${i + 1}`, environment),
    ),
  );
  const mirrors = ports.map((port) => `http://127.0.0.1:${port}`);
  try {
    const first = origin.addCommit(name, model);
    const conditions = `${files} files of ${round(fileBytes / 1e6)} MB; Hub, master, workers and clients share the machine`;
    const cpu = (): number => [master, ...running].reduce((sum, { process: each }) => sum + cpuSeconds(each), 0);
    const common = { system: "headpond", runs: 1, conditions };
    const cpuBegan = cpu();
    const { firstByteMs } = await readAll(mirrors, { repository: name, revision: first }, clients, note);
    emit({ ...common, metric: "origin_per_model", value: round(moved(origin) / bytes), unit: "ratio" });
    note(`${round(cpu() - cpuBegan)} s of CPU time, master and workers`);
    const ofHub = await firstByteOf(origin.endpoint, name);
    emit({ ...common, metric: "first_byte_after_hub_s", value: round((firstByteMs - ofHub) / 1000), unit: "s" });

    origin.requests.length = 0;
    const second = origin.addCommit(name, { "model-0.safetensors": random.bytes(fileBytes) });
    await readAll(mirrors, { repository: name, revision: second }, workers, note);
    emit({ ...common, metric: "second_revision_moved", value: round(moved(origin) / bytes), unit: "ratio" });
    origin.requests.length = 0;
    const fork = origin.addCommit("other/fork", model);
    await readAll(mirrors, { repository: "other/fork", revision: fork }, workers, note);
    emit({ ...common, metric: "fork_moved", value: round(moved(origin) / bytes), unit: "ratio" });
    await warm(context, directory, { origin, mirror: mirrors[0] as string, bytes, conditions });
  } finally {
    for (const { process: worker } of running) await worker.stop();
    await master.process.stop();
    await origin.close();
  }
}

/** All files of a model by each of `count` clients, spread over the mirrors: HEAD, then GET, eight at once, as stock clients do. */
async function readAll(
  mirrors: readonly string[],
  { repository, revision }: { readonly repository: string; readonly revision: string },
  count: number,
  note: (text: string) => void,
): Promise<{ readonly firstByteMs: number }> {
  const began = performance.now();
  let firstByteMs = Number.POSITIVE_INFINITY;
  const read = async (mirror: string): Promise<void> => {
    const info = (await (await ok(`${mirror}/api/models/${repository}/revision/${revision}`)).json()) as {
      readonly siblings: readonly { readonly rfilename: string }[];
    };
    const names = info.siblings.map(({ rfilename }) => rfilename);
    const client = async (): Promise<void> => {
      for (let file = names.pop(); file !== undefined; file = names.pop()) {
        const url = `${mirror}/${repository}/resolve/${revision}/${file}`;
        const beganMs = performance.now();
        await ok(url, "HEAD");
        const body = (await ok(url)).body as ReadableStream<Uint8Array>;
        let first = true;
        for await (const _ of body) {
          if (first) firstByteMs = Math.min(firstByteMs, performance.now() - beganMs);
          first = false;
        }
      }
    };
    await Promise.all(Array.from({ length: 8 }, client));
  };
  await Promise.all(Array.from({ length: count }, (_, i) => read(mirrors[i % mirrors.length] as string)));
  note(`${count} clients have ${repository} after ${round((performance.now() - began) / 1000)} s`);
  return { firstByteMs };
}

/** How long the Hub itself takes. */
async function firstByteOf(endpoint: string, repository: string): Promise<number> {
  const url = `${endpoint}/${repository}/resolve/main/model-1.safetensors`;
  const began = performance.now();
  const body = (await ok(url)).body as ReadableStream<Uint8Array>;
  const reader = body.getReader();
  await reader.read();
  await reader.cancel();
  return performance.now() - began;
}

/** Bytes of files that have left the Hub. */
function moved({ requests }: FakeHub): number {
  return requests.reduce((sum, { server, headers }) => {
    const range = server === "cdn" ? /bytes=(\d+)-(\d+)/.exec(headers.range ?? "") : null;
    return range === null ? sum : sum + Number(range[2]) - Number(range[1]) + 1;
  }, 0);
}

type Warm = {
  readonly origin: FakeHub;
  readonly mirror: string;
  readonly bytes: number;
  readonly conditions: string;
};

async function warm(
  { size, emit, note }: BenchmarkContext,
  directory: string,
  { origin, mirror, bytes, conditions }: Warm,
): Promise<void> {
  const client = await pythonClient("hf-2.10.0", ["huggingface_hub==2.10.0"]);
  if ("missing" in client) return note(`no warm download: ${client.missing}`);
  const root = join(directory, "static");
  await writeStaticMirror(root, mirror);
  const nginx = await startNginx(directory, root, staticHeaders(await commitOf(mirror)));
  if (nginx === undefined) note("no nginx here: the warm download stands alone");
  const runs = bySize(size, { full: 5, quick: 3, smoke: 1 });
  const seconds: { readonly headpond: number[]; readonly nginx: number[] } = { headpond: [], nginx: [] };
  const download = async (endpoint: string): Promise<number> => {
    const home = join(directory, `home-${Math.random()}`);
    const began = performance.now();
    const env = clientEnvironment(endpoint, home);
    const result = await runProgram(join(client.bin, "hf"), ["download", name], { env, timeoutMs: 300_000 });
    if (result.exitCode !== 0) throw new Error(`hf download from ${endpoint}: ${result.stderr}`);
    return (performance.now() - began) / 1000;
  };
  origin.requests.length = 0;
  try {
    for (let i = 0; i < runs; i++) {
      seconds.headpond.push(await download(mirror));
      if (nginx !== undefined) seconds.nginx.push(await download(`http://127.0.0.1:${nginx.port}`));
      note(`warm: ${round(seconds.headpond[i] as number)} s, nginx ${round(seconds.nginx[i] ?? Number.NaN)} s`);
    }
  } finally {
    await nginx?.close();
  }
  const rate = (values: readonly number[]): number => bytes / 1e6 / median(values);
  const peers = new Map(nginx === undefined ? [] : [["nginx", rate(seconds.nginx)]]);
  const result = { metric: "warm_mb_per_s", unit: "MB/s", runs, conditions: `hf download (2.10.0); ${conditions}` };
  emitBeside(emit, { ...result, system: "headpond", value: rate(seconds.headpond) }, peers);
  if (nginx !== undefined) emit({ ...result, system: "nginx", value: round(rate(seconds.nginx)) });
}

/** What the stock client asks for, as files; the headers come from nginx. */
async function writeStaticMirror(root: string, mirror: string): Promise<void> {
  const commit = await commitOf(mirror);
  const answers = [
    [`api/models/${name}/revision/main`, `/api/models/${name}/revision/main`],
    [`api/models/${name}/tree/${commit}`, `/api/models/${name}/tree/${commit}?recursive=true&expand=false`],
    ...Array.from({ length: files }, (_, i) => {
      const path = `${name}/resolve/${commit}/model-${i}.safetensors`;
      return [path, `/${path}`] as const;
    }),
  ] as const;
  for (const [number, [file, path]] of answers.entries()) {
    await mkdir(dirname(join(root, file)), { recursive: true });
    await writeFile(join(root, file), Buffer.from(await (await ok(mirror + path)).arrayBuffer()));
    // nginx makes ETags of time and size, and the client fetches what has the same one only once.
    await utimes(join(root, file), number + 1, number + 1);
  }
}

function staticHeaders(commit: string): string {
  return `default_type application/json; add_header X-Repo-Commit ${commit}; etag on;`;
}

async function commitOf(mirror: string): Promise<string> {
  return ((await (await ok(`${mirror}/api/models/${name}/revision/main`)).json()) as { readonly sha: string }).sha;
}

/** A busy mirror is asked again, as stock clients do. */
async function ok(url: string, method = "GET"): Promise<Response> {
  for (let left = triesMax; ; left--) {
    const response = await fetch(url, { method });
    if (response.ok) return response;
    const text = await response.text();
    if (response.status !== 429 || left <= 1) throw new Error(`${method} ${url}: ${response.status} ${text}`);
    await setTimeout(1000 * Number(response.headers.get("retry-after") ?? 1));
  }
}
