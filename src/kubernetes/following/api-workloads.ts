/** Pods, their volumes and their owners, from the Kubernetes API. */

import type { CoreV1Event, KubernetesObject, V1ObjectMeta, V1PersistentVolume, V1Pod } from "@kubernetes/client-node";
import { workloadLimits } from "../../base/models/workload-report.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import { callKubernetes } from "../api.ts";
import { Informer, type InformerParts, type InformerSource } from "../informer.ts";
import { modelAnnotation } from "../model-annotations.ts";
import { ApiPodEvents, type PodEvent } from "../pod-events.ts";
import type { WorkloadObjects } from "./follower.ts";
import { KindWatches } from "./kind-watches.ts";
import type { Operation } from "./markers.ts";
import { type Owner, reducedPod } from "./objects.ts";
import { pendingPods } from "./pending-pods.ts";
import type { ClusterObjects } from "./workloads.ts";

export type WorkloadOptions = {
  readonly csiDriver: string | undefined;
  readonly followsAliases: boolean;
  /** Each as `plural.group`. */
  readonly workloadKinds: readonly string[];
  readonly groupLabels: readonly string[];
};

type Options = InformerParts & WorkloadOptions & { readonly onChange: () => void };

export class ApiWorkloads implements WorkloadObjects {
  readonly #options: Options;
  readonly #recorder: ApiPodEvents;
  /** All of them, because the API cannot select by an annotation. */
  readonly #pods: Informer<V1Pod> | undefined;
  readonly #kinds: KindWatches | undefined;
  readonly #volumes: Informer<V1PersistentVolume> | undefined;
  readonly #events: readonly Informer<CoreV1Event>[] = [];

  constructor(options: Options) {
    const {
      api: { core },
      csiDriver,
      followsAliases,
      groupLabels,
      onChange,
    } = options;
    this.#options = options;
    this.#recorder = new ApiPodEvents({
      ...options,
      api: core,
      source: { component: "headpond-controller", host: "" },
    });
    const watch = <T extends KubernetesObject>(
      resource: string,
      source: Partial<InformerSource<T>> & Pick<InformerSource<T>, "list">,
    ) => new Informer({ what: `the ${resource}`, path: `/api/v1/${resource}`, onChange: () => {}, ...source }, options);
    if (!followsAliases && csiDriver === undefined) return;
    this.#pods = watch<V1Pod>("pods", {
      list: (page) => core.listPodForAllNamespaces(page),
      quietMs: workloadLimits.staleMs / 3,
      reduce: (pod) => reducedPod(pod, groupLabels),
      onChange: ({ metadata, spec }) => {
        if (metadata?.annotations?.[modelAnnotation] !== undefined || spec?.volumes?.some(({ csi }) => csi)) onChange();
      },
    });
    if (followsAliases) {
      const onOwnerChange = ({ markers }: Owner): void => (markers.length > 0 ? onChange() : undefined);
      this.#kinds = new KindWatches({ ...options, resources: options.workloadKinds, onChange: onOwnerChange });
    }
    if (csiDriver === undefined) return;
    this.#volumes = watch("persistentvolumes", { list: (page) => core.listPersistentVolume(page) });
    this.#events = ["reason=FailedMount", "reason=ModelDelayed"].map((fieldSelector) =>
      watch("events", { fieldSelector, list: (page) => core.listEventForAllNamespaces({ fieldSelector, ...page }) }),
    );
  }

  get cluster(): ClusterObjects | undefined {
    const pods = this.#pods === undefined ? [] : this.#pods.objects;
    const volumes = this.#volumes === undefined ? [] : this.#volumes.objects;
    const known = this.#kinds === undefined ? { owners: [], kinds: new Map<string, boolean>() } : this.#kinds.known;
    const podsAgeMs = this.#pods?.ageMs ?? 0;
    const arePodsOutdated = this.#pods?.problem !== undefined || podsAgeMs >= workloadLimits.staleMs;
    return (
      pods &&
      volumes &&
      known && { pods, podsAgeMs, arePodsOutdated, volumes, groupLabels: this.#options.groupLabels, ...known }
    );
  }

  get problem(): string | undefined {
    return this.#pods?.problem ?? this.#volumes?.problem ?? this.#kinds?.problem;
  }

  get pendingPods(): readonly PendingPod[] {
    const { csiDriver = "", clock } = this.#options;
    const pods = this.#pods?.objects?.filter(({ status }) => status?.phase === "Pending") ?? [];
    const events = this.#events.flatMap((each) => each.objects ?? []);
    return pendingPods({ pods, events, volumes: this.#volumes?.objects ?? [] }, csiDriver, clock.wallMs());
  }

  async patchOwner(owner: Owner, operations: readonly Operation[]): Promise<void> {
    await this.#kinds?.patch(owner, ifUnchanged(owner.metadata, operations));
  }

  async patchPod(pod: V1Pod, operations: readonly Operation[]): Promise<void> {
    const { api, clock } = this.#options;
    const { name = "", namespace = "" } = pod.metadata ?? {};
    const body = ifUnchanged(pod.metadata, operations);
    const request = api.core.patchNamespacedPod({ name, namespace, body, fieldManager: "headpond" });
    this.#pods?.noteWritten(pod, await callKubernetes(clock, `annotate the pod ${namespace}/${name}`, request));
  }

  async deletePod({ metadata: { name = "", namespace = "", uid = "" } = {} }: V1Pod): Promise<void> {
    const { api, clock } = this.#options;
    const request = api.core.deleteNamespacedPod({ name, namespace, body: { preconditions: { uid } } });
    await callKubernetes(clock, `delete the pod ${namespace}/${name}`, request);
  }

  recordEvent({ apiVersion, kind, metadata: { namespace, name, uid } }: Owner, event: PodEvent): void {
    this.#recorder.record({ apiVersion, kind, namespace, name, uid }, event);
  }

  async close(): Promise<void> {
    await Promise.all([this.#pods, this.#kinds, this.#volumes, ...this.#events].map(async (each) => each?.close()));
  }
}

/** With this, the API server answers a patch of an object that has changed with a conflict. */
function ifUnchanged(metadata: V1ObjectMeta | undefined, operations: readonly Operation[]): Operation[] {
  return [{ op: "add", path: "/metadata/resourceVersion", value: metadata?.resourceVersion }, ...operations];
}
