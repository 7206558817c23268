/** A Deployment of the rollout simulator, with its scheduler and kubelets. The real controller code reports its pods. */

import type { V1ContainerStatus, V1Pod } from "@kubernetes/client-node";
import { crashesMax } from "../../base/models/standings.ts";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { WorkloadReportRow } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import { workloadOf } from "../kubernetes/workload-objects.ts";
import { type Adapter, adapterAlias } from "./rollout-adapter.ts";
import { series, tickMs } from "./rollout-cluster.ts";
import type { RolloutCore } from "./rollout-core.ts";

export const deadlineMs = 12 * tickMs;

/** What engines really do on a version. */
export type Behaviour = {
  readonly startMs: number;
  /** Each run ends after this time. */
  runMs: number;
  /** The first runs of each pod that end at once, as while a database comes up. */
  readonly falseStarts?: number;
};

type Pod = {
  readonly name: string;
  readonly version: number;
  readonly adapter: number;
  readonly image: Deployment["image"];
  readonly restartedMs: number;
  readonly createdMs: number;
  state: "pending" | "starting" | "ready" | "crashed";
  gpu?: number | undefined;
  startedMs: number;
  /** When its readiness last changed. */
  changedMs: number;
  restarts: number;
  last?: { readonly startedAt: Date; readonly finishedAt: Date; readonly exitCode: number };
};

export class Deployment {
  readonly #name: string;
  readonly #core: RolloutCore;
  readonly #behaviours: ReadonlyMap<number, Behaviour>;
  replicas: number;
  gpus = 99;
  /** Every engine exits on this GPU. */
  brokenGpu: number | undefined;
  image: "sound" | "crashing" | "missing" = "sound";
  /** Its engines exit on every version, without any edit. */
  hasLostSecret = false;
  /** A passing fault, on every version: no engine can start, or the running ones exit too. */
  fault: "starts" | "engines" | undefined;
  /** The first runs of each pod that end at once on every version, as those of an impatient sidecar do. */
  falseStarts = 0;
  deadlineMs = deadlineMs;
  isPaused = false;
  isRecreated = false;
  /** The time of the last `kubectl rollout restart`. */
  restartedMs = 0;
  adapter: Adapter | undefined;
  pods: Pod[] = [];
  /** The versions on which a pod has been in trouble for a whole deadline or three crashes, each with the version that came next. */
  readonly leftFailing = new Map<number, number>();
  #hasFailed = false;
  #template = 0;
  #adapterTemplate = 0;
  #serial = 0;
  #record: WorkloadProgress[] = [];
  #seen: { pods: { pod: V1Pod; group: string; commit: string; adapter: number }[]; atMs: number } = {
    pods: [],
    atMs: 0,
  };
  #owner: { readonly key: string; readonly owner: ReturnType<RolloutCore["ownerOf"]> } | undefined;

  constructor(name: string, replicas: number, core: RolloutCore, behaviours: ReadonlyMap<number, Behaviour>) {
    this.#name = name;
    this.replicas = replicas;
    this.#core = core;
    this.#behaviours = behaviours;
  }

  readyOn(version: number): number {
    return this.pods.filter((pod) => pod.version === version && pod.state === "ready").length;
  }

  /** Containers go on while the API server is down. */
  tick(nowMs: number, isApiDown: boolean): void {
    if (!isApiDown && this.#template > 0) this.#roll(nowMs);
    for (const pod of this.pods) this.#run(pod, nowMs);
  }

  /** Ends every running container once, as a reboot of the nodes does. */
  reboot(nowMs: number): void {
    for (const pod of this.pods) if (pod.state === "ready" && pod.restarts === 0) this.#crash(pod, nowMs);
  }

  /** One pass of the controller, with the row of the model first. A watch that hangs counts as failed only after a while. */
  report(serving: number, nowMs: number, isApiDown: boolean): WorkloadReportRow[] {
    if (!isApiDown) {
      this.#hasFailed ||= this.pods.some(
        ({ version, state, restarts, createdMs }) =>
          version === this.#template &&
          (restarts + Number(state === "crashed") >= crashesMax ||
            ((restarts > 0 || state === "starting") && nowMs - createdMs >= this.deadlineMs)),
      );
      if (serving !== this.#template) {
        if (this.#hasFailed) this.leftFailing.set(this.#template, serving);
        this.#hasFailed = false;
      }
      this.#template = serving;
      this.#adapterTemplate = this.adapter?.serving ?? 0;
      const pods = this.pods.map((pod) => ({
        pod: objectOf(pod),
        group: pod.name,
        commit: String(pod.version),
        adapter: pod.adapter,
      }));
      this.#seen = { pods, atMs: nowMs };
    }
    if (this.#template === 0) return [];
    const { replicas, isPaused: paused, image, restartedMs } = this;
    const key = `${replicas} ${paused} ${image} ${restartedMs}`;
    if (this.#owner === undefined || (this.#owner.key !== key && !isApiDown)) {
      const spec = { replicas, paused, progressDeadlineSeconds: this.deadlineMs / 1000 };
      const manifest = workloadOf("Deployment", { model: { model: "m@prod" } }, spec);
      manifest.spec?.template?.spec?.containers.push({ name: "engine", image });
      const annotations = restartedMs === 0 ? {} : { "kubectl.kubernetes.io/restartedAt": String(restartedMs) };
      Object.assign(manifest.spec?.template ?? {}, { metadata: { annotations } });
      this.#owner = { key, owner: this.#core.ownerOf(manifest, manifest) };
    }
    const { owner } = this.#owner;
    const { pods, atMs } = this.#seen;
    const workload = { name: this.#name, owner, leaving: [] };
    const shared = { replicas: owner.spec.replicas, leaving: [] };
    const model = { ...shared, alias: `${series}@prod` as Path, commit: String(this.#template), pods };
    const withAdapter = pods.map((each) => ({ ...each, commit: String(each.adapter) }));
    const adapter = { ...shared, alias: adapterAlias, commit: String(this.#adapterTemplate), pods: withAdapter };
    const { rows, progress } = this.#core.observeWorkload(
      { workload, waiting: new Map(), observedMs: atMs, arePodsOutdated: nowMs - atMs > 6 * tickMs, nowMs },
      this.adapter === undefined ? [model] : [model, adapter],
      this.#record,
    );
    this.#record = progress;
    return rows;
  }

  #roll(nowMs: number): void {
    const { replicas, image, restartedMs } = this;
    const [version, adapter] = [this.#template, this.#adapterTemplate];
    this.pods = this.pods.filter(({ gpu = 0 }) => gpu <= this.gpus);
    // Kubernetes scales a paused Deployment too.
    if (this.isPaused && this.pods.length > 0 && replicas > 0) return;
    const isNew = (pod: Pod): boolean =>
      pod.version === version && pod.adapter === adapter && pod.image === image && pod.restartedMs === restartedMs;
    const fresh = this.pods.filter(isNew).slice(0, replicas);
    const needed = replicas - Math.floor(replicas / 4) - fresh.filter(({ state }) => state === "ready").length;
    const old = this.pods
      .filter((pod) => !isNew(pod) && pod.state === "ready")
      .slice(0, this.isRecreated ? 0 : Math.max(0, needed));
    while (fresh.length < replicas && fresh.length + old.length < replicas + Math.ceil(replicas / 4)) {
      const times = { createdMs: nowMs, changedMs: nowMs, startedMs: 0 };
      fresh.push({
        name: `p${this.#serial++}`,
        ...{ version, adapter, image, restartedMs },
        state: "pending",
        restarts: 0,
        ...times,
      });
    }
    this.pods = [...old, ...fresh];
    for (const pod of fresh)
      for (let gpu = 1; pod.gpu === undefined && gpu <= this.gpus; gpu++)
        if (!this.pods.some((each) => each.gpu === gpu)) pod.gpu = gpu;
  }

  #run(pod: Pod, nowMs: number): void {
    if (pod.gpu === undefined || pod.image === "missing") return;
    const { startMs = 0, runMs = 0, falseStarts = 0 } = this.#behaviours.get(pod.version) ?? {};
    const isDoomed =
      pod.image === "crashing" ||
      pod.gpu === this.brokenGpu ||
      this.hasLostSecret ||
      this.fault === "engines" ||
      (this.fault === "starts" && pod.state === "starting") ||
      pod.restarts < Math.max(falseStarts, this.falseStarts) ||
      pod.version < (this.adapter?.needs(pod.adapter) ?? 0);
    if (pod.state === "pending") Object.assign(pod, { state: "starting", startedMs: nowMs });
    else if (pod.state === "crashed") {
      if (nowMs - Number(pod.last?.finishedAt) >= Math.min(4, pod.restarts) * tickMs)
        Object.assign(pod, { state: "starting", startedMs: nowMs, restarts: pod.restarts + 1 });
    } else if (isDoomed || nowMs - pod.startedMs >= runMs) this.#crash(pod, nowMs);
    else if (pod.state === "starting" && nowMs - pod.startedMs >= startMs)
      Object.assign(pod, { state: "ready", changedMs: nowMs });
  }

  #crash(pod: Pod, nowMs: number): void {
    if (pod.state === "ready") pod.changedMs = nowMs;
    pod.last = { startedAt: new Date(pod.startedMs), finishedAt: new Date(nowMs), exitCode: 1 };
    pod.state = "crashed";
  }
}

function objectOf({ name, state, gpu, createdMs, startedMs, changedMs, restarts, last }: Pod): V1Pod {
  const metadata = { name, creationTimestamp: new Date(createdMs) };
  if (gpu === undefined) return { metadata, status: { conditions: [{ type: "PodScheduled", status: "False" }] } };
  const ready = state === "ready";
  const reason = state === "pending" ? "ImagePullBackOff" : "CrashLoopBackOff";
  const container: V1ContainerStatus = {
    name: "engine",
    image: "",
    imageID: "",
    ready,
    restartCount: restarts,
    state: ready || state === "starting" ? { running: { startedAt: new Date(startedMs) } } : { waiting: { reason } },
    lastState: last === undefined ? {} : { terminated: last },
  };
  const conditions = [{ type: "Ready", status: ready ? "True" : "False", lastTransitionTime: new Date(changedMs) }];
  return { metadata, status: { conditions, containerStatuses: [container] } };
}
