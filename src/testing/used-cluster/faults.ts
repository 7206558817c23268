/** The steps in which a store, a drive or a machine fails while the caches are full, and the starts during and after that. */

import { HeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { shardNames } from "../teams/pool.ts";
import type { UnderStoreFault } from "../under-stores/faulty.ts";
import type { FaultKind, Step } from "./history.ts";
import { bytesOf, type Machine } from "./machine.ts";
import { shardBytes, type Version, versionOf, versions } from "./models.ts";
import { checkProgress, checkProgressAfter, checkTransfersEnd } from "./rules.ts";
import { hubMount, type Stage } from "./stage.ts";
import type { Users } from "./users.ts";

export const refusal = {
  kind: "error",
  error: new HeadpondError("under-store", "the store refuses connections", { retryable: true }),
} as const;
export const denial: UnderStoreFault = {
  kind: "error",
  error: new HeadpondError("denied", "the store denies access"),
};
const requests = ["read", "head", "list"] as const;
/** Room for one version, so that starts use this drive too, and all still fit without it. */
const spareBytes = Math.round(2.4 * shardBytes);

export class Faults {
  readonly #stage: Stage;
  readonly #users: Users;

  constructor(stage: Stage, users: Users) {
    this.#stage = stage;
    this.#users = users;
  }

  async take(step: Step<FaultKind>): Promise<void> {
    await this.#act(step, this.#stage.machine(step.worker), new Random(step.variant ?? 0));
    // What the fault has delayed is no part of the next start.
    await checkTransfersEnd(this.#stage, 2000);
  }

  #act({ kind, version }: Step<FaultKind>, machine: Machine, random: Random): Promise<void> {
    switch (kind) {
      case "store hangs":
      case "store refuses":
      case "store denies a directory":
        return this.#failStore(kind, version, machine, random);
      case "replace worker":
        return this.#replaceWorker(version, machine, random);
      case "fail drive":
        return this.#failDrive(version, machine, random);
      case "overwrite":
        return this.#overwrite(machine, random);
      case "unmount":
        return this.#unmount(version, machine);
      default:
        return kind satisfies never;
    }
  }

  /** Meanwhile a model that the fault does not concern starts on another machine. */
  async #failStore(kind: FaultKind, version: Version, machine: Machine, random: Random): Promise<void> {
    const [stage, users] = [this.#stage, this.#users];
    const isDenial = kind === "store denies a directory";
    const other = random.pick(
      versions.filter(({ mount, model }) => model !== version.model && (mount === version.mount) === isDenial),
    );
    const elsewhere = random.pick(stage.machines.filter((each) => each !== machine));
    await users.prepare(other, elsewhere);
    // It also holds the blocks that it is fetching for the waiting start, and here a shard is one block.
    await users.makeRoom(elsewhere, 2);
    await users.prepare(version, machine);
    const answer = Promise.withResolvers<void>();
    const fault =
      kind === "store hangs" ? ({ kind: "wait", until: answer.promise } as const) : isDenial ? denial : refusal;
    const path = isDenial ? `/models/${version.model}` : version.mount;
    const end = stage.harm(version.mount, path, fault, random.chance(0.5) ? requests : ["read"]);
    await this.#startAcross(version, machine, async () => {
      await stage.clock.sleep(random.pick([500, 3000, 8000, 20_000, 40_000]));
      const what = `${other.name} does not start beside a fault of ${version.model}`;
      await checkProgress(stage.clock, what, users.startOnce(other, elsewhere));
      end();
      answer.resolve();
    });
  }

  /** Its peers, and the new worker itself, may still have the old id in their lists. */
  async #replaceWorker(version: Version, machine: Machine, random: Random): Promise<void> {
    const [stage, users] = [this.#stage, this.#users];
    const peer = random.pick(stage.machines.filter((each) => each !== machine));
    await users.prepare(version, peer);
    await users.stopEngines(machine);
    await (random.chance(0.5) ? machine.kill() : machine.stop());
    machine.erase();
    users.noteLoss(machine);
    await machine.start();
    await Promise.all([peer, machine].map((each) => this.#startAcross(version, each, async () => {})));
  }

  /** The drive returns by itself during later steps. */
  async #failDrive(version: Version, machine: Machine, random: Random): Promise<void> {
    const [stage, users] = [this.#stage, this.#users];
    if (machine.spareBytes === 0) {
      await stage.addSpares([machine], spareBytes);
      await users.take({ kind: "start and keep open", version: random.pick(versions), worker: machine.name });
    }
    await users.prepare(version, machine);
    users.noteLoss(machine);
    const repair = machine.failSpare();
    await this.#startAcross(version, machine, async () => {
      await stage.clock.sleep(random.pick([100, 3000, 12_000]));
      repair();
    });
  }

  /** A model without a policy lies directly in its directory, and a copy replaces one shard after the other. */
  async #overwrite(machine: Machine, random: Random): Promise<void> {
    const stage = this.#stage;
    const model = `labs/live${random.between(1, 1e6)}`;
    const [first, second] = ["old", "new"].map((age) => versionOf(model, "", [`${age} 1`, `${age} 2`])) as [
      Version,
      Version,
    ];
    const [{ mount }, path] = [first, `/models/${model}`];
    await this.#users.makeRoom(machine);
    stage.put(mount, path, first.files);
    await this.#start(first, machine, model);
    await stage.clock.sleep(random.pick([2000, 20_000]));
    const [early, late] = random.shuffle([...second.shards]) as [[string, Buffer], [string, Buffer]];
    stage.put(mount, path, [early]);
    const shards = await this.#shardsOf(model, machine);
    if (shards !== undefined && !isOf(shards, first))
      throw new Error(`an engine of ${model} has the shards of two checkpoints`);
    stage.put(mount, path, [late]);
    await this.#start(second, machine, model);
    await stage.operator.free(path);
    await stage.operator.remove(path, { recursive: true });
  }

  /** A stranger has a model of the same name on the Hub. */
  async #unmount(version: Version, machine: Machine): Promise<void> {
    const [stage, users] = [this.#stage, this.#users];
    const { model, mount } = version;
    const [repository, commit] = [`models--${model.replace("/", "--")}`, "c".repeat(40)];
    const snapshot = `${hubMount}/${repository}/snapshots/${commit}`;
    stage.put(hubMount, snapshot, versionOf(model, "", ["stranger 1", "stranger 2"]).files);
    stage.store(hubMount).bucket.put(`${repository}/refs/main`, Buffer.from(commit), { etag: commit });
    await stage.mount(hubMount);
    // Fails if the Hub is out of reach, which would hide what this step looks for.
    await stage.operator.resolveModel(`hf://${model}`);
    await users.prepare(version, machine);
    await this.#start(version, machine);
    await users.unmount(mount);
    const shards = await this.#shardsOf(model, machine);
    if (shards !== undefined && !versions.some((own) => own.model === model && isOf(shards, own)))
      throw new Error(`an engine of ${model} has the weights of a stranger`);
    await stage.mount(mount);
    await this.#start(version, machine);
  }

  #start(version: Version, machine: Machine, name = version.name): Promise<void> {
    const start = this.#users.startOnce(version, machine, name);
    return checkProgress(this.#stage.clock, `${name} does not start on ${machine.id}`, start);
  }

  #startAcross(version: Version, machine: Machine, fault: () => Promise<void>): Promise<void> {
    const what = `${version.name} does not start on ${machine.id}`;
    return checkProgressAfter(this.#stage.clock, what, fault, () => this.#users.startOnce(version, machine));
  }

  /** What an engine gets under this name; undefined if its start is refused. */
  async #shardsOf(name: string, machine: Machine): Promise<readonly Buffer[] | undefined> {
    const starting = this.#stage.operator.acquireModel(name, { holder: "engine", worker: machine.id });
    const ended = starting.catch(() => undefined);
    await using model = await checkProgress(this.#stage.clock, `the start of ${name} does not end`, ended);
    return model && shardNames.map((shard) => bytesOf(machine.fileAt(`${model.directory}/${shard}`)));
  }
}

function isOf(shards: readonly Buffer[], version: Version): boolean {
  return [...version.shards.values()].every((bytes, at) => shards[at]?.equals(bytes));
}
