/**
 * The loop that keeps workloads on the commits of their names, and reports their pods to the masters. Each pass starts
 * from the present objects and records. It runs apart from the controller's other work, because new pods wait for it.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { type WorkloadReportRow, workloadLimits } from "../../base/models/workload-report.ts";
import { type PendingPod, podLimits, type WorkloadFinding } from "../../base/status/pods.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { checkFollowingOff, checkGroup, type Finding, fixedCommits, frozenFinding, suspectGroups } from "./findings.ts";
import { WorkloadNames } from "./names.ts";
import { leasesOf } from "./ranks.ts";
import { Records } from "./records.ts";
import { followWorkload, type StepContext, type StepResult, type WorkloadWriter } from "./workload-step.ts";
import { type ClusterObjects, type Workload, workloadsOf } from "./workloads.ts";

export const followerLimits = {
  /** Pause between passes after an object has changed. */
  busyMs: 250,
  /** Pause between passes while a workload follows a name, which may move at any time. */
  followingMs: 1000,
  /** Pause between passes otherwise. */
  idleMs: 5000,
  workloadsAtOnce: 16,
  /** Timeout of a request to the masters. */
  requestMs: 5000,
  /** A finding is reported once it has lasted this long, because watches and operators lag. */
  findingMs: 10_000,
  /** The pause before a pod of the same name is deleted again. */
  deleteAgainMs: 60_000,
};

export interface WorkloadObjects extends WorkloadWriter {
  /** Undefined until the pods and the built-in kinds are known. */
  readonly cluster: ClusterObjects | undefined;
  /** Why some objects cannot be listed. */
  readonly problem: string | undefined;
  /** Empty without a CSI driver. */
  readonly pendingPods: readonly PendingPod[];
}

type Dependencies = Pick<StepContext, "metrics" | "clock" | "logger" | "signal"> & {
  readonly objects: WorkloadObjects;
  /** Authenticates as an administrator. */
  readonly client: HeadpondClient;
  /** False: it changes nothing, and only reports findings. */
  readonly followsAliases: boolean;
};

type Found = { readonly workload: Workload; readonly finding: Finding };
type Lasting = { readonly sinceMs: number; readonly findings: readonly WorkloadFinding[] };

export class WorkloadFollower {
  /** The first error of the last pass. */
  failure: HeadpondError | undefined;
  readonly #deps: Dependencies;
  readonly #records: Records;
  readonly #deleted: BoundedMap<string, true>;
  /** By workload. Its findings are empty until it has had some for `findingMs`. */
  #lasting = new Map<string, Lasting>();
  #isDue = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#records = new Records(dependencies.client);
    const expiry = { afterMs: followerLimits.deleteAgainMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#deleted = new BoundedMap({ entriesMax: workloadLimits.rowsMax, expiry });
  }

  get findings(): WorkloadFinding[] {
    return [...this.#lasting.values()].flatMap(({ findings }) => findings);
  }

  get pendingPods(): readonly PendingPod[] {
    return this.#deps.objects.pendingPods;
  }

  /** Requests a pass within `busyMs`. */
  wake(): void {
    this.#isDue = this.#deps.followsAliases;
  }

  /** Resolves when the signal aborts. */
  async run(): Promise<void> {
    const { clock, signal } = this.#deps;
    const { busyMs, followingMs, idleMs } = followerLimits;
    while (!signal.aborted) {
      await this.reconcile();
      const pauseMs = this.#records.workloads.length > 0 ? followingMs : idleMs;
      for (let sleptMs = 0; sleptMs < (this.#isDue ? busyMs : pauseMs); sleptMs += busyMs)
        await clock.sleep(busyMs, signal).catch(() => {});
    }
  }

  /** One pass. A failed step does not stop the others. Never rejects. */
  async reconcile(): Promise<void> {
    const { cluster, problem } = this.#deps.objects;
    let failure = problem === undefined ? undefined : new HeadpondError("unavailable", problem);
    const failed = (error: unknown): undefined => {
      // The object was deleted or changed meanwhile, which the next pass sees.
      if (!isHeadpondError(error, "not-found", "already-exists")) failure ??= toHeadpondError(error);
    };
    this.#isDue = cluster === undefined;
    if (cluster !== undefined) await this.#pass(cluster, failed).catch(failed);
    this.failure = failure;
  }

  async #pass(cluster: ClusterObjects, failed: (error: unknown) => undefined): Promise<void> {
    const { client, followsAliases, metrics, signal } = this.#deps;
    const call = { signal, timeoutMs: followerLimits.requestMs };
    const records = this.#records;
    const observedMs = this.#deps.clock.wallMs() - (cluster.podsAgeMs ?? 0);
    await records.load(call);
    const workloads = workloadsOf(cluster);
    // Leases come before names, so that no pod seems to be ahead of its alias.
    const hasPods = workloads.some(({ members }) => members.length > 0);
    // Without the masters, pods still get the commits of their groups and records. A new leader has no leases at first.
    const [access, leases = []] = await Promise.all([
      client.permissions.state(call).catch(failed),
      hasPods ? client.leases.list(call).catch(failed) : [],
    ]);
    const names = new WorkloadNames({ client, access, signal });
    const mounts = {
      leases: Map.groupBy(leases, ({ holder }) => holder),
      directories: names.directories,
      originals: names.originals,
      leasedCommits: names.leasedCommits,
    };
    const waiting = new Map(this.pendingPods.map((each) => [each.pod, each]));
    const { arePodsOutdated } = cluster;
    const context = {
      ...this.#deps,
      names,
      mounts,
      waiting,
      arePodsOutdated,
      observedMs,
      records,
      deleted: this.#deleted,
      failed,
    };

    const results: StepResult[] = [];
    const found: Found[] = [];
    const incomplete = new Set<string>();
    await forEachConcurrently(workloads, followerLimits.workloadsAtOnce, async (workload) => {
      const result = followsAliases ? await followWorkload(workload, context).catch(failed) : undefined;
      if (result !== undefined) results.push(result);
      if (followsAliases && result?.isComplete !== true) incomplete.add(workload.name);
      const findings = followsAliases ? [...(result?.findings ?? [])] : checkFollowingOff(workload);
      for (const [name, commit] of fixedCommits(workload))
        if (await names.isAlias(name)) findings.push(frozenFinding(name, commit));
      found.push(...findings.map((finding) => ({ workload, finding })));
    });
    if (access === undefined) return;
    for (const { workload, members } of suspectGroups(workloads, mounts)) {
      const mounted = [...new Set(members.flatMap(({ volumes }) => volumes.map(({ name }) => name)))];
      await Promise.all([
        names.locate(mounted),
        names.findEquivalents(members.flatMap((each) => leasesOf(each, mounts))),
      ]);
      found.push(
        ...mounted.flatMap((name) => checkGroup(members, name, mounts)).map((finding) => ({ workload, finding })),
      );
    }

    const present = new Set(followsAliases ? workloads.map(({ name }) => name) : []);
    const unknownKinds = [...cluster.kinds].flatMap(([kind, isKnown]) => (isKnown ? [] : kind.split(".", 1)));
    for (const name of records.workloads.filter((each) => !present.has(each))) {
      if (unknownKinds.some((kind) => name.startsWith(`${kind}/`))) incomplete.add(name);
      else records.set(name, undefined);
    }
    this.#noteFindings(found, incomplete);
    metrics.workloads = results.flatMap(({ rows, updates }) => [...rows, ...updates]);
    await records.save(call).catch(failed);
    await this.#report(results, incomplete);
  }

  /** Reports even without workloads, because only a report removes the masters' rows. */
  async #report(results: readonly StepResult[], incomplete: ReadonlySet<string>): Promise<void> {
    const { client, signal } = this.#deps;
    const { rowsMax } = workloadLimits;
    const rank = ({ state }: WorkloadReportRow): number => Number(state === "available");
    const rows = results
      .flatMap((each) => each.rows)
      .sort((a, b) => rank(a) - rank(b) || (a.workload < b.workload ? -1 : 1));
    const report = {
      rows: rows.slice(0, rowsMax),
      incomplete: [...incomplete].slice(0, rowsMax),
      updates: results.flatMap((each) => each.updates).slice(0, rowsMax),
    };
    await client.reportWorkloads(report, { signal, timeoutMs: followerLimits.requestMs });
    if (rows.length <= rowsMax) return;
    const limit = `rollouts can wait for at most ${rowsMax}: let some name a fixed version`;
    throw new HeadpondError("overloaded", `workloads follow ${rows.length} aliases in all, but ${limit}`);
  }

  #noteFindings(found: readonly Found[], incomplete: ReadonlySet<string>): void {
    const { objects, followsAliases, clock } = this.#deps;
    const nowMs = clock.monotonicMs();
    const lasting = new Map([...this.#lasting].filter(([name]) => incomplete.has(name)));
    const cut = (text: string): string => text.slice(0, podLimits.detailCharactersMax).toWellFormed();
    for (const [{ name, owner }, own] of Map.groupBy(found, ({ workload }) => workload)) {
      if (lasting.has(name)) continue;
      const { sinceMs = nowMs, findings: before = [] } = this.#lasting.get(name) ?? {};
      const distinct = new Map(own.map(({ finding }) => [finding.message, finding])).values();
      const findings = (nowMs - sinceMs < followerLimits.findingMs ? [] : [...distinct]).map(
        ({ code, message, remedy }) => ({
          workload: name,
          code,
          message: cut(message),
          ...(remedy && { remedy: cut(remedy) }),
        }),
      );
      lasting.set(name, { sinceMs, findings });
      for (const { code, message, remedy = "" } of followsAliases ? findings : []) {
        if (before.some((each) => each.message === message)) continue;
        const reason = code === "workload-versions" ? "ModelVersionsDiffer" : "ModelNotFollowed";
        objects.recordEvent(owner, {
          subject: message,
          type: "Warning",
          reason,
          message: `${message}. ${remedy}`.trim(),
        });
      }
    }
    this.#lasting = lasting;
  }
}
