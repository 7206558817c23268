/** `CachedModel` resources and Nodes, from the Kubernetes API. */

import {
  CustomObjectsApi,
  type KubernetesListObject,
  PatchStrategy,
  StorageV1Api,
  setHeaderOptions,
  type V1Node,
} from "@kubernetes/client-node";
import { callKubernetes } from "../api.ts";
import { Informer, type InformerParts } from "../informer.ts";
import type { CachedModel, CachedModelStatus } from "./cached-model.ts";
import type { ControlledObjects } from "./controller.ts";
import { nameOf } from "./nodes.ts";

const kind = { group: "headpond.dev", version: "v1alpha1", plural: "cachedmodels" };

type Options = InformerParts & {
  /** The CSI driver that a node needs before its startup taint is removed, if any. */
  readonly csiDriver: string | undefined;
  readonly onChange: () => void;
  readonly onNodeDeleted: (name: string) => void;
};

export class ApiObjects implements ControlledObjects {
  readonly #options: Options;
  readonly #custom: CustomObjectsApi;
  readonly #storage: StorageV1Api;
  readonly #cachedModels: Informer<CachedModel>;
  readonly #nodes: Informer<V1Node>;

  constructor(options: Options) {
    const { api, onChange, onNodeDeleted } = options;
    this.#options = options;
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
    await Promise.all([this.#cachedModels.close(), this.#nodes.close()]);
  }

  async #patchNode(node: V1Node, body: object): Promise<void> {
    const name = nameOf(node);
    const merge = setHeaderOptions("Content-Type", PatchStrategy.MergePatch);
    await this.#call(`change the Node ${name}`, this.#options.api.core.patchNode({ name, body }, merge));
  }

  #call<T>(action: string, request: Promise<T>): Promise<T> {
    return callKubernetes(this.#options.clock, action, request);
  }
}
