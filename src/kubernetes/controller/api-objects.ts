/** The controller's objects, from the Kubernetes API. */

import {
  AppsV1Api,
  type CoreV1Event,
  CustomObjectsApi,
  type KubernetesListObject,
  type KubernetesObject,
  PatchStrategy,
  StorageV1Api,
  setHeaderOptions,
  type V1Deployment,
  type V1Node,
  type V1PersistentVolume,
  type V1Pod,
  type V1StatefulSet,
} from "@kubernetes/client-node";
import type { PendingPod } from "../../base/status/pods.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { kubernetesError } from "../api.ts";
import { Informer, type InformerParts } from "../informer.ts";
import { ApiPodEvents, type PodEvent } from "../pod-events.ts";
import type { CachedModel, CachedModelStatus } from "./cached-model.ts";
import type { ControlledObjects } from "./controller.ts";
import { nameOf } from "./nodes.ts";
import { pendingPods } from "./pending-pods.ts";
import { followSelector, podSelector, type Workload } from "./workloads.ts";

const kind = { group: "headpond.dev", version: "v1alpha1", plural: "cachedmodels" };
/** The client library has no timeout, and one stalled request would stop the controller. */
const requestMsMax = 30_000;

type Options = InformerParts & {
  /** The CSI driver that a node needs before its startup taint is removed, if any. */
  readonly csiDriver: string | undefined;
  readonly followsAliases: boolean;
  readonly onChange: () => void;
  readonly onNodeDeleted: (name: string) => void;
};

export class ApiObjects implements ControlledObjects {
  readonly #options: Options;
  readonly #custom: CustomObjectsApi;
  readonly #storage: StorageV1Api;
  readonly #apps: AppsV1Api;
  readonly #workloads = new Map<Workload["kind"], Informer<V1Deployment | V1StatefulSet>>();
  /** By `podsKeyOf`. One watch for each workload, because all pods of a large cluster would not fit into memory. */
  readonly #pods = new Map<string, Informer<V1Pod>>();
  readonly #events: ApiPodEvents;
  readonly #cachedModels: Informer<CachedModel>;
  readonly #nodes: Informer<V1Node>;
  /** Absent without a CSI driver. */
  readonly #forPods: readonly [Informer<V1Pod>, Informer<V1PersistentVolume>, ...Informer<CoreV1Event>[]] | undefined;

  constructor(options: Options) {
    const { api, onChange, onNodeDeleted } = options;
    this.#options = options;
    this.#events = new ApiPodEvents({
      ...options,
      api: api.core,
      source: { component: "headpond-controller", host: "" },
    });
    this.#custom = api.config.makeApiClient(CustomObjectsApi);
    this.#storage = api.config.makeApiClient(StorageV1Api);
    this.#cachedModels = new Informer(
      {
        what: "the CachedModels",
        path: `/apis/${kind.group}/${kind.version}/${kind.plural}`,
        list: () => this.#custom.listClusterCustomObject(kind) as Promise<KubernetesListObject<CachedModel>>,
        onChange,
      },
      options,
    );
    this.#nodes = new Informer(
      {
        what: "the Nodes",
        path: "/api/v1/nodes",
        list: () => api.core.listNode(),
        onChange: (node, change) => {
          // Kubelets update their Nodes all the time, so updates wait for the next regular pass.
          if (change === "add") onChange();
          else if (change === "delete") onNodeDeleted(nameOf(node));
        },
      },
      options,
    );
    this.#apps = api.config.makeApiClient(AppsV1Api);
    for (const name of options.followsAliases ? (["Deployment", "StatefulSet"] as const) : []) {
      const selector = { labelSelector: followSelector };
      const list = () => this.#apps[`list${name}ForAllNamespaces`](selector);
      const source = {
        what: `the ${name}s`,
        path: `/apis/apps/v1/${name.toLowerCase()}s`,
        ...selector,
        list,
        onChange,
      };
      this.#workloads.set(name, new Informer<V1Deployment | V1StatefulSet>(source, options));
    }
    if (options.csiDriver === undefined) return;
    // Their changes wait for the next regular pass.
    const all = <T extends KubernetesObject>(
      resource: string,
      list: (selector: { readonly fieldSelector?: string }) => Promise<KubernetesListObject<T>>,
      selector = {},
    ): Informer<T> =>
      new Informer(
        {
          what: `the ${resource}`,
          path: `/api/v1/${resource}`,
          ...selector,
          list: () => list(selector),
          onChange: () => {},
        },
        options,
      );
    this.#forPods = [
      all("pods", (selector) => api.core.listPodForAllNamespaces(selector), { fieldSelector: "status.phase=Pending" }),
      all("persistentvolumes", () => api.core.listPersistentVolume()),
      ...["FailedMount", "ModelDelayed"].map((reason) =>
        all("events", (selector) => api.core.listEventForAllNamespaces(selector), {
          fieldSelector: `reason=${reason}`,
        }),
      ),
    ];
  }

  get pendingPods(): readonly PendingPod[] {
    const [pods, volumes, ...events] = this.#forPods ?? [];
    const objects = {
      pods: pods?.objects ?? [],
      events: events.flatMap((each) => each.objects ?? []),
      volumes: volumes?.objects ?? [],
    };
    return pendingPods(objects, this.#options.csiDriver ?? "", this.#options.clock.wallMs());
  }

  get workloads(): readonly Workload[] | undefined {
    if ([...this.#workloads.values()].some(({ objects }) => objects === undefined)) return undefined;
    const workloads = [...this.#workloads].flatMap(([name, { objects = [] }]) =>
      objects.map(({ metadata, spec = {}, status }) => ({ kind: name, metadata, spec, status }) as Workload),
    );
    this.#watchPods(workloads);
    return workloads;
  }

  podsOf(workload: Workload): readonly V1Pod[] | undefined {
    return this.#pods.get(podsKeyOf(workload))?.objects;
  }

  async deletePod({ metadata: { name = "", namespace = "", uid = "" } = {} }: V1Pod): Promise<void> {
    const request = this.#options.api.core.deleteNamespacedPod({ name, namespace, body: { preconditions: { uid } } });
    await this.#call(`delete the pod ${namespace}/${name}`, request);
  }

  recordEvent({ kind: name, metadata }: Workload, event: PodEvent): void {
    const subject = { namespace: metadata.namespace, name: metadata.name, uid: metadata.uid ?? "" };
    this.#events.record({ apiVersion: "apps/v1", kind: name, ...subject }, event);
  }

  async patchWorkload(workload: Workload, body: object): Promise<void> {
    const { name, namespace } = workload.metadata;
    const merge = setHeaderOptions("Content-Type", PatchStrategy.StrategicMergePatch);
    const request = this.#apps[`patchNamespaced${workload.kind}`](
      { name, namespace, body, fieldManager: "headpond" },
      merge,
    );
    await this.#call<unknown>(`change the ${workload.kind} ${namespace}/${name}`, request);
  }

  get cachedModels(): readonly CachedModel[] | undefined {
    return this.#cachedModels.objects;
  }

  get nodes(): readonly V1Node[] | undefined {
    return this.#nodes.objects;
  }

  async writeStatus({ metadata: { name, namespace, uid } }: CachedModel, status: CachedModelStatus): Promise<void> {
    // A new resource of the same name must not get its predecessor's status.
    const body = [
      { op: "test", path: "/metadata/uid", value: uid },
      { op: "add", path: "/status", value: status },
    ];
    const request = this.#custom.patchNamespacedCustomObjectStatus({ ...kind, namespace, name, body });
    await this.#call(`write the status of the CachedModel ${namespace}/${name}`, request);
  }

  patchLabels(node: V1Node, labels: Readonly<Record<string, string | null>>): Promise<void> {
    return this.#patchNode(node, { metadata: { labels } });
  }

  removeStartupTaint(node: V1Node, keys: readonly string[]): Promise<void> {
    const taints = node.spec?.taints?.filter(({ key }) => !keys.includes(key));
    // The patch replaces the whole list, so it must not undo a change by another controller.
    return this.#patchNode(node, { metadata: { resourceVersion: node.metadata?.resourceVersion }, spec: { taints } });
  }

  async hasDriver(node: V1Node): Promise<boolean> {
    const { csiDriver } = this.#options;
    if (csiDriver === undefined) return true;
    const name = nameOf(node);
    const { spec } = await this.#call(`read the CSINode ${name}`, this.#storage.readCSINode({ name }));
    return spec.drivers?.some((driver) => driver.name === csiDriver) === true;
  }

  async close(): Promise<void> {
    await Promise.all(
      [
        this.#cachedModels,
        this.#nodes,
        ...this.#workloads.values(),
        ...this.#pods.values(),
        ...(this.#forPods ?? []),
      ].map((informer) => informer.close()),
    );
  }

  #watchPods(workloads: readonly Workload[]): void {
    const { api, onChange } = this.#options;
    const wanted = new Map(workloads.map((workload) => [podsKeyOf(workload), workload]));
    for (const [key, informer] of this.#pods) {
      if (wanted.has(key)) continue;
      this.#pods.delete(key);
      void informer.close();
    }
    for (const [key, workload] of wanted) {
      if (this.#pods.has(key)) continue;
      const { namespace } = workload.metadata;
      const labelSelector = podSelector(workload);
      const source = {
        what: `the pods of ${namespace}`,
        path: `/api/v1/namespaces/${namespace}/pods`,
        labelSelector,
        list: () => api.core.listNamespacedPod({ namespace, labelSelector }),
        onChange,
      };
      this.#pods.set(key, new Informer(source, this.#options));
    }
  }

  async #patchNode(node: V1Node, body: object): Promise<void> {
    const name = nameOf(node);
    const merge = setHeaderOptions("Content-Type", PatchStrategy.MergePatch);
    await this.#call(`change the Node ${name}`, this.#options.api.core.patchNode({ name, body }, merge));
  }

  async #call<T>(action: string, request: Promise<T>): Promise<T> {
    using deadline = timeoutSignal(this.#options.clock, requestMsMax, { message: "the API server did not respond" });
    try {
      return await untilAborted(request, deadline.signal);
    } catch (error) {
      throw kubernetesError(action, error);
    }
  }
}

function podsKeyOf(workload: Workload): string {
  return `${workload.metadata.namespace} ${podSelector(workload)}`;
}
