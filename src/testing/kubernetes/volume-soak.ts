/**
 * `npm run soak -- volumes`: publishes, starts, frees and prunes versions that share files on a node with four small
 * drives, and kills its worker and driver. Every volume that fits must mount at the first call, and keep its bytes.
 */

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { whyNoMounts } from "../processes/small-disk.ts";
import { DrivesNode, driveCount, driveMiB, type ModelBytes, modelIn, until } from "./drives-node.ts";

export const volumesUsage = "npm run soak -- volumes [--seed S] [--seeds N] [--steps N]";

type Version = { readonly model: string; readonly name: string; readonly files: ModelBytes };
type Pod = { readonly version: Version; readonly directory: string; readonly subPath: string };

const models = ["acme/chat", "acme/sql"];
const shardBytesMax = 2 * MiB;
/** With no more than this protected, some drive has space for the next file, wherever the others lie. */
const fittingBytes = driveCount * (driveMiB * MiB - shardBytesMax - 256 * KiB);

class History {
  readonly counts = new Map<string, number>();
  readonly steps: string[] = [];
  readonly #node: DrivesNode;
  readonly #random: Random;
  readonly #pods = new Map<string, Pod>();
  #versions: Version[] = [];

  constructor(node: DrivesNode, seed: number) {
    this.#node = node;
    this.#random = new Random(seed);
  }

  /** Each round has every action, in an order that the seed decides. */
  async run(steps: number): Promise<void> {
    const [node, random] = [this.#node, this.#random];
    const round = {
      publish: [3, () => this.#publish()],
      start: [4, () => this.#start(false)],
      "start with a killed driver": [1, () => this.#start(true)],
      stop: [2, () => this.#stopOne()],
      free: [1, () => node.client.free(`/models/${random.pick(this.#versions).name.replace("@", "/")}`)],
      prune: [1, () => this.#prune(random.pick(this.#versions).model)],
      "restart the worker": [1, () => node.restartWorker(random.pick(["SIGKILL", "SIGTERM"]))],
      "restart the driver": [1, () => node.csi.restartDriver()],
    } as const;
    const actions = Object.entries(round).flatMap(([name, [count, act]]) =>
      Array.from({ length: count }, () => ({ name, act })),
    );
    await this.#publish();
    for (let left: typeof actions = [], step = 0; step < steps; step++) {
      if (left.length === 0) left = random.shuffle([...actions]);
      const { name, act } = left.pop() ?? assert.fail();
      this.steps.push(name);
      this.#count(name);
      await act();
      for (const pod of this.#pods.keys()) this.#check(pod);
    }
    while (this.#pods.size > 0) await this.#stopOne();
  }

  /** It takes some files from an earlier version of either model. The first is larger than a drive. */
  async #publish(): Promise<void> {
    const random = this.#random;
    const earlier = random.pick([undefined, ...this.#versions.slice(-3), ...this.#versions.slice(-1)])?.files ?? {};
    const isFirst = this.#versions.length === 0;
    const file = (name: string, sizeBytes: number, sharedChance: number) =>
      [name, (random.chance(sharedChance) && earlier[name]) || Buffer.alloc(sizeBytes, random.bytes(4099))] as const;
    const shards = Array.from({ length: isFirst ? 6 : random.between(1, 5) }, (_, i) =>
      file(`weights-${i}.bin`, isFirst ? shardBytesMax : random.between(MiB, shardBytesMax), 0.5),
    );
    const files = Object.fromEntries([
      ["config.json", Buffer.from(JSON.stringify({ step: this.steps.length }))] as const,
      file("tokenizer.model", 200 * KiB, 0.8),
      file("extra/deep/table.bin", MiB, 0.5),
      file("extra/notes.txt", 100, 0.5),
      ...shards,
    ]);
    const model = random.pick(models);
    this.#versions.push({ model, name: await this.#node.publish(model, files), files });
  }

  async #start(killsDriver: boolean): Promise<void> {
    const [node, random] = [this.#node, this.#random];
    const version = random.pick(random.chance(0.5) ? this.#versions.slice(-2) : this.#versions);
    const needed = () => new Set([version, ...Array.from(this.#pods.values(), (pod) => pod.version)]);
    const sizes = () => [...needed()].flatMap(({ files }) => Object.values(files).map(({ length }) => length));
    while (sizes().reduce((sum, each) => sum + each, 0) > fittingBytes) await this.#stopOne();
    await until("only pods have leases", async () => (await node.client.leases.list()).length <= this.#pods.size);
    const pod = `pod-${this.steps.length}`;
    const attributes = { model: version.name, layout: random.pick(["flat", "hub"] as const) };
    this.steps.push(`  ${pod}: ${JSON.stringify(attributes)}`);
    if (killsDriver) {
      const interrupted = node.csi.publish(pod, attributes).catch(() => {});
      await sleep(random.between(0, 300));
      await node.csi.restartDriver();
      await interrupted;
    }
    const target = await node.csi.publish(pod, attributes);
    const directory = modelIn(node, target, attributes.layout);
    const mounts = await node.mountsBelow(target);
    for (const { options } of mounts) assert.deepEqual(options.slice(0, 3), ["ro", "nosuid", "nodev"]);
    if (mounts.some(({ type }) => type === "overlay")) this.#count("volumes on several drives");
    for (const name of ["weights-0.bin", "extra/deep/table.bin", "new"]) node.assertReadOnly(join(directory, name));
    this.#pods.set(pod, {
      version,
      directory,
      subPath: await node.bindPrivately(pod, join(directory, "extra"), "sub"),
    });
  }

  async #stopOne(): Promise<void> {
    if (this.#pods.size === 0) return;
    const [pod, { subPath }] = this.#random.pick([...this.#pods]);
    this.#pods.delete(pod);
    await this.#node.removePod(pod, subPath);
  }

  async #prune(model: string): Promise<void> {
    const { policies } = this.#node.client;
    const plan = [];
    for await (const version of policies.planPrune(`/models/${model}`, { keep: 1 })) plan.push(version);
    for await (const { path, neededBy } of policies.prune(plan)) {
      if (neededBy !== undefined) continue;
      this.#versions = this.#versions.filter(({ name }) => `/models/${name.replace("@", "/")}` !== path);
      this.#count("pruned versions");
    }
  }

  #check(pod: string): void {
    const { version, directory, subPath } = this.#pods.get(pod) ?? assert.fail();
    const extra = Object.entries(version.files).filter(([name]) => name.startsWith("extra/"));
    const nested = Object.fromEntries(extra.map(([name, bytes]) => [name.slice("extra/".length), bytes]));
    const wrong = [...this.#node.differences(directory, version.files), ...this.#node.differences(subPath, nested)];
    assert.ok(wrong.length === 0, `${pod} does not have ${version.name}: ${wrong.join(", ")}`);
  }

  #count(name: string): void {
    this.counts.set(name, (this.counts.get(name) ?? 0) + 1);
  }
}

/** Throws at the first violation. Returns how often each thing has happened. */
export async function checkVolumes(seed: number, steps: number): Promise<ReadonlyMap<string, number>> {
  let history: History | undefined;
  await DrivesNode.with((node) => (history = new History(node, seed)).run(steps)).catch((cause: Error) => {
    throw new Error(`SEED=${seed}, after:\n${history?.steps.slice(-40).join("\n")}\n${cause.message}`, { cause });
  });
  return history?.counts ?? assert.fail();
}

/** Returns the exit code. */
export async function soakVolumes(args: readonly string[]): Promise<number> {
  const text = { type: "string" } as const;
  const { values } = parseArgs({ args, options: { seed: text, seeds: text, steps: text } });
  const [first, seeds, steps] = [
    Number(values.seed ?? randomInt(1, 2 ** 31)),
    Number(values.seeds ?? 5),
    Number(values.steps ?? 280),
  ];
  const isValid = [first, seeds - 1, steps - 1].every((number) => Number.isSafeInteger(number) && number >= 0);
  const obstacle = isValid ? whyNoMounts() : `usage: ${volumesUsage}`;
  if (obstacle !== false) {
    console.error(obstacle);
    return 2;
  }
  let violations = 0;
  for (let seed = first; seed < first + seeds; seed++) {
    try {
      const counts = [...(await checkVolumes(seed, steps))].map(([name, count]) => `${name} ${count}`);
      console.log(`volumes: seed ${seed}: no violation; ${counts.sort().join(", ")}`);
    } catch (error) {
      violations++;
      console.log(`volumes: VIOLATION: ${(error as Error).message}`);
    }
  }
  return violations === 0 ? 0 : 1;
}
