/**
 * The reconciliation loop: turns `CachedModel` resources into policies, writes their status, labels Nodes, removes startup
 * taints and reports removed Nodes to the masters. Each pass starts from the current state of Kubernetes and the masters,
 * and every step is idempotent, so a restart or a second controller does no harm. The masters do the loading: while the
 * controller is down, new nodes still get their models.
 */

import type { V1Node } from "@kubernetes/client-node";
import type { WorkerStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { podLimits } from "../../base/status/pods.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { WorkloadFollower } from "../following/follower.ts";
import { type CachedModel, type CachedModelStatus, nodeLabelOf, policyNameOf } from "./cached-model.ts";
import type { ControllerMetrics } from "./metrics.ts";
import { applyPolicies } from "./model-policies.ts";
import { steerRollout } from "./model-rollouts.ts";
import { DeletedNodes, labelPatch, nameOf, startupGoal, startupTaint } from "./nodes.ts";
import { Resolutions } from "./resolutions.ts";
import { type Observation, observe } from "./status.ts";

const controllerLimits = {
  /** Pause between passes while something is changing. */
  busyMs: 1000,
  /** Pause between passes otherwise. */
  idleMs: 5000,
  /** Minimum interval between writes of a status in which only the progress has changed. */
  progressMs: 5000,
  /** Timeout of a report to the masters. */
  reportMs: 5000,
  /** Concurrent writes to the Kubernetes API. */
  writesAtOnce: 8,
  /** The most recent jobs, which are searched for progress and failures. */
  jobsRead: 200,
};

/** The Kubernetes objects of the controller. Lists are undefined until they are known. */
export interface ControlledObjects {
  readonly cachedModels: readonly CachedModel[] | undefined;
  readonly nodes: readonly V1Node[] | undefined;
  writeStatus(resource: CachedModel, status: CachedModelStatus): Promise<void>;
  patchLabels(node: V1Node, labels: Readonly<Record<string, string | null>>): Promise<void>;
  /** Throws `already-exists` if the Node has changed since it was read. */
  removeStartupTaint(node: V1Node, keys: readonly string[]): Promise<void>;
  /** Whether the kubelet has registered the CSI driver, or none is expected. */
  hasDriver(node: V1Node): Promise<boolean>;
}

export type ControllerDependencies = {
  readonly objects: ControlledObjects;
  /** It has a loop of its own. This one reports what it has found. */
  readonly follower: Pick<WorkloadFollower, "pendingPods" | "findings" | "failure">;
  /** Authenticates as an administrator. */
  readonly client: HeadpondClient;
  /** A startup taint is removed after this long, even if the node is not ready. */
  readonly startupTimeoutMs: number;
  /** Keys of further startup taints. Some autoscalers recognize one only by its prefix. */
  readonly startupTaints?: readonly string[];
  readonly metrics: ControllerMetrics;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

/** An observation is undefined while its model is being resolved. */
type Observed = {
  readonly workers: readonly WorkerStatus[];
  readonly resources: ReadonlyMap<CachedModel, Observation | undefined>;
};

export class Controller {
  readonly #deps: ControllerDependencies;
  readonly #resolutions: Resolutions;
  readonly #deletedNodes = new DeletedNodes();
  /** Monotonic times by uid: when each status was last written, and when each startup taint was first seen. */
  readonly #writtenMs = new Map<string, number>();
  #taintedMs = new Map<string, number>();
  #isDue = false;
  /** The first error of the current pass. */
  #failure: HeadpondError | undefined;

  constructor(dependencies: ControllerDependencies) {
    this.#deps = dependencies;
    this.#resolutions = new Resolutions({ ...dependencies, onResolved: () => this.wake() });
  }

  /** Requests a pass within `busyMs`. */
  wake(): void {
    this.#isDue = true;
  }

  nodeDeleted(name: string): void {
    this.#deletedNodes.noteDeleted(name);
    this.wake();
  }

  /** Resolves when the signal aborts. */
  async run(): Promise<void> {
    const { clock, logger, metrics, signal } = this.#deps;
    const { busyMs, idleMs } = controllerLimits;
    let problem: string | undefined;
    while (!signal.aborted) {
      const error = await this.reconcile().catch(toHeadpondError);
      if (signal.aborted) return;
      metrics.pass(error === undefined ? "ok" : "failed");
      if (error !== undefined && error.message !== problem) logger.warn("could not reconcile; retrying", { error });
      problem = error?.message;
      for (let sleptMs = 0; sleptMs < (this.#isDue ? busyMs : idleMs); sleptMs += busyMs) {
        await clock.sleep(busyMs, signal).catch(() => {});
      }
    }
  }

  /** One pass. A failed step does not stop the others. Returns the first error. */
  async reconcile(): Promise<HeadpondError | undefined> {
    const { cachedModels, nodes } = this.#deps.objects;
    // Before the first list, every policy would look like an orphan.
    this.#isDue = cachedModels === undefined || nodes === undefined;
    if (cachedModels === undefined || nodes === undefined) return undefined;
    this.#failure = undefined;
    const observed = await this.#attempt(this.#observe(cachedModels, nodes));
    if (observed !== undefined) {
      // Labels come first, so that a pod that is created after `kubectl wait` finds them.
      const labels = new Map(
        Array.from(observed.resources, ([resource, seen]) => [nodeLabelOf(resource), seen?.holders]),
      );
      await this.#forEach(nodes, async (node) => {
        const patch = labelPatch(node, labels);
        if (patch !== undefined) await this.#deps.objects.patchLabels(node, patch);
      });
      await this.#writeStatuses(observed);
    }
    await this.#removeTaints(observed);
    this.#failure ??= this.#deps.follower.failure;
    await this.#attempt(this.#report());
    return this.#failure;
  }

  /** Also tells the masters that the controller is alive, and whether this pass has failed. */
  async #report(): Promise<void> {
    const { client, follower, signal } = this.#deps;
    const workloadFindings = follower.findings.slice(0, podLimits.reportedMax);
    const problem = this.#failure?.message.slice(0, podLimits.detailCharactersMax);
    const report = { pods: [...follower.pendingPods], workloadFindings, ...defined({ problem }) };
    // Briefly, so that an outage of the masters does not delay startup taints any further.
    await client.reportKubernetes(report, { signal, timeoutMs: controllerLimits.reportMs });
  }

  /** Undefined while a new leader waits for its workers: their absence would look like lost copies. */
  async #observe(resources: readonly CachedModel[], nodes: readonly V1Node[]): Promise<Observed | undefined> {
    const { client, clock, logger, metrics, signal } = this.#deps;
    const access = await client.permissions.state({ signal });
    this.#resolutions.refresh(resources, access);
    const resolved = (resource: CachedModel) => this.#resolutions.of(resource);
    const applied = await applyPolicies(resources, { policies: client.policies, access, resolved, logger, signal });
    const { workers, awaitsWorkers } = await client.cluster({ signal });
    await this.#forEach(this.#deletedNodes.toForget(nodes, workers), async (worker) => {
      await client.forgetWorker(worker, { signal, keepCertificate: true });
      this.#deletedNodes.noteForgotten(worker);
      metrics.workerForgotten();
      logger.info("forgot the worker of a removed Node", { worker });
    });
    if (awaitsWorkers === true) return undefined;
    const [all, jobs, waits] =
      resources.length === 0
        ? [[], [], []]
        : await Promise.all([
            client.policies.versions({ olderMax: 0, signal }),
            client.jobs({ limit: controllerLimits.jobsRead, signal }),
            client.why({ limit: controllerLimits.jobsRead, signal }),
          ]);
    const hasAliases = resources.some(({ spec }) => spec.alias !== undefined);
    const rollouts = hasAliases ? await client.rollouts.list({ signal }) : [];
    const byName = new Map(rollouts?.map((rollout) => [rollout.path as string, rollout]));
    // Only a resource whose policy is in effect has the right to its alias.
    const rolloutOf = (resource: CachedModel) => {
      const policy = applied.get(resource);
      return policy instanceof HeadpondError || policy?.alias === undefined
        ? undefined
        : byName.get(`${policy.match[0]}@${policy.alias}`);
    };
    await this.#forEach(resources, async (resource) => {
      const rollout = rolloutOf(resource);
      if (rollout !== undefined) await steerRollout(resource, rollout, client.rollouts, signal);
    });
    const byPolicy = Map.groupBy(all, ({ policy }) => policy);
    const observations = Array.from(applied, ([resource, policy]) => {
      const view = {
        workers,
        versions: byPolicy.get(policyNameOf(resource)) ?? [],
        jobs,
        waits,
        rollout: rolloutOf(resource),
        nowMs: clock.wallMs(),
      };
      return [resource, policy === undefined ? undefined : observe(resource, policy, view)] as const;
    });
    return { workers, resources: new Map(observations) };
  }

  async #writeStatuses({ resources }: Observed): Promise<void> {
    const { objects, clock, metrics } = this.#deps;
    const nowMs = clock.monotonicMs();
    for (const [uid, writtenMs] of this.#writtenMs) {
      if (nowMs - writtenMs >= controllerLimits.progressMs) this.#writtenMs.delete(uid);
    }
    metrics.resources = Array.from(resources.values(), (seen) =>
      seen === undefined ? "progressing" : stateOf(seen.status),
    );
    if (metrics.resources.includes("progressing")) this.wake();
    await this.#forEach([...resources], async ([resource, seen]) => {
      if (seen === undefined || canonical(seen.status) === canonical(resource.status)) return;
      const { uid } = resource.metadata;
      if (this.#writtenMs.has(uid) && outlineOf(seen.status) === outlineOf(resource.status)) return;
      await objects.writeStatus(resource, seen.status);
      this.#writtenMs.set(uid, nowMs);
    });
  }

  /** The timeout applies without the masters too, so that their outage cannot keep new nodes idle. */
  async #removeTaints(observed: Observed | undefined): Promise<void> {
    const { objects, clock, logger, metrics, startupTimeoutMs } = this.#deps;
    const nowMs = clock.monotonicMs();
    const keys = [startupTaint, ...(this.#deps.startupTaints ?? [])];
    const tainted = (objects.nodes ?? []).filter((node) => startupGoal(node, keys) !== undefined);
    const uidOf = ({ metadata }: V1Node): string => metadata?.uid ?? "";
    this.#taintedMs = new Map(tainted.map((node) => [uidOf(node), this.#taintedMs.get(uidOf(node)) ?? nowMs]));
    metrics.taintedNodes = tainted.length;
    if (tainted.length > 0) this.wake();
    await this.#forEach(tainted, async (node) => {
      const isReady =
        observed !== undefined &&
        hasStarted(node, keys, observed) &&
        (await this.#attempt(objects.hasDriver(node))) === true;
      if (!isReady && nowMs - (this.#taintedMs.get(uidOf(node)) ?? nowMs) < startupTimeoutMs) return;
      await objects.removeStartupTaint(node, keys);
      metrics.taintRemoved(isReady ? "ready" : "timeout");
      if (isReady) logger.info("removed a startup taint", { node: nameOf(node) });
      else logger.warn("removed a startup taint after the timeout", { node: nameOf(node) });
    });
  }

  async #forEach<T>(items: readonly T[], step: (item: T) => Promise<void>): Promise<void> {
    await forEachConcurrently(items, controllerLimits.writesAtOnce, async (item) => {
      await this.#attempt(step(item));
    });
  }

  async #attempt<T>(step: Promise<T>): Promise<T | undefined> {
    try {
      return await step;
    } catch (error) {
      // The object was deleted or changed meanwhile, which the next pass sees.
      if (!isHeadpondError(error, "not-found", "already-exists")) this.#failure ??= toHeadpondError(error);
      return undefined;
    }
  }
}

function hasStarted(node: V1Node, keys: readonly string[], { workers, resources }: Observed): boolean {
  const name = nameOf(node);
  if (!workers.some(({ id, state }) => id === name && (state === "live" || state === "draining"))) return false;
  return (
    startupGoal(node, keys) === "worker" || [...resources.values()].every((seen) => seen?.awaited.has(name) === false)
  );
}

function stateOf({ conditions }: CachedModelStatus): string {
  return conditions.find(({ status }) => status === "True")?.type.toLowerCase() ?? "idle";
}

/** A change in this is written at once. */
function outlineOf(status: CachedModelStatus | undefined): string {
  return JSON.stringify([
    status?.observedGeneration,
    status?.commit,
    status?.rollout?.state,
    status?.rollout?.commit,
    status?.rollout?.gate,
    status?.rollout?.verdict,
    status?.conditions[0]?.reason,
  ]);
}

/** The API server returns fields in alphabetical order. */
function canonical(value: unknown): string {
  return JSON.stringify(value, (_key, each: unknown) =>
    typeof each === "object" && each !== null && !Array.isArray(each)
      ? Object.fromEntries(Object.entries(each).sort(([a], [b]) => (a < b ? -1 : 1)))
      : each,
  );
}
