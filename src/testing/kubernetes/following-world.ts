/** The controller's follower in virtual time, with models of the masters and of the driver. */

import type { V1Pod, V1PodTemplateSpec } from "@kubernetes/client-node";
import { HeadpondError } from "../../base/errors.ts";
import { commitPattern } from "../../base/models/name.ts";
import type { WorkloadRecord, WorkloadRecordChanges } from "../../base/models/workload-record.ts";
import type { WorkloadReport } from "../../base/models/workload-report.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { followerLimits, WorkloadFollower } from "../../kubernetes/following/follower.ts";
import { modelVolume } from "../../kubernetes/following/markers.ts";
import { FollowingMetrics } from "../../kubernetes/following/metrics.ts";
import { annotatedCommit, annotatedNames, assignedNames, isProvisional } from "../../kubernetes/model-annotations.ts";
import { ManualClock } from "../memory/manual-clock.ts";
import { MemoryWorkloads } from "./memory-workloads.ts";
import { type Manifest, ownedBy, podOf, podSpecOf } from "./workload-objects.ts";

export const prod = "acme/chat@prod";

export function versionCommit(version: number): string {
  return String(version).padEnd(40, "a");
}

/** With a volume for each of `mounted`. */
export function templateOf(annotation: string | undefined, mounted: readonly string[] = [prod]): V1PodTemplateSpec {
  return {
    metadata: annotation === undefined ? {} : { annotations: { "headpond.dev/model": annotation } },
    spec: podSpecOf(Object.fromEntries(mounted.map((model, i) => [`m${i}`, { model }]))),
  };
}

export class FollowingWorld extends MemoryWorkloads {
  readonly clock = new ManualClock({ wallMs: 1_000_000 });
  /** The version of each name. The default is 1. */
  readonly versions = new Map<string, number>();
  /** The versions that differ only by housekeeping. */
  equivalents: readonly string[] = [];
  report: WorkloadReport = { rows: [] };
  areMastersDown = false;
  readonly #records = new Map<string, WorkloadRecord>();
  readonly #mounts = new WeakMap<V1Pod, { path: string; commit: string; createdMs: number }[]>();
  #follower = this.#newFollower(true);
  #count = 0;

  restart(followsAliases = true): void {
    this.#follower = this.#newFollower(followsAliases);
  }

  /** A `Stack` is a custom resource that the controller may patch. */
  add(kind: string, spec: object, metadata: Partial<Manifest["metadata"]> = {}): Manifest {
    const apiVersion = this.kinds.has(`${kind}.apps`) ? "apps/v1" : "example.com/v1";
    const manifest = {
      apiVersion,
      kind,
      metadata: { name: "chat", namespace: "team", uid: `o${this.#count++}`, ...metadata },
      spec,
    };
    if (kind === "Stack" || apiVersion === "apps/v1") this.workloads?.push(manifest);
    return manifest;
  }

  createPod(owner: Manifest, template: V1PodTemplateSpec, group?: string): V1Pod {
    const { metadata, spec } = structuredClone(template);
    const name = `p${this.#count++}`;
    const identity = { name, namespace: "team", uid: name, creationTimestamp: new Date(this.clock.wallMs()) };
    const pod = {
      metadata: { ...metadata, ...identity, ownerReferences: ownedBy(owner), ...(group && { labels: { group } }) },
      spec: { containers: [], ...spec, nodeName: "node" },
    };
    this.pods.push(pod);
    return pod;
  }

  /** Mounts a pod's volumes and runs it, unless the driver would wait. With `version`, the driver ignores annotations. */
  start(pod: V1Pod, version?: number): V1Pod {
    const { annotations } = pod.metadata ?? {};
    const volumes = (pod.spec?.volumes ?? []).flatMap(({ csi }) => modelVolume(csi) ?? []);
    const mounts = volumes.flatMap(({ name, commit: own }) => {
      if (version === undefined && isProvisional(annotations, name)) return [];
      const waits = annotatedNames(annotations).includes(name) && !assignedNames(annotations).includes(name);
      const { repository, commit: present } = this.#resolve(name);
      const commit =
        version === undefined
          ? (annotatedCommit(annotations, name) ?? own ?? (waits ? undefined : present))
          : versionCommit(version);
      return commit === undefined
        ? []
        : { path: `${repository}/v${commit[0]}`, commit, createdMs: this.clock.wallMs() };
    });
    if (this.#mounts.has(pod) || mounts.length < volumes.length) return pod;
    this.#mounts.set(pod, mounts);
    return Object.assign(pod, { status: podOf("", {}, this.clock.wallMs()).status });
  }

  /** Those that the masters have. */
  get records(): WorkloadRecord[] {
    return [...this.#records.values()];
  }

  /** The version in each of its volumes. Empty until it has started. */
  reads(pod: V1Pod): number[] {
    return this.#mounts.get(pod)?.map(({ commit }) => Number.parseInt(commit, 10)) ?? [];
  }

  async pass(afterMs = 1000): Promise<void> {
    this.clock.advanceSync(afterMs);
    await this.#follower.reconcile();
    const { failure } = this.#follower;
    if (failure !== undefined && !this.areMastersDown) throw failure;
  }

  /** Those that last, one on each line. */
  async findings(afterMs = followerLimits.findingMs): Promise<string> {
    await this.pass();
    await this.pass(afterMs);
    return this.#follower.findings
      .map(({ code, workload, message, remedy }) => `${code} ${workload}: ${message}. ${remedy}`)
      .join("\n");
  }

  #resolve(name: string, commit = versionCommit(this.versions.get(name) ?? 1)) {
    const [model, revision] = name.split("@");
    const same = this.equivalents.includes(commit) && { equivalents: this.equivalents };
    return {
      ...same,
      source: "cluster",
      path: `/models/${name}`,
      repository: `/models/${model}`,
      revision,
      commit,
      version: commit,
    };
  }

  #newFollower(followsAliases: boolean): WorkloadFollower {
    const served =
      <Request extends unknown[]>(answer: (...request: Request) => unknown) =>
      async (...request: Request) => {
        if (this.areMastersDown) throw new HeadpondError("unavailable", "no master responds");
        return answer(...request);
      };
    const leasesOf = (pod: V1Pod) =>
      this.#mounts.get(pod)?.map((mount) => ({ ...mount, worker: "node", holder: `pod team/${pod.metadata?.name}` })) ??
      [];
    const client = {
      permissions: { state: served(() => ({ isOn: false, grants: [] })) },
      leases: { list: served(() => this.pods.flatMap(leasesOf)) },
      resolveModel: served((name: string) => this.#resolve(name)),
      revision: served((_path: string, revision: string) =>
        this.#resolve(prod, commitPattern.test(revision) ? revision : undefined),
      ),
      reportWorkloads: served((report: WorkloadReport) => (this.report = report)),
      workloadRecords: served(() => [...this.#records.values()]),
      changeWorkloadRecords: served(({ set, remove }: WorkloadRecordChanges) => {
        for (const name of remove) this.#records.delete(name);
        for (const record of set) this.#records.set(record.workload, record);
      }),
    } as unknown as HeadpondClient;
    const parts = { clock: this.clock, logger: silentLogger, signal: new AbortController().signal };
    return new WorkloadFollower({
      objects: this,
      client,
      followsAliases,
      metrics: new FollowingMetrics(new Metrics()),
      ...parts,
    });
  }
}
