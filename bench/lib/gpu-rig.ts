/**
 * The parts of `gpu-node`, on one machine. With eight cores or more, a quarter of them stands for the other machines and
 * runs the bucket, the master and a peer. The rest is the node: its worker, its commands and its engine.
 */

import { randomBytes } from "node:crypto";
import { mkdtempDisposable, readdir, writeFile } from "node:fs/promises";
import { availableParallelism } from "node:os";
import { extname, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../src/base/units.ts";
import { connect } from "../../src/client/connect.ts";
import { ProcessCluster } from "../../src/testing/processes/process-cluster.ts";
import { freePorts, headpondBin, ServerProcess } from "../../src/testing/processes/role-process.ts";
import { headpondKeys } from "../../src/testing/processes/s3-clients.ts";
import { polling } from "../../src/testing/until.ts";
import { makeCertificate, tlsEnvironment } from "./certificates.ts";
import { firstLine, linesUntilEnd } from "./processes.ts";
import { clientEnvironment } from "./start-rig.ts";
import type { BucketStats } from "./tensor-bucket.ts";

export type Scheme = "http" | "https";
/** A loader of gpu-load.py, and the streamer's settings without their prefix. */
export type Loader = {
  readonly name: "mmap" | "streamer" | "streamer-host";
  readonly settings?: Record<string, string>;
};
export type GpuRig = Awaited<ReturnType<typeof startGpuRig>>;
export type GpuCluster = Awaited<ReturnType<typeof startGpuCluster>>;

type RigOptions = {
  readonly directory: string;
  readonly python: string;
  /** The directory of the streamer's Python packages. */
  readonly packages: string;
  readonly tensorsPerShard: number;
  readonly tensorBytes: number;
};

const modelPath = "/models/acme/model";
const cores = availableParallelism();
export const remoteCores = cores < 8 ? 0 : Math.floor(cores / 4);
const onRemote = remoteCores === 0 ? [] : ["taskset", "-c", `0-${remoteCores - 1}`];
const onNode = remoteCores === 0 ? [] : ["taskset", "-c", `${remoteCores}-${cores - 1}`];
const until = polling({ timeoutMs: 120_000, intervalMs: 50 });

export async function startGpuRig({ directory, python, packages, tensorsPerShard, tensorBytes }: RigOptions) {
  const modelBytes = 4 * tensorsPerShard * tensorBytes;
  const tls = await makeCertificate(directory);
  const pattern = join(directory, "pattern");
  // No block size divides its length, so a block in the wrong place has wrong bytes.
  await writeFile(pattern, randomBytes(4 * MiB + 7));
  const ports = await freePorts(2);
  const endpoints = { http: `http://127.0.0.1:${ports[0]}`, https: `https://127.0.0.1:${ports[1]}` };
  // In a pack, it is JavaScript.
  const script = join(import.meta.dirname, `tensor-bucket${extname(import.meta.filename)}`);
  const args = [...ports, tls.certificate, tls.key, pattern, tensorsPerShard, tensorBytes];
  const bucket = spawn("the bucket", [...onRemote, process.execPath, script, ...args.map(String)], process.env);
  await firstLine(bucket);
  return {
    directory,
    modelBytes,
    tls,
    endpoints,
    bucket,
    takeStats: async () => (await (await fetch(`${endpoints.http}/stats`)).json()) as BucketStats,

    /** Starts an engine, up to where it would read its weights. `endpoint` serves its s3:// URLs. */
    async startEngine({ name, settings = {} }: Loader, endpoint: string) {
      const command = [...onNode, python, join(import.meta.dirname, "gpu-load.py"), name, pattern, String(modelBytes)];
      const engine = spawn(`the loader ${name}`, command, {
        ...clientEnvironment(endpoint),
        ...Object.fromEntries(Object.entries(settings).map(([key, value]) => [`RUNAI_STREAMER_${key}`, value])),
        AWS_CA_BUNDLE: tls.ca,
        LD_LIBRARY_PATH: process.env["LD_LIBRARY_PATH"],
        PYTHONPATH: packages,
      });
      const lines = createInterface({ input: engine.stdout })[Symbol.asyncIterator]();
      const ended = new Promise((done) => engine.child.once("close", done));
      const untilChecked = async (): Promise<void> => {
        if ((await ended) !== 0) throw new Error(`${engine.name} failed: ${engine.log}`);
      };
      const nextLine = async (): Promise<string> => {
        const { value, done } = await lines.next();
        if (done) await untilChecked();
        return String(value);
      };
      return {
        device: await nextLine(),
        async load(source: string): Promise<void> {
          engine.child.stdin?.end(`${source}\n`);
          await nextLine();
        },
        untilChecked,
        [Symbol.asyncDispose]: () => engine.stop("SIGKILL"),
      };
    },
    [Symbol.asyncDispose]: () => bucket.stop(),
  };
}

/** A master, the node's worker and a peer, with default settings. With `https`, all their connections have TLS. */
export async function startGpuCluster({ directory: parent, tls, endpoints, modelBytes }: GpuRig, scheme: Scheme) {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(parent, "cluster-")));
  // The peer would have a drive of its own, so it must not keep the node's busy.
  const { path: memory } = stack.use(await mkdtempDisposable("/dev/shm/headpond-bench-"));
  const caches = { node: join(directory, "node"), peer: memory };
  const processes = stack.use(new ProcessCluster(directory));
  const environment = { ...process.env, ...(scheme === "https" && tlsEnvironment(tls)) };
  const startWorker = async (id: keyof typeof caches, prefix: readonly string[]) =>
    processes.startWorker(id, {
      environment,
      prefix,
      settings: { place: `a/a/a/${id}`, files: "ready", dirs: [{ path: caches[id] }] },
      sections: { gateways: { s3: `127.0.0.1:${(await freePorts(1))[0]}` } },
    });
  await processes.startMaster({ environment, prefix: onRemote });
  const [node] = await Promise.all([startWorker("node", onNode), startWorker("peer", onRemote)]);
  const client = stack.use(connect({ masters: processes.masters, ...(scheme === "https" && { tls }) }));
  const store = { endpoint: endpoints[scheme], region: "us-east-1", ...headpondKeys };
  await client.mount("/models", "s3://models", { options: { ...store, ...(scheme === "https" && { ca: tls.ca }) } });
  await until("both workers have registered", async () => (await client.workers()).workers.length === 2);
  const headpond = (prefix: readonly string[], ...args: readonly string[]): Promise<string[]> => {
    const command = [...prefix, process.execPath, headpondBin, ...args, "--masters", processes.masters.join()];
    return linesUntilEnd(spawn(`headpond ${args[0]}`, command, environment));
  };
  const started = stack.move();
  return {
    worker: node.process,
    gateway: node.ready.endpoints["s3"] ?? "",
    /** Returns the model's directory on the node. */
    loadNode: async (): Promise<string> =>
      (await headpond(onNode, "load", modelPath, "--path", "--lease", "0", "--to", "worker=node")).join(),
    loadPeer: () => headpond(onRemote, "load", modelPath, "--to", "worker=peer"),
    async free(): Promise<void> {
      await headpond(onNode, "free", modelPath);
      for (const cache of Object.values(caches)) {
        // A folder can vanish during the listing.
        const files = () => readdir(cache, { recursive: true }).catch(() => [".data"]);
        await until(`${cache} is empty`, async () => !(await files()).some((name) => name.endsWith(".data")));
      }
      // The file system frees the blocks after the names have gone.
      await sleep(modelBytes / 16e6);
    },
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  };
}

function spawn(
  name: string,
  [command = "", ...args]: readonly string[],
  environment: NodeJS.ProcessEnv,
): ServerProcess {
  return new ServerProcess(name, command, args, environment, { standardInput: true });
}
