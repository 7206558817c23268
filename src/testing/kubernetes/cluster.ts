/**
 * A real Kubernetes cluster on this machine, isolated in its own namespaces (docs/internals/testing.md). It has one node
 * without a GPU, for the masters, and three that are labelled as GPU nodes.
 *
 *     const skip = whyNoCluster();
 *     let cluster: TestCluster;
 *     before(async () => { if (skip === undefined) cluster = await openCluster(); });
 */

import { type ChildProcess, spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { closeSync, existsSync, openSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import type { V1Pod } from "@kubernetes/client-node";
import { assembleImage, buildImage, imageRepository, writeBaseImage, writePauseImage } from "./images.ts";
import { checkout, installTools, run, runScript } from "./scripts.ts";

/** Nodes are called `node-N`. */
export const systemNode = 1;
export const gpuNodes: readonly number[] = [2, 3, 4];

/** The address at which pods reach the control plane, and the servers of a test. */
const controlAddress = "10.200.0.1";
const pollMs = 300;
const pollMsMax = 3000;
const waitMsDefault = 180_000;

export type StartOptions = {
  /** The cluster is removed when this process ends. Absent: it runs until `stop`. */
  readonly ownerPid?: number | undefined;
  /** Build deploy/Containerfile instead of assembling the image. */
  readonly builds?: boolean;
};

/** The cluster of the test run, or else the one that `npm run kube -- up` keeps for this checkout. */
export function defaultCluster(): TestCluster {
  const own = `headpond-kube-${createHash("sha256").update(checkout).digest("hex").slice(0, 8)}`;
  return new TestCluster(process.env["HEADPOND_TEST_CLUSTER"] ?? join(tmpdir(), own));
}

/**
 * Returns the cluster for a test file. A kept cluster first gets an image of the current sources. If none is running,
 * this starts one that ends with the process.
 */
export async function openCluster(): Promise<TestCluster> {
  const cluster = defaultCluster();
  if (!cluster.isRunning) await cluster.start({ ownerPid: process.pid });
  else if (process.env["HEADPOND_TEST_CLUSTER"] === undefined) await cluster.updateImage();
  return cluster;
}

/** Polls until `check` returns something other than undefined or false. Its errors count as "not yet". */
export async function eventually<T>(
  what: string,
  check: () => Promise<T | undefined | false>,
  timeoutMs = waitMsDefault,
): Promise<T> {
  const endMs = performance.now() + timeoutMs;
  for (let cause: unknown; ;) {
    const startMs = performance.now();
    const found = await check().catch((error: unknown) => void (cause = error));
    if (found !== undefined && found !== false) return found;
    if (performance.now() > endMs) throw new Error(`timed out waiting until ${what}`, { cause });
    // A check often starts a program in a pod, which takes CPU time from the work that it waits for.
    await sleep(Math.min(Math.max(pollMs, 3 * (performance.now() - startMs)), pollMsMax));
  }
}

export class TestCluster {
  /** Holds all state. `HOST/*.log` are the logs of Kubernetes, and `node-N/mnt` and `node-N/var` the nodes' disks. */
  readonly directory: string;

  constructor(directory: string) {
    this.directory = directory;
  }

  get isRunning(): boolean {
    if (!existsSync(this.#path("ready"))) return false;
    return existsSync(`/proc/${this.controlPid}`);
  }

  /** A process in the namespaces of the control plane, for `nsenter`. */
  get controlPid(): string {
    return readFileSync(this.#path("control/pid"), "utf8").trim();
  }

  /** The Headpond image that all nodes have. It also has Node.js and Debian's basic commands. */
  get image(): { readonly repository: string; readonly tag: string; readonly name: string } {
    const tag = readFileSync(this.#path("tag"), "utf8");
    return { repository: imageRepository, tag, name: `${imageRepository}:${tag}` };
  }

  /** Replaces whatever is left in the directory. */
  async start({ ownerPid, builds = false }: StartOptions = {}): Promise<void> {
    await installTools();
    await this.stop();
    await this.#script("up", ...(ownerPid === undefined ? [] : [String(ownerPid)]));
    await this.#import(writePauseImage);
    const nodes = Promise.all([systemNode, ...gpuNodes].map((node) => this.startNode(node)));
    await Promise.all([nodes, this.#updateImage(builds, nodes)]);
    writeFileSync(this.#path("ready"), "");
  }

  /** Starts a second cluster with the same images and one GPU node. It ends with this process at the latest. */
  async startAnother(name: string): Promise<TestCluster> {
    const other = new TestCluster(`${this.directory}-${name}`);
    await other.stop();
    await other.#script("up", String(process.pid));
    for (const image of readdirSync(this.#path("images")).sort())
      await other.#script("import", this.#path(`images/${image}`));
    writeFileSync(other.#path("tag"), this.image.tag);
    await Promise.all([systemNode, ...gpuNodes.slice(0, 1)].map((node) => other.startNode(node)));
    return other;
  }

  async stop(): Promise<void> {
    await this.#script("down");
  }

  /** Gives all nodes an image of the current sources. */
  updateImage(builds = false): Promise<void> {
    return this.#updateImage(builds, Promise.resolve());
  }

  /** Gives all nodes a further image, of another tree of sources, and returns its tag. */
  addImage(sources: string): Promise<string> {
    return this.#import((archive) => assembleImage(archive, sources));
  }

  /** Adds a node, or boots a stopped one. All but the system node are GPU nodes, in the zones `a` and `b` by turns. */
  async startNode(node: number): Promise<void> {
    const labels = [
      "topology.kubernetes.io/region=test",
      `topology.kubernetes.io/zone=${node % 2 === 0 ? "a" : "b"}`,
      ...(node === systemNode ? [] : ["nvidia.com/gpu.present=true"]),
    ];
    await this.#script("node", "start", String(node), labels.join(","));
  }

  /** Cuts the node's power. Its Node object and its disks stay. */
  async stopNode(node: number): Promise<void> {
    await this.#script("node", "stop", String(node));
  }

  /** Kills the API server, and starts it again after `downMs`. */
  async restartApiServer(downMs: number): Promise<void> {
    await this.#script("api", "stop");
    await sleep(downMs);
    await this.#script("api", "start");
  }

  /** Runs a command of this machine as root on a node. */
  onNode(node: number | "control", ...command: readonly string[]): Promise<string> {
    return this.#script("node", "run", String(node), ...command);
  }

  /** Starts a program of this machine in the control plane's network, as an administrator. It logs to `control/NAME.log`. */
  startProgram(name: string, command: readonly string[], variables: NodeJS.ProcessEnv): ChildProcess {
    const log = openSync(this.#path(`control/${name}.log`), "w");
    const env = { PATH: process.env["PATH"], KUBECONFIG: this.#path("pki/admin.conf"), ...variables };
    // In its PID namespace too, so that it ends with the cluster. `nsenter` then forks, so stop the whole process group.
    const child = spawn("nsenter", ["-t", this.controlPid, "-n", "-p", ...command], {
      env,
      detached: true,
      stdio: ["ignore", log, log],
    });
    closeSync(log);
    return child;
  }

  /** The path on this machine of a file below a node's /mnt or /var. */
  pathOnNode(node: number, path: string): string {
    return this.#path(`node-${node}${path}`);
  }

  kubectl(...args: readonly string[]): Promise<string> {
    return run(this.#path("bin/kubectl"), args);
  }

  /** Deletes objects that return under their names, as those of a StatefulSet do. kubectl's own wait can miss that, and hang. */
  async deleteRecreated(...selection: readonly string[]): Promise<void> {
    const output = ["--ignore-not-found", "--no-headers", "--output=custom-columns=:.metadata.uid"];
    const uids = async (): Promise<string[]> =>
      (await this.kubectl("get", ...selection, ...output)).match(/\S+/g) ?? [];
    const deleted = await uids();
    await this.kubectl("delete", ...selection, "--wait=false");
    await eventually("the deleted objects are gone", async () => !(await uids()).some((uid) => deleted.includes(uid)));
  }

  /** `input` is the standard input, e.g. for `--values -`. */
  helm(args: readonly string[], input = ""): Promise<string> {
    return run(this.#path("bin/helm"), args, { input });
  }

  /** Runs `kubectl apply` on YAML text or on objects. */
  apply(manifests: string | readonly object[], ...args: readonly string[]): Promise<string> {
    const list = { apiVersion: "v1", kind: "List", items: manifests };
    const input = typeof manifests === "string" ? manifests : JSON.stringify(list);
    return run(this.#path("bin/kubectl"), ["apply", "--filename", "-", ...args], { input });
  }

  /** Runs `kubectl get`, and parses the result. */
  async get<T>(...args: readonly string[]): Promise<T> {
    return JSON.parse(await this.kubectl("get", ...args, "--output", "json")) as T;
  }

  /** Gets a path of the API. It starts no program, so use it for polling. */
  async read(path: string): Promise<string> {
    const request = http.get({ socketPath: this.#path("api.sock"), path, agent: false });
    const [response] = (await once(request, "response")) as [http.IncomingMessage];
    const body = await text(response);
    if (response.statusCode !== 200) throw new Error(`GET ${path} returned ${response.statusCode}: ${body}`);
    return body;
  }

  /** Like `read`, for a collection. */
  async list<T>(path: string): Promise<T[]> {
    return (JSON.parse(await this.read(path)) as { items: T[] }).items;
  }

  /** In the order of their names. */
  pods(namespace: string, labelSelector = ""): Promise<V1Pod[]> {
    return this.list(`/api/v1/namespaces/${namespace}/pods?labelSelector=${encodeURIComponent(labelSelector)}`);
  }

  logs(namespace: string, pod: string): Promise<string> {
    return this.read(`/api/v1/namespaces/${namespace}/pods/${pod}/log`);
  }

  /** `target` is a pod, or e.g. `daemonset/NAME`. */
  exec(namespace: string, target: string, ...command: readonly string[]): Promise<string> {
    return this.kubectl("exec", "--quiet", "--namespace", namespace, target, "--", ...command);
  }

  /** Returns a server of this process that pods reach at `address` (`host:port`). The caller closes it. */
  async listen(): Promise<{ readonly server: net.Server; readonly address: string }> {
    // A socket stays in the network namespace in which it was created.
    const source = `const server = net.createServer().listen(0, "${controlAddress}", () => process.send("", server, () => process.exit()))`;
    const child = spawn("nsenter", ["-t", this.controlPid, "-n", process.execPath, "-e", source], {
      stdio: ["ignore", "inherit", "inherit", "ipc"],
    });
    const [, server] = (await once(child, "message")) as [unknown, net.Server];
    return { server, address: `${controlAddress}:${(server.address() as net.AddressInfo).port}` };
  }

  /** Like `listen`, for a server on this machine's loopback. `onBytes` counts what that server sends. */
  async forward(to: net.NetConnectOpts, onBytes?: (count: number) => void): ReturnType<TestCluster["listen"]> {
    const listening = await this.listen();
    listening.server.on("connection", (near) => {
      const far = net.connect(to).on("data", (chunk) => onBytes?.(chunk.length));
      near.on("error", () => far.destroy()).pipe(far);
      far.on("error", () => near.destroy()).pipe(near);
    });
    return listening;
  }

  async #updateImage(builds: boolean, nodes: Promise<unknown>): Promise<void> {
    if (!builds && !existsSync(this.#path("has-base"))) {
      await this.#import(writeBaseImage, nodes);
      writeFileSync(this.#path("has-base"), "");
    }
    const write = (archive: string) => (builds ? buildImage(archive, this.directory) : assembleImage(archive));
    writeFileSync(this.#path("tag"), await this.#import(write, nodes));
  }

  /** Writes an archive, and imports it once `nodes` have started. */
  async #import<T>(write: (archive: string) => Promise<T>, nodes?: Promise<unknown>): Promise<T> {
    const archive = this.#path("image.tar");
    try {
      const result = await write(archive);
      await nodes;
      const isPresent = existsSync(this.#path("tag")) && result === this.image.tag;
      if (!isPresent) await this.#script("import", archive);
      return result;
    } finally {
      rmSync(archive, { force: true });
    }
  }

  #script(name: string, ...args: readonly string[]): Promise<string> {
    return runScript(this.directory, name, args);
  }

  #path(name: string): string {
    return join(this.directory, name);
  }
}
