/**
 * One part of the `start-first` benchmark, run inside `runInNamespaces`. Prints one JSON line per result.
 *
 * Usage: `start-first-in-namespaces.ts DIRECTORY PART S5CMD START_MIB LINK_BYTES_PER_SECOND`
 */

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { WorkerId } from "../../src/base/ids.ts";
import { MiB } from "../../src/base/units.ts";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { digestHex } from "../../src/io/hash/hash.ts";
import { ProcessCluster } from "../../src/testing/processes/process-cluster.ts";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { headpondKeys } from "../../src/testing/processes/s3-clients.ts";
import { until } from "../../src/testing/processes/shaped-cluster.ts";
import { ShapedNetwork } from "../../src/testing/processes/shaped-network.ts";
import { type Result, round } from "./benchmark.ts";
import { firstLine } from "./processes.ts";
import { clientEnvironment, timeScript } from "./start-rig.ts";

const [directory = "", part = "", s5cmd = "", ...numbers] = process.argv.slice(2);
const [mib = 0, givenRate = 0] = numbers.map(Number);
/** Running to the end at the usual rate would take minutes. */
const bytesPerSecond = part === "together" ? 3 * givenRate : givenRate;
const largeFactor = 30;
/** The other work has the link for this long before the start. */
const headStartMs = 2000;
const secret = digestHex("sha256", crypto.randomUUID());
const small = ["b/alone", "b/beside-prefetch", "b/beside-start"] as const;
const large = "a/large";
/** The first start of new processes is slower, which would flatter the ratios. */
const warmUp = "b/warm-up";

const stack = new AsyncDisposableStack();
const network = ShapedNetwork.create({
  hosts: [
    ...["bucket", "holder", "home"].map((name) => ({ name })),
    ...["master", "n1", "n2"].map((name) => ({ name, region: part === "site" ? 1 : 0 })),
  ],
  regionLinkBytesPerSecond: bytesPerSecond,
});
const endpoint = await startBucket();
const bucketOptions = { endpoint, region: "us-east-1", ...headpondKeys };
try {
  await (part === "s5cmd" ? measureS5cmd() : measureHeadpond());
} finally {
  await stack.disposeAsync();
}
process.exit(0);

async function measureHeadpond(): Promise<void> {
  const { admin, as } = await startCluster("master", part === "peer" ? ["holder", "n1", "n2"] : ["n1", "n2"]);
  if (part === "site") {
    const home = await startCluster("home", ["holder"]);
    await home.admin.mount("/models", "s3://models", { options: bucketOptions });
    const options = { token: `hp_admin_${secret}` };
    await admin.mount("/models", `headpond://${network.address("holder")}:7080/models`, { options });
  } else await admin.mount("/models", "s3://models", { options: bucketOptions });
  if (part === "peer") await succeed(admin.load("/models", { to: "worker=holder" }));
  if (part === "apart") for (const node of ["n1", "n2"]) network.shape(node, bytesPerSecond);
  else if (part !== "site") network.shape(part === "peer" ? "holder" : "bucket", bytesPerSecond, 100 * bytesPerSecond);

  const [a, b] = [as("a"), as("b")];
  const start = (client: HeadpondClient, model: string): Promise<number> =>
    timed(() => client.acquireModel(`/models/${model}`, { worker: "n1" as WorkerId, holder: "engine" }));
  const prefetch = () => a.load(`/models/${large}`, { to: "worker=n1|n2" });
  const cancelAll = async (): Promise<void> => {
    for (const { id, state } of await admin.jobs()) if (state === "running") await admin.cancelJob(id);
    await sleep(headStartMs);
  };
  if (part === "together") {
    const both = () => Promise.all([succeed(prefetch()), sleep(headStartMs).then(() => start(b, small[1]))]);
    const seconds = await timed(both);
    const bytes = (largeFactor + 1) * mib * MiB;
    emit("together_over_link_time", seconds / (bytes / bytesPerSecond), "1");
    return emit("together_origin_amplification", Number(await (await fetch(`${endpoint}/sent`)).text()) / bytes, "1");
  }
  if (part === "apart") {
    const load = (model: string) => timed(() => succeed(b.load(`/models/${model}`, { to: "worker=n2" })));
    await load(warmUp);
    await sleep(headStartMs);
    const alone = await load(small[0]);
    await sleep(headStartMs);
    const earlier = load(small[1]);
    await sleep(headStartMs / 2);
    start(a, large).catch(() => {});
    emit("apart_prefetch_before_start", (await earlier) / alone, "1");
    await sleep(headStartMs);
    return emit("apart_prefetch_beside_start", (await load(small[2])) / alone, "1");
  }
  await start(b, warmUp);
  await sleep(headStartMs);
  const alone = await start(b, small[0]);
  emit(`${part}_alone`, alone, "s");
  await prefetch();
  await sleep(headStartMs);
  emit(`${part}_beside_prefetch`, (await start(b, small[1])) / alone, "1");
  await cancelAll();
  start(a, large).catch(() => {});
  await sleep(headStartMs);
  emit(`${part}_beside_start`, (await start(b, small[2])) / alone, "1");
}

/** One other `s5cmd` on the same node stands for both kinds of other work: it cannot tell them apart. */
async function measureS5cmd(): Promise<void> {
  network.shape("bucket", bytesPerSecond, 100 * bytesPerSecond);
  const environment = clientEnvironment(endpoint);
  // With its default parts of 50 MiB, the small model would get only two connections.
  const parts = ["-c", "16", "-p", "4"];
  const words = (model: string): string[] => [
    s5cmd,
    "cp",
    ...parts,
    `s3://models/${model}/*`,
    `${join(directory, model)}/`,
  ];
  const download = (model: string): Promise<number> =>
    timeScript(`'${words(model).join("' '")}'`, environment, network.prefix("n1"));
  const alone = await download(small[0]);
  const [command = "", ...args] = [...network.prefix("n1"), ...words(large)];
  const other = new ServerProcess("s5cmd", command, args, environment);
  stack.defer(() => other.stop("SIGKILL"));
  await sleep(headStartMs);
  const slowdown = (await download(small[1])) / alone;
  emit("bucket_alone", alone, "s", "s5cmd");
  for (const kind of ["prefetch", "start"]) emit(`bucket_beside_${kind}`, slowdown, "1", "s5cmd");
}

async function startBucket(): Promise<string> {
  const host = network.address("bucket");
  const models = [
    ...[...small, warmUp].map((name) => `${name}:2:${mib / 2}`),
    `${large}:10:${(largeFactor * mib) / 10}`,
  ];
  const script = join(import.meta.dirname, "generated-bucket.ts");
  const [command = "", ...args] = [...network.prefix("bucket"), process.execPath, script, host, ...models];
  const server = new ServerProcess("bucket", command, args, process.env);
  stack.defer(() => server.stop("SIGKILL"));
  return `http://${host}:${await firstLine(server)}`;
}

/** With access control, because teams come from credentials. */
async function startCluster(name: string, workers: readonly string[]) {
  const [initialTokenFile, tokenFile] = [join(directory, `${name}.token`), join(directory, `${name}.node-token`)];
  await writeFile(initialTokenFile, `hp_admin_${secret}`, { mode: 0o600 });
  await writeFile(tokenFile, secret, { mode: 0o600 });
  const processes = stack.use(new ProcessCluster(directory));
  const onHost = (id: string, access: object) => ({
    name: id,
    host: network.address(id),
    prefix: network.prefix(id),
    sections: { access, log: { level: "warn" } },
  });
  await processes.startMaster(onHost(name, { initialTokenFile, tokenFile }));
  const { masters } = processes;
  const startWorker = (id: string) =>
    processes.startWorker(id, {
      ...onHost(id, { tokenFile }),
      settings: { place: `shaped/region/zone/${id}`, files: "ready" },
    });
  await Promise.all(workers.map(startWorker));
  const as = (user: string): HeadpondClient => stack.use(connect({ masters, token: `hp_${user}_${secret}` }));
  const admin = as("admin");
  await until("all workers", 60_000, async () => (await admin.workers()).workers.length === workers.length);
  await admin.permissions.change({
    addCredentials: ["a", "b"].map((id) => ({ id, name: id, hash: digestHex("sha256", secret) })),
    grant: ["a", "b"].map((to) => ({ to, right: "load", path: `/models/${to}` })),
  });
  return { admin, as };
}

async function succeed(loading: ReturnType<HeadpondClient["load"]>): Promise<void> {
  const job = await (await loading).done();
  if (job.state !== "succeeded") throw new Error(JSON.stringify(job));
}

async function timed(work: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await work();
  return (performance.now() - beganMs) / 1000;
}

function emit(metric: string, value: number, unit: string, system = "headpond"): void {
  const conditions = `start of ${mib} MiB, other model of ${largeFactor * mib} MiB, link of ${bytesPerSecond / 1e6} MB/s`;
  console.log(JSON.stringify({ system, metric, value: round(value), unit, runs: 1, conditions } satisfies Result));
}
