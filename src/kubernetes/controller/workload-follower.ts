/**
 * One pass over the workloads that follow a name: updates their templates, deletes the pods that block a StatefulSet,
 * and collects the report for the masters. A name that cannot be followed affects no other name.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { getOrCreate } from "../../base/maps.ts";
import { type WorkloadReport, type WorkloadReportRow, workloadLimits } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import type { AccessState, HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { PodEvent } from "../pod-events.ts";
import { type Target, WorkloadNames } from "./workload-names.ts";
import { blockingPods, livePods } from "./workload-pods.ts";
import {
  deadlineAnnotation,
  deadlineSecondsOf,
  type Followed,
  isOnCommit,
  judgeWorkload,
  progressAnnotation,
} from "./workload-progress.ts";
import {
  driverName,
  type ModelUse,
  modelAnnotation,
  modelUses,
  templatePatch,
  type Workload,
  workloadName,
} from "./workloads.ts";

/** On the workload: why it does not follow. */
const problemAnnotation = "headpond.dev/follow-error";
/** The pause before a pod of the same name is deleted again, in case its StatefulSet creates it as it was. */
const deleteAgainMs = 60_000;
const rejectionsMs = 5000;
/** The same commits are written this often. */
const patchesMax = 3;

export interface WorkloadObjects {
  /** Those that follow a name. Undefined until they are known. */
  readonly workloads: readonly Workload[] | undefined;
  /** The pods that match its selector. Undefined until they are known. */
  podsOf(workload: Workload): readonly V1Pod[] | undefined;
  /** Throws `already-exists` if the workload has changed since it was read. */
  patchWorkload(workload: Workload, patch: object): Promise<void>;
  /** Throws `already-exists` if another pod has its name by now. */
  deletePod(pod: V1Pod): Promise<void>;
  recordEvent(workload: Workload, event: PodEvent): void;
}

type Dependencies = {
  readonly objects: WorkloadObjects & { readonly pendingPods: readonly PendingPod[] };
  readonly client: Pick<HeadpondClient, "resolveModel" | "rollouts">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

type Resolved = { readonly use: ModelUse; readonly target: Target };

/** What earlier passes have seen of a workload. It only improves events and spaces out deletions. */
type Memory = {
  /** By name: the commit that the template had when it was last current. */
  readonly commits: Map<string, string>;
  /** By pod name and wanted commit: monotonic times. */
  readonly deletedMs: Map<string, number>;
  patched?: { readonly commits: string; readonly count: number };
};

/** The shared state of one pass. */
export type WorkloadPass = {
  readonly names: WorkloadNames;
  readonly waiting: ReadonlyMap<string, PendingPod>;
  readonly rows: WorkloadReportRow[];
  readonly updates: WorkloadReportRow[];
  /** A workload leaves it once all its rows are known. */
  readonly incomplete: Set<string>;
};

export class WorkloadFollower {
  readonly #deps: Dependencies;
  #memory = new Map<string, Memory>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  begin(workloads: readonly Workload[], access: AccessState): WorkloadPass {
    const { client, objects, signal } = this.#deps;
    const incomplete = new Set(workloads.map(workloadName));
    this.#memory = new Map([...this.#memory].filter(([name]) => incomplete.has(name)));
    const waiting = new Map(objects.pendingPods.map((each) => [each.pod, each]));
    return { names: new WorkloadNames({ client, access, signal }), waiting, rows: [], updates: [], incomplete };
  }

  /** Does what it can, and then throws the first error that may pass. */
  async follow(workload: Workload, pass: WorkloadPass): Promise<void> {
    const { objects, clock } = this.#deps;
    const owner = workload.metadata.ownerReferences?.find(({ controller }) => controller);
    if (owner !== undefined) {
      pass.incomplete.delete(workloadName(workload));
      throw new HeadpondError("unsupported", `${workloadName(workload)} cannot follow: a ${owner.kind} owns it`);
    }
    const uses = modelUses(workload.spec.template);
    const resolved = await Promise.all(
      uses.map(async (use) => ({ use, target: await pass.names.targetOf(workload, use) })),
    );
    const outage = resolved.find(({ target }) => target.error?.retryable)?.target.error;
    const matching = objects.podsOf(workload);
    const facts = { workload, pods: livePods(workload, matching ?? []), waiting: pass.waiting, nowMs: clock.wallMs() };
    const isComplete = outage === undefined && matching !== undefined;

    let followed = followedAliases(resolved);
    const judged = judgeWorkload(facts, followed);
    const annotations = {
      ...(outage === undefined && { [problemAnnotation]: problemOf(workload, resolved) }),
      ...(isComplete && { [progressAnnotation]: judged.progress }),
    };
    const stale = resolved.filter(({ use, target }) => target.commit !== undefined && target.commit !== use.commit);
    const refusal = await this.#patch(workload, stale, annotations).catch(toHeadpondError);
    let { rows } = judged;
    if (refusal === undefined) {
      this.#recordEvents(workload, resolved, annotations[problemAnnotation], isComplete ? judged.newlyFailed : []);
    } else if (stale.length > 0) {
      if (refusal.retryable || isHeadpondError(refusal, "already-exists", "not-found")) throw refusal;
      followed = followedAliases(
        resolved.map((each) =>
          stale.includes(each) ? { ...each, target: { alias: each.target.alias, error: refusal } } : each,
        ),
      );
      ({ rows } = judgeWorkload(facts, followed));
    }

    for (const row of rows) {
      const { error } = resolved.find(({ target }) => target.alias === `${row.model}@${row.alias}`)?.target ?? {};
      // Otherwise any namespace could hold up the rollouts of a model that it may not read.
      const list = error?.code === "denied" ? pass.updates : pass.rows;
      list.push(matching === undefined && row.failure !== "cannot-follow" ? withUnknownPods(row) : row);
    }
    if (outage === undefined) pass.incomplete.delete(workloadName(workload));
    // After a change, Kubernetes must first learn of the new template.
    if (stale.length === 0) await this.#unblock(workload, facts.pods, followed);
    const failure = refusal ?? outage;
    if (failure !== undefined) throw failure;
  }

  /** One write, so that the deadline starts with the commit. An undefined annotation is removed. */
  async #patch(workload: Workload, stale: readonly Resolved[], wanted: Record<string, string | undefined>) {
    const { resourceVersion, annotations: present } = workload.metadata;
    const changed = Object.entries(wanted).filter(([key, value]) => value !== present?.[key]);
    if (stale.length + changed.length === 0) return undefined;
    const annotations = Object.fromEntries(changed.map(([key, value]) => [key, value ?? null]));
    const template = templatePatch(stale.map(({ use, target }) => ({ ...use, commit: target.commit })));
    const patch = { metadata: { resourceVersion, annotations }, ...(stale.length > 0 && { spec: { template } }) };
    const memory = this.#memoryOf(workload);
    const commits = stale.map(({ target }) => target.commit).join();
    const count = memory.patched?.commits === commits ? memory.patched.count : 0;
    if (count >= patchesMax)
      throw new HeadpondError("invalid", `another program has reverted its commit ${count} times`);
    await this.#deps.objects.patchWorkload(workload, patch);
    if (stale.length > 0) memory.patched = { commits, count: count + 1 };
    if (stale.length > 0)
      this.#deps.logger.info("changed a workload that follows a model", { workload: workloadName(workload), patch });
    return undefined;
  }

  /** `workload` is as it was before the patch. */
  #recordEvents(
    workload: Workload,
    resolved: readonly Resolved[],
    problem: string | undefined,
    failed: readonly WorkloadReportRow[],
  ): void {
    const { commits } = this.#memoryOf(workload);
    const { annotations } = workload.metadata;
    const record = (event: PodEvent): void => this.#deps.objects.recordEvent(workload, event);
    for (const { use, target } of resolved) {
      const { commit } = target;
      if (commit === undefined) continue;
      const subject = `${use.name} ${commit}`;
      if (commit !== use.commit && commits.get(use.name) === commit) {
        const remedy = `to go back, run: headpond rollback ${use.name}; to stop following, remove the label headpond.dev/follow`;
        const message = `Restored commit ${commit} of ${use.name}, which kubectl rollout undo or another edit had replaced; ${remedy}`;
        record({ subject, type: "Warning", reason: "ModelCommitRestored", message });
      } else if (commit !== use.commit) {
        const message = `Set commit ${commit} in the pod template, because ${use.name} leads to it`;
        record({ subject, type: "Normal", reason: "ModelCommitSet", message });
      }
    }
    commits.clear();
    for (const { use, target } of resolved) if (target.commit !== undefined) commits.set(use.name, target.commit);
    if (problem !== undefined && problem !== annotations?.[problemAnnotation])
      record({ subject: "", type: "Warning", reason: "ModelNotFollowed", message: problem });
    for (const row of failed) {
      const why = [row.problem?.pod, row.problem?.message].filter(Boolean).join(": ");
      const message = `Missed the progress deadline on commit ${row.commit} of ${row.model}@${row.alias}: ${why}`;
      record({ subject: `${row.model} ${row.commit}`, type: "Warning", reason: "ModelDeadlineExceeded", message });
    }
  }

  async #unblock(workload: Workload, pods: readonly V1Pod[], followed: readonly Followed[]): Promise<void> {
    const { objects, client, clock, logger, signal } = this.#deps;
    const { deletedMs } = this.#memoryOf(workload);
    for (const [name, atMs] of deletedMs) if (clock.monotonicMs() - atMs >= deleteAgainMs) deletedMs.delete(name);
    for (const each of followed.filter(({ error }) => error === undefined)) {
      const outdated = pods.filter((pod) => !isOnCommit(pod, each));
      if (blockingPods(workload, outdated, () => true, clock.wallMs()).length === 0) continue;
      const call = { path: each.alias, signal, timeoutMs: rejectionsMs };
      const [rollout] = (await client.rollouts.list(call).catch(ignoring("unsupported"))) ?? [];
      const isRejected = (pod: V1Pod): boolean =>
        rollout?.rejected.some(({ commit }) => commit !== undefined && isOnCommit(pod, { ...each, commit })) === true;
      for (const pod of blockingPods(workload, outdated, isRejected, clock.wallMs())) {
        const name = pod.metadata?.name ?? "";
        const key = `${name} ${each.commit}`;
        if (deletedMs.has(key)) continue;
        await objects.deletePod(pod);
        deletedMs.set(key, clock.monotonicMs());
        const message = `Deleted the pod ${name}: it is not ready on a version that ${each.names[0]} has left, and blocked the update`;
        objects.recordEvent(workload, { subject: name, type: "Normal", reason: "ModelPodDeleted", message });
        logger.info("deleted a pod that blocked a StatefulSet", { workload: workloadName(workload), pod: name });
      }
    }
  }

  #memoryOf(workload: Workload): Memory {
    return getOrCreate(this.#memory, workloadName(workload), () => ({ commits: new Map(), deletedMs: new Map() }));
  }
}

/** Beyond the limit, it leaves out available workloads first. */
export function reportOf({ rows, updates, incomplete }: WorkloadPass): WorkloadReport {
  const { rowsMax } = workloadLimits;
  const rank = ({ state }: WorkloadReportRow): number => Number(state === "available");
  return {
    rows: rows.toSorted((a, b) => rank(a) - rank(b) || (a.workload < b.workload ? -1 : 1)).slice(0, rowsMax),
    incomplete: [...incomplete].slice(0, rowsMax),
    updates: updates.slice(0, rowsMax),
  };
}

/** With the commits that the template is about to get. Leaves out a name whose lookup has met an outage. */
function followedAliases(resolved: readonly Resolved[]): Followed[] {
  const known = resolved.filter(({ target }) => target.alias !== undefined && target.error?.retryable !== true);
  return Array.from(
    Map.groupBy(known, ({ target }) => target.alias as Path),
    ([alias, group]) => {
      const error = group.find(({ target }) => target.error)?.target.error;
      const commit = group[0]?.target.commit ?? group[0]?.use.commit;
      // The author may have written anything.
      return { alias, names: group.map(({ use }) => use.name), commit: commit?.slice(0, 64), error: error?.message };
    },
  );
}

function problemOf(workload: Workload, resolved: readonly Resolved[]): string | undefined {
  const problems = resolved.flatMap(({ use, target: { error } }) =>
    error === undefined
      ? []
      : `${use.volume === undefined ? modelAnnotation : `volume ${use.volume}`}: ${error.message}`,
  );
  if (resolved.length === 0) {
    problems.push(
      `the pod template has neither an inline volume of ${driverName} nor the annotation ${modelAnnotation}`,
    );
  } else if (resolved.every(({ target }) => target.commit === undefined && target.error === undefined)) {
    problems.push("its volumes name only paths and Hub repositories, which are not followed: write org/name@alias");
  }
  if (deadlineSecondsOf(workload) === undefined)
    problems.push(`${deadlineAnnotation} is ignored: set it to a whole number of seconds`);
  return problems.length === 0 ? undefined : problems.join("; ");
}

function withUnknownPods({ failure: _, ...row }: WorkloadReportRow): WorkloadReportRow {
  const message = "the controller has not yet listed its pods: if this lasts, see the controller's log";
  return { ...row, state: "progressing", problem: { message } };
}
