/**
 * Takes the steps of a history, and throws at a violation. It keeps only what a new cluster would be given: the stores'
 * versions, the tokens, the aliases and the running engines. Before a start it uploads a missing version, and stops an
 * engine if the cache is full of them. So every start would succeed on a new cluster, unless a digest is wrong.
 */

import { ignoring } from "../../base/errors.ts";
import type { AcquiredModel } from "../../client/models/acquire.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterLinkLimits } from "../../worker/masters/master-link.ts";
import type { MemoryNode } from "../memory/memory-disk-tree.ts";
import type { Step, UseKind } from "./history.ts";
import { bytesOf, type Machine } from "./machine.ts";
import { type Version, versions, versionsPerCache } from "./models.ts";
import { checkDrivesEmpty, checkDrivesReturn, checkProgress, checkTransfersEnd, KnownCopies } from "./rules.ts";
import type { Gateway, Stage } from "./stage.ts";

type Engine = {
  readonly version: Version;
  readonly machine: Machine;
  readonly model: AcquiredModel;
  /** The shards that it keeps open. */
  readonly open: MemoryNode[];
  isUnleased?: boolean;
  /** A drive has failed under it, so it only takes space. */
  isBroken?: boolean;
};

export class Users {
  readonly counts = { starts: 0, "gateway reads": 0, uploads: 0, "uncertain files": 0 };
  readonly #stage: Stage;
  readonly #stored = new Set<Version>();
  readonly #misstated = new Set<Version>();
  /** The id of the token that may read only this version. */
  readonly #tokens = new Map<Version, string>();
  /** The target of each model's `prod`. */
  readonly #aliases = new Map<string, Version>();
  /** Models whose versions have had different readers. Their copies are not joined again. */
  readonly #divided = new Set<string>();
  readonly #engines = new Set<Engine>();
  readonly #copies = new KnownCopies();
  /** When the workers will have reported what a gateway has read of a version. */
  readonly #reportedAtMs = new Map<Version, number>();
  #tokenCount = 0;

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  checkEngines(): void {
    for (const engine of this.#engines) checkDirectory(engine);
  }

  /** Starts an engine and stops it. It may fetch any amount, because a fault can leave transfers behind. */
  async startOnce(version: Version, machine: Machine, name = version.name): Promise<void> {
    await this.#stop(await this.#acquire(version, machine, name));
  }

  /** A drive of the machine has failed, or all were erased. */
  noteLoss(machine: Machine): void {
    for (const engine of this.#enginesOn(machine)) engine.isBroken = true;
    this.#copies.forget(() => true);
  }

  async stopEngines(machine: Machine): Promise<void> {
    for (const engine of this.#enginesOn(machine)) await this.#stop(engine);
  }

  async unmount(mount: string): Promise<void> {
    await this.#removeAliases((target) => target.mount === mount);
    this.#copies.forget((each) => each.mount === mount);
    // Only a lease protects a directory whose files are replaced by new copies (docs/reference/model-files.md).
    for (const engine of this.#engines)
      if (engine.isUnleased && engine.version.mount === mount) await this.#stop(engine);
    await this.#stage.operator.unmount(mount);
  }

  /** Frees one version at a time, so that the last owner of a shared file has to take it along. */
  async finish(): Promise<void> {
    const stage = this.#stage;
    await checkDrivesReturn(stage);
    await checkTransfersEnd(stage);
    for (const engine of this.#engines) await this.#stop(engine);
    await this.#removeAliases(() => true);
    // Until the leader has released an alias's files, `free` reports them as pinned.
    await stage.clock.sleep(2000);
    for (const { path } of this.#stored) await this.#free(path);
    const revisions = await Promise.all([...this.#stored].map(({ path }) => stage.operator.revision(path)));
    const current = revisions.flatMap(({ files }) => files.map(({ file }) => file));
    for (const machine of stage.machines) this.counts["uncertain files"] += await machine.evictUncertain(current);
    await checkDrivesEmpty(stage);
  }

  async take({ kind, version, worker }: Step<UseKind>): Promise<unknown> {
    const stage = this.#stage;
    const { operator } = stage;
    const machine = stage.machine(worker);
    switch (kind) {
      case "start":
        return this.#stop(await this.#start(version, machine));
      case "start and stay":
        return this.#start(version, machine);
      case "start and keep open":
      case "keep open without a lease": {
        const engine = await this.#start(version, machine);
        const { model, open } = engine;
        open.push(...[...version.shards.keys()].flatMap((name) => machine.fileAt(`${model.directory}/${name}`) ?? []));
        machine.openFiles.push(...open);
        engine.isUnleased = kind === "keep open without a lease";
        return engine.isUnleased && model.release();
      }
      case "start by alias": {
        if (!this.#aliases.has(version.model)) await this.#setAlias(version, machine);
        const target = this.#aliases.get(version.model);
        return target && this.#stop(await this.#start(target, machine, `${version.model}@prod`));
      }
      case "start everywhere":
        await this.#upload(version, machine);
        return Promise.all(stage.machines.map(async (each) => this.#stop(await this.#start(version, each))));
      case "read from hub":
        return this.#read(version, machine, "hub");
      case "read from s3":
        return this.#read(version, machine, "s3");
      case "read from files":
        return this.#read(version, machine, "files");
      case "stop":
        return this.#stop(this.#enginesOn(machine)[0]);
      case "publish":
        return this.#upload(version, machine);
      case "set alias":
        return this.#setAlias(version, machine);
      case "free":
        return this.#stored.has(version) && this.#free(version.path);
      case "prune":
      case "delete":
      case "delete in store":
        return this.#delete(version, kind);
      case "state wrong digest":
        return this.#loadMisstated(version, machine);
      case "remount":
        await this.unmount(version.mount);
        return stage.mount(version.mount);
      case "add token":
        return this.#addToken(version);
      case "remove tokens":
        return this.#removeTokens();
      case "drain":
        await operator.drain(machine.id);
        await checkTransfersEnd(stage, 10_000);
        await operator.drain(machine.id, { cancel: true });
        return stage.untilWorkersAreLive();
      case "elect":
      case "restart masters":
        await (kind === "elect" ? stage.masters.restartLeader() : stage.masters.restartAll());
        return stage.untilWorkersAreLive();
      case "restart worker":
      case "kill worker":
        await (kind === "kill worker" ? machine.kill() : machine.stop());
        await machine.start();
        return stage.untilWorkersAreLive();
      case "pause":
        return stage.clock.sleep(3000);
      case "rest":
        return checkTransfersEnd(stage);
      default:
        return kind satisfies never;
    }
  }

  async #start(version: Version, machine: Machine, name = version.name): Promise<Engine> {
    await this.prepare(version, machine);
    const owners = this.#divided.has(version.model) ? [version] : versions;
    const engine = await this.#attempt(version, machine, [...version.shards.values()], owners, () =>
      this.#acquire(version, machine, name),
    );
    checkDirectory(engine);
    for (const [shard, bytes] of version.shards) {
      const file = machine.fileAt(`${engine.model.directory}/${shard}`);
      if (file !== undefined) this.#copies.note(version, file, bytes);
    }
    this.#engines.add(engine);
    this.counts.starts++;
    return engine;
  }

  async #acquire(version: Version, machine: Machine, name: string): Promise<Engine> {
    const model = await this.#stage.client(machine).acquireModel(name, { holder: "engine", worker: machine.id });
    return { version, machine, model, open: [] };
  }

  /** A gateway sees one file at a time, so each is judged alone. */
  async #read(version: Version, machine: Machine, gateway: Gateway): Promise<void> {
    const { model, revision, path, files, shards } = version;
    await this.prepare(version, machine);
    const get = (target: string) => this.#stage.get(machine, gateway, target);
    let directory = path;
    if (gateway === "hub") {
      await this.#attempt(version, machine, [], [], async () => {
        const { sha } = JSON.parse(String(await get(`/api/models/${model}/revision/${revision}`))) as { sha: string };
        directory = `/${model}/resolve/${sha}`;
      });
    }
    for (const [name, bytes] of files) {
      await this.#attempt(version, machine, shards.has(name) ? [bytes] : [], [version], async () => {
        if (!(await get(`${directory}/${name}`)).equals(bytes)) throw new Error(`${name} has wrong bytes`);
      });
    }
    this.#reportedAtMs.set(version, this.#stage.clock.monotonicMs() + masterLinkLimits.reportDelayMs + 10);
    this.counts["gateway reads"]++;
  }

  #attempt<T>(
    version: Version,
    machine: Machine,
    shards: readonly Buffer[],
    owners: readonly Version[],
    start: () => Promise<T>,
  ): Promise<T> {
    return this.#copies.checkFetches(machine, shards, owners, () =>
      checkProgress(this.#stage.clock, `${version.name} does not start on ${machine.id}`, start()),
    );
  }

  /** The load may fail, and is repeated. The owner uploads the version again before its next use. */
  async #loadMisstated(version: Version, machine: Machine): Promise<void> {
    const stage = this.#stage;
    await this.prepare(version, machine);
    await this.#removeAliases((target) => target === version);
    await stage.stateWrongDigest(version);
    this.#misstated.add(version);
    this.#copies.forget((each) => each === version);
    for (let attempt = 0; attempt < 3; attempt++) {
      const job = await stage.client(machine).load(version.path, { to: `worker=${machine.id}`, isStart: true });
      await job.done();
      await stage.clock.sleep(2000);
    }
    await checkTransfersEnd(stage);
  }

  async prepare(version: Version, machine: Machine): Promise<void> {
    await this.#upload(version, machine);
    await this.#untilSiblingsAreReported(version);
    await this.makeRoom(machine);
  }

  /** Stops engines until `count` more versions fit. */
  async makeRoom(machine: Machine, count = 1): Promise<void> {
    // An alias keeps its version on every worker that has it, as a pin does.
    while (this.#enginesOn(machine).length + this.#aliases.size + count > versionsPerCache)
      await this.#stop(this.#enginesOn(machine)[0]);
  }

  /** A version shares only those copies of its model's other versions of which the leader has heard. */
  async #untilSiblingsAreReported(version: Version): Promise<void> {
    const { clock } = this.#stage;
    for (const [other, atMs] of this.#reportedAtMs) {
      const waitMs = atMs - clock.monotonicMs();
      if (other !== version && other.model === version.model && waitMs > 0) await clock.sleep(waitMs);
    }
  }

  #enginesOn(machine: Machine): Engine[] {
    return [...this.#engines].filter((engine) => engine.machine === machine);
  }

  async #stop(engine: Engine | undefined): Promise<void> {
    if (engine === undefined) return;
    checkDirectory(engine);
    this.#engines.delete(engine);
    const { openFiles } = engine.machine;
    for (const file of engine.open) openFiles.splice(openFiles.indexOf(file), 1);
    await engine.model.release();
  }

  async #upload(version: Version, machine: Machine): Promise<void> {
    if (this.#misstated.has(version)) await this.#delete(version, "delete");
    if (this.#stored.has(version)) return;
    await this.#stage.publish(version, machine);
    this.#stored.add(version);
    this.counts.uploads++;
  }

  /** The workers get the order after the reply. */
  async #free(path: string): Promise<void> {
    await this.#stage.operator.free(path).catch(ignoring("not-found"));
    await this.#stage.clock.sleep(1);
  }

  async #delete(version: Version, how: "prune" | "delete" | "delete in store"): Promise<void> {
    const stage = this.#stage;
    if (!this.#stored.has(version)) return;
    await this.#removeAliases((target) => target === version);
    if (how === "delete") await stage.operator.remove(version.path, { recursive: true });
    else if (how === "delete in store") await stage.deleteInStore(version);
    else if (!(await stage.prune(version))) return;
    this.#stored.delete(version);
    this.#misstated.delete(version);
    this.#copies.forget((each) => each === version);
  }

  async #setAlias(version: Version, machine: Machine): Promise<void> {
    await this.#upload(version, machine);
    await this.#removeAliases(({ model }) => model !== version.model);
    await this.#stage.operator.aliases.set(`/models/${version.model}@prod`, version.path);
    this.#aliases.set(version.model, version);
  }

  async #removeAliases(isRemoved: (target: Version) => boolean): Promise<void> {
    for (const [model, target] of this.#aliases) {
      if (!isRemoved(target)) continue;
      await this.#stage.operator.aliases.remove(`/models/${model}@prod`);
      this.#aliases.delete(model);
    }
  }

  async #addToken(version: Version): Promise<void> {
    if (this.#tokens.has(version)) return;
    const id = `reader${++this.#tokenCount}`;
    const within = [{ right: "read" as const, path: version.path }];
    await this.#stage.operator.permissions.change({
      addCredentials: [{ id, name: "team", hash: digestHex("sha256", id), within }],
    });
    this.#tokens.set(version, id);
    this.#divided.add(version.model);
    this.#copies.forget(({ model }) => model === version.model);
    // The second copies that its files may need now are no part of the next start.
    await checkTransfersEnd(this.#stage, 2000);
  }

  async #removeTokens(): Promise<void> {
    if (this.#tokens.size === 0) return;
    await this.#stage.operator.permissions.change({ removeCredentials: [...this.#tokens.values()] });
    this.#tokens.clear();
  }
}

function checkDirectory({ version, machine, model, isBroken }: Engine): void {
  if (isBroken === true) return;
  for (const [name, bytes] of version.files) {
    if (!bytesOf(machine.fileAt(`${model.directory}/${name}`)).equals(bytes))
      throw new Error(`the engine of ${version.name} on ${machine.id} reads a wrong or missing ${name}`);
  }
}
