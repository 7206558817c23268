/** The parts of the `start` benchmark: a model, its bucket, a node with default settings, and timed shell commands. */

import { glob, mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { shell } from "../../src/base/shell.ts";
import { MiB } from "../../src/base/units.ts";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import type { NodeTlsOptions } from "../../src/io/tls/options.ts";
import {
  freePortBlock,
  freePorts,
  headpondBin,
  ServerProcess,
  startConfiguredRole,
  startRole,
} from "../../src/testing/processes/role-process.ts";
import { headpondKeys, s3ClientEnvironment } from "../../src/testing/processes/s3-clients.ts";
import { polling } from "../../src/testing/until.ts";
import { firstLine, linesUntilEnd } from "./processes.ts";
import { writeRandomTensors } from "./random-file.ts";

export const shardNames = [1, 2, 3, 4].map((n) => `model-0000${n}-of-00004.safetensors`);
export const headpond = `'${process.execPath}' '${headpondBin}'`;

export type Bucket = AsyncDisposable & { readonly endpoint: string; readonly options: Record<string, string> };

/** The command in `bin` is a Python wrapper, whose start would count against every transfer. */
export async function nativeS5cmd(bin: string): Promise<string> {
  for await (const path of glob(join(bin, "../lib/*/site-packages/s5cmd/bin/s5cmd"))) return path;
  return join(bin, "s5cmd");
}

export async function writeShards(directory: string, shardBytes: number): Promise<void> {
  await mkdir(directory);
  await writeFile(join(directory, "config.json"), "{}");
  for (const name of shardNames) await writeRandomTensors(directory, name, shardBytes / MiB, MiB);
}

export type BucketOptions = {
  readonly tls?: NodeTlsOptions | undefined;
  readonly bytesPerSecond?: number;
  readonly linkBytesPerSecond?: number;
};

/** See paced-bucket.ts. `options` mount it. */
export async function startBucket(
  directory: string,
  digests: readonly string[],
  host = "127.0.0.1",
  prefix: readonly string[] = [],
  { tls, bytesPerSecond, linkBytesPerSecond }: BucketOptions = {},
): Promise<Bucket> {
  const [command, ...args] = [...prefix, process.execPath, join(import.meta.dirname, "paced-bucket.ts")];
  const server = new ServerProcess("bucket", command, [...args, host, directory, ...digests], {
    ...process.env,
    BUCKET_CERTIFICATE: tls?.certificate,
    BUCKET_KEY: tls?.key,
    BUCKET_BYTES_PER_SECOND: bytesPerSecond?.toString(),
    BUCKET_LINK_BYTES_PER_SECOND: linkBytesPerSecond?.toString(),
  });
  const endpoint = `${tls ? "https" : "http"}://${host}:${await firstLine(server)}`;
  return {
    endpoint,
    options: { endpoint, region: "us-east-1", ...headpondKeys, ...(tls && { ca: tls.ca }) },
    [Symbol.asyncDispose]: () => server.stop(),
  };
}

type NodeOptions = {
  /** Of the node's own process. */
  readonly prefix?: readonly string[];
  /** Further workers of the region, each in a process of its own. No user has a cluster without them. */
  readonly idleWorkers?: number;
};

/** Runs `headpond up` among idle workers, with the bucket at `/models` unless the directory has been used before. */
export async function startNode(
  directory: string,
  mount: { readonly bucket: Bucket; readonly digest: string } | undefined,
  { prefix = [], idleWorkers = 3 }: NodeOptions = {},
) {
  await using stack = new AsyncDisposableStack();
  const args = ["up", "--dir", directory, "--port-base", String(await freePortBlock(30)), "--hub", "off"];
  const { process: server, ready } = await startRole("up", args, { prefix });
  stack.defer(() => server.stop("SIGKILL"));
  const masters = [...(ready.masters ?? [])];
  await using client = connect({ masters });
  if (mount !== undefined) await client.mount("/models", `s3://${mount.digest}`, { options: mount.bucket.options });
  await Promise.all(
    Array.from({ length: idleWorkers }, async (_, i) =>
      stack.use(await addWorker(directory, masters, `idle-${i + 1}`)),
    ),
  );
  await untilLive(client, "worker-1");
  const environment = {
    ...clientEnvironment(ready.endpoints["s3"] ?? ""),
    HEADPOND_MASTERS: masters.join(","),
    HEADPOND_WORKER_ID: "worker-1",
  };
  const started = stack.move();
  return {
    server,
    masters,
    data: ready.endpoints["data"],
    environment,
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  };
}

/** Starts a worker in the region of `startNode`, and waits until it is live. `ports`: those of a former worker. */
export async function addWorker(
  directory: string,
  masters: readonly string[],
  id: string,
  { ports, prefix = [] }: { readonly ports?: readonly number[] | undefined; readonly prefix?: readonly string[] } = {},
) {
  const own = ports ?? (await freePorts(3));
  const [data, http, s3] = own.map((port) => `127.0.0.1:${port}`);
  const place = `local/local/local/${id}`;
  const worker = { id, masters, advertise: "127.0.0.1", place, files: "ready", dirs: [{ path: join(directory, id) }] };
  const config = { worker: { ...worker, data, http }, gateways: { s3 } };
  const { process: server } = await startConfiguredRole(id, "worker", directory, config, { prefix });
  await using client = connect({ masters: [...masters] });
  await untilLive(client, id);
  return { id, ports: own, s3: `http://${s3}`, [Symbol.asyncDispose]: () => server.stop("SIGKILL") };
}

async function untilLive(client: HeadpondClient, worker: string): Promise<void> {
  await polling({ timeoutMs: 30_000, intervalMs: 20 })(`${worker} is live`, async () =>
    (await client.cluster()).workers.some(({ id, state }) => id === worker && state === "live"),
  );
}

export function clientEnvironment(endpoint: string): NodeJS.ProcessEnv {
  const { PATH, HOME } = process.env;
  return { PATH, HOME, HEADPOND_HUB_ENDPOINT: "off", ...s3ClientEnvironment(endpoint, headpondKeys) };
}

/** Runs a shell script, and returns its seconds. Throws if it fails. */
export async function timeScript(
  script: string,
  environment: NodeJS.ProcessEnv,
  prefix: readonly string[] = [],
): Promise<number> {
  const [command, ...args] = [...prefix, "bash", "-euc", script];
  const beganMs = performance.now();
  await linesUntilEnd(new ServerProcess(script, command, args, environment));
  return (performance.now() - beganMs) / 1000;
}

/** The script that stands for an engine: it reads every shard in turn. */
export function readShards(directory: string): string {
  return `cd "${directory}"; cat ${shardNames.join(" ")} > /dev/null`;
}

/** A command that runs `script` under `headpond run`. The script finds the model in `$HEADPOND_MODEL_DIR`. */
export function underRun(model: string, script = readShards("$HEADPOND_MODEL_DIR")): string {
  return `${headpond} ${shell`run ${model} -- sh -euc ${script}`}`;
}
