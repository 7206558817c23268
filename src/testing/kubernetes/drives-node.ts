/**
 * A node with four small drives, in a mount namespace of its own: a master, a worker and the CSI driver as processes.
 * The test is outside of it, so a symbolic link to a drive leads nowhere, as in a container.
 */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, relative } from "node:path";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { parseMountInfo } from "../../io/system/mount-table.ts";
import { MountNamespace } from "../fuse/mount-namespace.ts";
import { type TestCluster, withCluster, writeModel } from "../processes/cluster.ts";
import { untilRegistered } from "../processes/registration.ts";
import { polling } from "../until.ts";
import { CsiNode } from "./csi-node.ts";

export type ModelBytes = Readonly<Record<string, Buffer>>;

/** Each is read whenever a role starts: the words that run an earlier release instead of the checkout. */
export type Programs = { worker?: readonly string[]; driver?: readonly string[] };

type Parts = Pick<DrivesNode, "cluster" | "client" | "namespace" | "drives" | "programs"> & {
  readonly kubelet: string;
};

export const driveCount = 4;
export const driveMiB = 10;
export const until = polling({ timeoutMs: 120_000, intervalMs: 50 });

export class DrivesNode {
  readonly cluster: TestCluster;
  readonly client: HeadpondClient;
  readonly namespace: MountNamespace;
  /** The cache directories. */
  readonly drives: readonly string[];
  readonly programs: Programs;
  readonly csi: CsiNode;
  readonly #kubelet: string;
  #uploads = 0;

  private constructor({ cluster, client, namespace, drives, programs, kubelet }: Parts) {
    this.cluster = cluster;
    this.client = client;
    this.namespace = namespace;
    this.drives = drives;
    this.programs = programs;
    this.#kubelet = kubelet;
    const launch = {
      prefix: namespace.prefix,
      args: ["--mirror", "127.0.0.1:0"],
      program: () => programs.driver ?? [],
    };
    this.csi = new CsiNode(cluster, kubelet, {}, launch);
  }

  /** Ends with the check that no mount, lease or record is left, so `use` must remove its volumes. */
  static async with(use: (node: DrivesNode) => Promise<void>, programs: Programs = {}): Promise<void> {
    await using stack = new AsyncDisposableStack();
    const root = await mkdtemp(join(tmpdir(), "headpond-drives-"));
    stack.defer(() => rm(root, { recursive: true, force: true }));
    const namespace = stack.use(await MountNamespace.open());
    // These characters separate the options of an overlay.
    const disks = Array.from({ length: driveCount }, (_, i) => join(root, `drive ${i},a:b`));
    const [kubelet, store] = [join(root, "kubelet"), join(root, "store")];
    for (const directory of [...disks, store, join(kubelet, "plugins_registry")])
      mkdirSync(directory, { recursive: true });
    for (const disk of disks) await namespace.run(["mount", "-t", "tmpfs", "-o", "size=96m", "drive", disk]);
    await namespace.run(["mount", "--bind", "--make-shared", kubelet, kubelet]);
    const drives = disks.map((disk) => join(disk, "cache"));
    const run = async (cluster: TestCluster): Promise<void> => {
      await using client = connect({ masters: [cluster.masterAddress] });
      await client.mount("/models", `file://${store}`);
      const node = new DrivesNode({ cluster, client, namespace, drives, programs, kubelet });
      try {
        await node.csi.restartDriver();
        await use(node);
        await node.#assertClean();
      } catch (cause) {
        const logs = [node.csi.driver, ...cluster.workers].map((role) => role?.process.log.slice(-2500));
        throw new Error(`${(cause as Error).message}\n${logs.join("\n")}`, { cause });
      } finally {
        await node.csi.driver?.process.stop("SIGKILL");
      }
    };
    await withCluster(1, run, {
      prefix: () => [...namespace.prefix, ...(programs.worker ?? [])],
      worker: () => ({ files: "ready", dirs: drives.map((path) => ({ path, capacity: `${driveMiB}MiB` })) }),
      environment: { HEADPOND_HUB_ENDPOINT: "off" },
    });
  }

  /** Uploads through the worker, and returns the version's name. */
  async publish(model: string, files: ModelBytes): Promise<string> {
    const directory = join(this.cluster.directory, `upload-${++this.#uploads}`);
    await writeModel(directory, files);
    const { version } = await this.client.publish(directory, model);
    await rm(directory, { recursive: true });
    return `${model}@${version}`;
  }

  async restartWorker(signal: NodeJS.Signals): Promise<void> {
    await this.cluster.restartWorker(0, signal);
    await untilRegistered([this.cluster.master], this.cluster.workers);
  }

  /** Mounts as the kubelet does for a `subPath`, which leaves out nested mounts. It keeps what the pod has now. */
  async bindPrivately(pod: string, source: string, name: string): Promise<string> {
    const path = join(this.#kubelet, "pods", pod, name);
    mkdirSync(path);
    await this.namespace.run(["mount", "--bind", "--make-private", source, path]);
    return path;
  }

  /** Removes the pod's volume, and what `bindPrivately` has mounted. */
  async removePod(pod: string, ...binds: readonly string[]): Promise<void> {
    if (binds.length > 0) await this.namespace.run(["umount", ...binds]);
    await this.csi.unpublish(pod);
  }

  /** The names of the files that are missing, wrong, not regular files, or not the model's. */
  differences(directory: string, files: ModelBytes): string[] {
    const root = this.namespace.path(directory);
    const entries = readdirSync(root, { recursive: true, withFileTypes: true }).filter((each) => !each.isDirectory());
    const found = new Map(entries.map((each) => [relative(root, join(each.parentPath, each.name)), each]));
    const isRight = (name: string): boolean =>
      found.get(name)?.isFile() === true && files[name]?.equals(readFileSync(join(root, name))) === true;
    return [...new Set([...found.keys(), ...Object.keys(files)])].filter((name) => !isRight(name));
  }

  assertReadOnly(file: string): void {
    assert.throws(() => writeFileSync(this.namespace.path(file), "x"), { code: "EROFS" });
  }

  /** The mounts at and below a path, in the node's namespace. */
  async mountsBelow(path: string) {
    const all = parseMountInfo(`${await this.namespace.run(["cat", "/proc/self/mountinfo"])}\n`);
    return all.filter(({ directory }) => `${directory}/`.startsWith(`${path}/`));
  }

  async #assertClean(): Promise<void> {
    const [state = ""] = this.drives.map((drive) => `${drive}/csi`);
    await until("no volume has a record", () => readdirSync(this.namespace.path(state)).length === 0);
    await until("no lease is left", async () => (await this.client.leases.list()).length === 0);
    // It has the node's mounts too.
    const ofDriver = parseMountInfo(readFileSync(`/proc/${this.csi.driver?.process.pid}/mountinfo`, "utf8"));
    const left = [...ofDriver, ...(await this.mountsBelow(this.#kubelet))].map(({ directory }) => directory);
    assert.deepEqual(
      left.filter((directory) => [this.#kubelet, ...this.drives].some((root) => directory.startsWith(`${root}/`))),
      [],
    );
  }
}

/** The directory with the model's files in a volume of either layout. */
export function modelIn(node: DrivesNode, target: string, layout: "flat" | "hub"): string {
  if (layout === "flat") return target;
  const repository = join(target, readdirSync(node.namespace.path(target))[0] ?? "");
  return join(repository, "snapshots", readFileSync(node.namespace.path(join(repository, "refs/main")), "utf8"));
}
