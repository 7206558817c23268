/** Two workers, each with a writable mount of `/data`, which has an under store of each kind that can be written. */

import assert from "node:assert/strict";
import { mkdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { findS3Server, type S3Server, startS3Server } from "../processes/s3-server.ts";
import type { KernelName } from "./kernels.ts";
import { type Command, python } from "./mount-namespace.ts";
import { MountStage, type StageOptions } from "./mount-stage.ts";

/** `workers://`, `file://` and `s3://`. */
export type Store = "runs" | "disk" | "bucket";

/** One directory: its path in the namespace, in the first worker's mount, and in the second's. */
export type Directory = { readonly path: string; readonly here: string; readonly there: string };

let directoryCount = 0;

export class WriteStage {
  readonly stage: MountStage;
  /** Undefined if no S3 server can be installed. Then there is no `bucket`. */
  readonly s3: S3Server | undefined;
  readonly stores: readonly Store[];
  readonly root: Directory;
  readonly #writerSource: string;

  private constructor(parts: Pick<WriteStage, "stage" | "s3" | "root">, writerSource: string) {
    ({ stage: this.stage, s3: this.s3, root: this.root } = parts);
    this.stores = parts.s3 === undefined ? ["runs", "disk"] : ["runs", "disk", "bucket"];
    this.#writerSource = writerSource;
  }

  /** The first mount has passthrough, and the second has not. */
  static async with(options: StageOptions, use: (writing: WriteStage) => Promise<void>): Promise<void> {
    const found = await findS3Server("minio");
    const s3 = "missing" in found ? undefined : await startS3Server(found);
    const writerSource = await readFile(new URL("writer.py", import.meta.url), "utf8");
    const run = async (stage: MountStage): Promise<void> => {
      const { client, cluster } = stage;
      await mkdir(join(cluster.directory, "store"));
      await client.mount("/data/runs", "workers://", { options: { copies: "1" } });
      await client.mount("/data/disk", `file://${join(cluster.directory, "store")}`);
      if (s3 !== undefined) {
        const { endpoint, region, accessKeyId, secretAccessKey } = s3;
        s3.makeBucket("objects");
        await client.mount("/data/bucket", "s3://objects", {
          options: { endpoint, region, accessKeyId, secretAccessKey },
        });
      }
      await use(new WriteStage({ stage, s3, root: await mountTwice(stage) }, writerSource));
    };
    try {
      await MountStage.with(2, options, run);
    } finally {
      await s3?.close();
    }
  }

  /** Another pair of mounts of the same cluster. */
  async withKernel(kernel: KernelName): Promise<WriteStage> {
    const { stage, s3 } = this;
    stage.kernel = kernel;
    return new WriteStage({ stage, s3, root: await mountTwice(stage) }, this.#writerSource);
  }

  /** A new, empty directory. */
  async directory(store: Store): Promise<Directory> {
    const name = `${store}/${++directoryCount}`;
    const { path, here, there } = this.root;
    await this.stage.client.mkdir(`${path}/${name}`);
    return { path: `${path}/${name}`, here: `${here}/${name}`, there: `${there}/${name}` };
  }

  /** Starts a program of `writer.py`. */
  start(name: string, ...args: readonly (string | number)[]): Command & { succeeds(): Promise<void> } {
    const command = this.stage.namespace.start([...python(), "-c", this.#writerSource, name, ...args.map(String)]);
    const succeeds = async (): Promise<void> => {
      command.child.stdin?.end();
      const { code, stderr } = await command.ended;
      if (code === 0) return;
      const problems = (await this.stage.fuse(["status"])).stdout;
      assert.fail(`${name} ${args.join(" ")} ended with ${code}: ${stderr}${problems}`);
    };
    return { ...command, succeeds };
  }

  /** Runs a program of `writer.py` on a new directory of each store, as seen through both mounts. */
  async run(name: string, stores = this.stores, ...args: readonly (string | number)[]): Promise<void> {
    for (const store of stores) {
      const { here, there } = await this.directory(store);
      await this.start(name, here, there, ...args).succeeds();
    }
  }
}

/** The flags that make this worker serve a mount. */
export function servedBy({ cluster }: MountStage, worker: number): string[] {
  return ["--socket", join(cluster.directory, `worker-${worker}`, "fuse.sock")];
}

async function mountTwice(stage: MountStage): Promise<Directory> {
  const mount = async (worker: number, passthrough: string): Promise<string> =>
    (await stage.mount("/data", "-o", `rw,passthrough=${passthrough}`, ...servedBy(stage, worker))).directory;
  const [here, there] = await Promise.all([mount(0, "on"), mount(1, "off")]);
  return { path: "/data", here, there };
}
