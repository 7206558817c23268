/**
 * A cluster of processes with a web server as the store of `/models`, and a mount namespace to mount it in. It has the
 * chart's security unless `secure` is false. `client` is then an administrator, and mounts belong to a user who may write.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { chmod, mkdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import type { MountStatus } from "../../gateway/fuse/messages.ts";
import { type ClusterOptions, sha256, type TestCluster, withCluster } from "../processes/cluster.ts";
import { type Account, addAccount } from "../processes/cluster-security.ts";
import { FaultOrigin } from "../processes/fault-origin.ts";
import { headpondBin } from "../processes/role-process.ts";
import { polling } from "../until.ts";
import { defaultKernel, type KernelName, kernelEnvironment } from "./kernels.ts";
import { type Command, type CommandResult, MountNamespace, python } from "./mount-namespace.ts";

export const until = polling({ timeoutMs: 120_000, intervalMs: 50 });

/** A process that runs the commands of `reader.py`. */
export type Reader = Command & { call<T = string>(name: string, ...args: readonly unknown[]): Promise<T> };

type Keeper = { readonly command: Command; readonly status: MountStatus };

export type StoredModel = {
  /** The shards' names, and their SHA-256 in the same order. */
  readonly shards: readonly string[];
  readonly digests: readonly string[];
  readonly bytes: number;
};

export type StageOptions = ClusterOptions & {
  /** The kernel whose capabilities the mounts get. */
  readonly kernel?: KernelName;
};

export class MountStage {
  readonly cluster: TestCluster;
  readonly origin: FaultOrigin;
  readonly client: HeadpondClient;
  readonly namespace: MountNamespace;
  /** Undefined without access control. */
  readonly user: Account | undefined;
  /** For the mounts that are made from now on. */
  kernel: KernelName;
  readonly #readerSource: string;
  #mounts = 0;

  private constructor(
    parts: Pick<MountStage, "cluster" | "origin" | "client" | "namespace" | "user" | "kernel">,
    readerSource: string,
  ) {
    ({ cluster: this.cluster, origin: this.origin, client: this.client, namespace: this.namespace } = parts);
    ({ user: this.user, kernel: this.kernel } = parts);
    this.#readerSource = readerSource;
  }

  static async with(workers: number, options: StageOptions, use: (stage: MountStage) => Promise<void>): Promise<void> {
    const origin = await FaultOrigin.start();
    const readerSource = await readFile(new URL("reader.py", import.meta.url), "utf8");
    const run = async (cluster: TestCluster): Promise<void> => {
      await chmod(cluster.directory, 0o755);
      await using client = connect({ masters: [cluster.masterAddress], ...cluster.security?.client });
      await client.mount("/models", origin.uri, { options: { sync: "always" } });
      const user = cluster.security && (await addAccount(client, "user", { "/": "write" }));
      await using namespace = await MountNamespace.open();
      const kernel = options.kernel ?? defaultKernel();
      await use(new MountStage({ cluster, origin, client, namespace, user, kernel }, readerSource));
    };
    try {
      await withCluster(workers, run, { secure: true, ...options });
    } finally {
      await origin.close();
    }
  }

  /** Stores random bytes, and returns their SHA-256. */
  putFile(name: string, sizeBytes: number): string {
    const bytes = randomBytes(sizeBytes);
    this.origin.put(name, bytes);
    return sha256(bytes);
  }

  putModel(name: string, shardCount: number, shardBytes: number): StoredModel {
    const shards = Array.from({ length: shardCount }, (_, i) => `model-0000${i + 1}-of-0000${shardCount}.safetensors`);
    const index = { weight_map: Object.fromEntries(shards.map((shard, i) => [`layer.${i}`, shard])) };
    this.origin.put(`${name}/config.json`, Buffer.from("{}"));
    this.origin.put(`${name}/model.safetensors.index.json`, Buffer.from(JSON.stringify(index)));
    const digests = shards.map((shard) => this.putFile(`${name}/${shard}`, shardBytes));
    return { shards, digests, bytes: shardCount * shardBytes };
  }

  /** Starts `headpond ARGS` in the namespace, as the user. */
  start(args: readonly string[], prefix: readonly string[] = []): Command {
    const { cluster, user } = this;
    const environment = {
      ...(user && cluster.security?.environmentOf(user)),
      HEADPOND_MASTERS: cluster.masterAddress,
      XDG_CONFIG_HOME: cluster.directory,
      ...(args[1] === "mount" && !args.includes("--takeover") && kernelEnvironment(this.kernel)),
    };
    return this.namespace.start([...prefix, process.execPath, headpondBin, ...args], environment);
  }

  /** Runs `headpond fuse ARGS` to its end. */
  fuse(args: readonly string[], prefix: readonly string[] = []): Promise<CommandResult> {
    return this.start(["fuse", ...args], prefix).ended;
  }

  /** Runs `headpond fuse mount ARGS` in the foreground, and returns once the mount is ready. */
  async startKeeper(args: readonly string[], prefix: readonly string[] = []): Promise<Keeper> {
    const command = this.start(["fuse", "mount", ...args, "--foreground", "--json"], prefix);
    let text = "";
    while (!text.endsWith("\n}") && !/^\{.*\}$/.test(text)) text += `${text && "\n"}${await command.nextLine()}`;
    const status = JSON.parse(text) as MountStatus;
    assert.ok("keeper" in status, text);
    return { command, status };
  }

  async directory(): Promise<string> {
    const directory = join(this.cluster.directory, `mount ${++this.#mounts}`);
    await mkdir(directory);
    return directory;
  }

  /** Mounts on a new directory, whose name has a space. */
  async mount(source: string, ...flags: readonly string[]): Promise<MountStatus> {
    return (await this.startKeeper([await this.directory(), source, ...flags])).status;
  }

  /** Leaves the keeper in the background, which takes a second process. */
  async mountOn(directory: string, source: string, ...flags: readonly string[]): Promise<MountStatus> {
    const { code, stdout, stderr } = await this.fuse(["mount", directory, source, "--json", ...flags]);
    assert.equal(code, 0, stdout + stderr);
    return JSON.parse(stdout) as MountStatus;
  }

  async status(directory: string): Promise<MountStatus | undefined> {
    return (JSON.parse((await this.fuse(["status", directory, "--json"])).stdout) as MountStatus[])[0];
  }

  reader(prefix: readonly string[] = []): Reader {
    const command = this.namespace.start([...prefix, ...python(), "-c", this.#readerSource]);
    return { ...command, call: async (...words) => JSON.parse(await command.ask(JSON.stringify(words))) as never };
  }

  /** The sum of the first worker's samples that begin with this text. */
  async metric(start: string): Promise<number> {
    const text = await (await fetch(`${this.cluster.workers[0]?.ready.endpoints["http"]}/metrics`)).text();
    const lines = text.split("\n").filter((line) => line.startsWith(`headpond_fuse_${start}`));
    return lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }

  /** Waits until no load job runs. */
  async loaded(): Promise<void> {
    const isOver = ({ state }: { readonly state: string }): boolean => state !== "running" && state !== "planning";
    await until("the loads have ended", async () => (await this.client.jobs()).every(isOver));
  }
}
