/**
 * The team that does ordinary work. A step throws if its result is wrong in any run, and returns what must be equal in
 * all runs. That leaves out ids, times, bytes moved and quotas.
 */

import { basename, dirname } from "node:path";
import { present } from "../../base/assert.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { SessionId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { ModelDirectories } from "../../client/models/directory.ts";
import { masterService } from "../../rpc/master-service.ts";
import { type Engines, startEngines } from "./engines.ts";
import { type Copy, followedModel, publicModel, type Step, type StepOfB, workerIds } from "./history.ts";
import { shardNames } from "./pool.ts";
import type { Stage } from "./stage.ts";
import { coldModel } from "./store-link.ts";

const { methods } = masterService;
const followedAlias = `${followedModel}@prod`;

/** `wait`: the requests that the store has answered during a cold start. */
export type Outcome = { readonly text: string; readonly wait: number };

export class TeamB {
  readonly sessionId: SessionId;
  readonly versions: string[] = [];
  readonly policies: string[] = [];
  readonly jobIds: number[] = [];
  /** The number of its next change of each kind. */
  readonly next = { session: 1, "request id": 1 };
  readonly #stage: Stage;
  /** Started, and no later step had a reason to take them from their worker. */
  #cached: Copy[] = [];
  #engines: Engines | undefined;
  #wait = 0;

  private constructor(stage: Stage, sessionId: SessionId) {
    this.#stage = stage;
    this.sessionId = sessionId;
  }

  static async join(stage: Stage): Promise<TeamB> {
    return new TeamB(stage, (await stage.rpc("b").call(methods.openSession, { client: "trainer" })).sessionId);
  }

  async take(step: StepOfB): Promise<Outcome> {
    const stage = this.#stage;
    this.#wait = 0;
    const result = await this.#resultOf(step);
    const pins = this.versions.filter((path) => stage.cluster.master.namespace.find(path as Path)?.pinned === true);
    return { text: JSON.stringify({ result, aliases: await this.#aliases(), pins }), wait: this.#wait };
  }

  /** Call after the step of any actor. */
  async checkAfter(step: Step): Promise<void> {
    const stage = this.#stage;
    await stage.rpc("b").call(methods.keepSession, { sessionId: this.sessionId, acknowledged: 0 });
    this.#cached = this.#cached.filter((copy) => !mayUncache(step, copy));
    for (const { path, worker } of this.#cached) {
      for (const name of shardNames) {
        const id = stage.idOf(`${path}/${name}`);
        if (id === undefined || stage.worker(worker).cache.get(id)?.isFull !== true)
          throw new Error(`${path}/${name} has left the cache of ${worker}`);
      }
    }
  }

  async #resultOf(step: StepOfB): Promise<unknown> {
    const stage = this.#stage;
    const client = stage.client("b");
    switch (step.kind) {
      case "publish": {
        const { path, action, files, isMain } = await stage.publish("b", step);
        this.versions.push(path);
        return { path, action, files, isMain };
      }
      case "start":
        await this.#start(step);
        if (step.path !== publicModel.path) this.#cached.push(step);
        return;
      case "read":
        return this.#read(step, 100);
      case "try damaged":
        // It may succeed, with whatever the caches still have.
        await this.#read(step, 100).catch(() => {});
        return this.#start(step).catch(() => {});
      case "roll out":
        if (this.policies.length === 0) {
          await client.policies.set("live", { match: [dirname(step.path)], to: "all", alias: "prod" });
          this.policies.push("live");
        }
        await this.#resultOf({ ...step, kind: "publish" });
        return stage.until(async () => (await this.#aliases())[`${dirname(step.path)}@prod`] === step.path);
      case "set alias":
        return (await client.aliases.set(`${dirname(step.path)}@test`, step.path)).target.path;
      case "pin":
      case "unpin":
        return stage
          .rpc("b")
          .call(methods.pin, { path: step.path, pinned: step.kind === "pin" })
          .then(
            () => "done",
            (error: unknown) => toHeadpondError(error).code,
          );
      case "free":
        await client.free(step.path);
        return stage.settle();
      case "prune": {
        const request = { path: dirname(step.path), versions: [basename(step.path)] };
        const { versions } = await stage.rpc("b").call(methods.pruneVersions, request);
        await stage.settle();
        return versions.map(({ neededBy }) => (neededBy === undefined ? "deleted" : "needed"));
      }
      case "damage":
        return stage.damage(step.path, step.damage);
      case "change":
        return this.#change(step.by);
      case "pin shared":
        await stage.rpc("b").call(methods.pin, { path: publicModel.path, pinned: true });
        return this.#start({ ...publicModel, worker: workerIds[0] });
      case "check shared pin": {
        const ids = shardNames.map((name) => stage.idOf(`${publicModel.path}/${name}`));
        return {
          isPinned: stage.cluster.master.namespace.find(publicModel.path as Path)?.pinned,
          isCached: ids.every((id) => id !== undefined && stage.worker(workerIds[0]).cache.get(id)?.isFull === true),
        };
      }
      case "follow": {
        const policy = { match: [followedModel], to: "all", keep: 2, alias: "prod", autoAbort: true };
        await client.policies.set("followed", { ...policy, verdictTeams: step.namesTeams ? ["user:b"] : [] });
        await this.#publishFollowed("v1");
        this.#engines = await startEngines(stage, "b", 2);
        await stage.settle();
        return this.#verdict();
      }
      case "publish followed":
        await this.#publishFollowed("v2");
        return this.#verdict();
      case "take turns":
        return this.#takeTurns();
      case "start cold":
        return this.#startCold();
      default:
        return step satisfies never;
    }
  }

  async #publishFollowed(version: string): Promise<void> {
    const path = `${followedModel}/${version}`;
    await this.#stage.publish("b", { path, shards: ["common", "public"] });
    await this.#stage.until(async () => (await this.#verdict()).serving === path);
  }

  /** Its engines restart one after the other, and work. */
  async #takeTurns(): Promise<unknown> {
    const { names, report } = present(this.#engines, "the engines");
    const results: unknown[] = [await this.#verdict()];
    for (const name of names) {
      results.push((await report(name, "v2", "queued", "wanted")).mayRestart);
      await report(name, "v2", "ready", "none");
    }
    return [...results, await this.#verdict()];
  }

  async #verdict() {
    const { rollouts } = await this.#stage.rpc("b").call(methods.rollouts, { path: followedModel });
    const { serving, judgement, rejected = [] } = rollouts.find(({ path }) => path === followedAlias) ?? {};
    return { serving: serving?.path, verdict: judgement?.verdict, rejected: rejected.map(({ path }) => path) };
  }

  /** The link answers nothing until the worker has the order, so the wait does not depend on how soon that is. */
  async #startCold(): Promise<string> {
    const stage = this.#stage;
    const client = stage.client("b");
    stage.link.fill(coldModel);
    const job = await client.load(coldModel.path, { to: `worker=${workerIds[0]}`, isStart: true });
    await stage.settle();
    this.#wait = await stage.serveCold();
    return (await job.done()).state;
  }

  /** All that a start does, but the export of the files. */
  async #start(copy: Copy): Promise<void> {
    const stage = this.#stage;
    const { id, state, failed, reason } = await stage.load("b", copy.path, `worker=${copy.worker}`);
    this.jobIds.push(id);
    if (state !== "succeeded") throw new Error(`${copy.path} does not load: ${failed[0]?.message ?? reason}`);
    await new ModelDirectories({ client: stage.client("b"), clock: stage.clock }).model(copy.path as Path);
    await this.#read(copy);
  }

  async #read({ path, shards, worker }: Copy, lastBytes = Number.POSITIVE_INFINITY): Promise<void> {
    for (const [name, bytes] of this.#stage.pool.filesOf(path, shards)) {
      const read = await this.#stage.read("b", worker, `${path}/${name}`, lastBytes);
      if (!read.equals(bytes.subarray(-lastBytes)))
        throw new Error(`${path}/${name} has wrong bytes, which end in "${read.subarray(-20).toString()}"`);
    }
  }

  /** Sends the change twice, as after a lost response. */
  async #change(by: keyof TeamB["next"]): Promise<string> {
    const rpc = this.#stage.rpc("b");
    const sequence = this.next[by]++;
    const path = `${this.#stage.layout.b}/${by} ${sequence}`;
    const origin = { sessionId: this.sessionId, sequence, acknowledged: 0 };
    const request = { path, ...(by === "session" ? { origin } : { requestId: `step-${sequence}` }) };
    try {
      await rpc.call(methods.mkdir, request);
      await rpc.call(methods.mkdir, request);
      return (await rpc.call(methods.stat, { path })).status.kind;
    } catch (error) {
      return toHeadpondError(error).code;
    }
  }

  async #aliases(): Promise<Record<string, string>> {
    const aliases = await this.#stage.client("b").aliases.list({ path: this.#stage.layout.b });
    return Object.fromEntries(aliases.map(({ path, target }) => [path, target.path]));
  }
}

function mayUncache(step: Step, { path, worker }: Copy): boolean {
  if (step.kind === "evict") return step.workers.includes(worker);
  // Workers copy separated files in the background. Only a new writer separates any.
  if ("right" in step) return step.right === "write" && step.owner === "b" && step.kind !== "revoke token";
  return (step.kind === "free" || step.kind === "prune" || step.kind === "damage") && isWithin(path, step.path);
}
