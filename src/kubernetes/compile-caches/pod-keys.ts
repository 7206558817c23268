/** Determines the set that a pod wants, from its Pod object, its model volumes on this node, and the node's hardware. */

import type { CoreV1Api, V1Pod, V1Volume } from "@kubernetes/client-node";
import { artifactKey } from "../../artifacts/artifact-key.ts";
import { type findAccelerators, findCpuFeatures } from "../../artifacts/gpu.ts";
import { configurationIn, configurationInCluster } from "../../artifacts/model-configuration.ts";
import { anyAdapter, type WantedSet, wantedSet } from "../../artifacts/shared-sets.ts";
import { compareText } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { repositoryName } from "../../base/models/model-roots.ts";
import { parsePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { kubernetesError } from "../api.ts";
import { driverName } from "../csi/protocol.ts";
import type { VolumeRecord } from "../csi/volume-store.ts";
import type { PodReference } from "../pod-events.ts";
import { engineOf } from "./pod-engine.ts";

/** One pod's compile cache. `name` is the value of its attribute. */
export type PodCache = { readonly target: string; readonly pod: PodReference; readonly name: string };

export type PodKeysDependencies = {
  readonly api: Pick<
    CoreV1Api,
    "readNamespacedPod" | "readNamespacedPersistentVolumeClaim" | "readPersistentVolume" | "listNode"
  >;
  readonly findAccelerators: typeof findAccelerators;
  readonly nodeName: string;
  readonly modelVolumesOf: (podUid: string) => readonly VolumeRecord[];
  /** Authenticates as this node. It reads only models to which the pod was admitted. */
  readonly node: HeadpondClient;
  readonly clock: Clock;
};

type Model = { readonly configuration: string; readonly commit: string; readonly spec: VolumeRecord["spec"] };

const modelPollMs = 100;
/** For accelerators that the PCI bus does not show as such. */
const productLabels = [
  ...["nvidia.com/gpu.product", "amd.com/gpu.product-name"],
  ...["cloud.google.com/gke-tpu-accelerator", "karpenter.k8s.aws/instance-accelerator-name"],
];

/** The kubelet mounts a volume at `…/NAME/mount`. For a claim, that is the name of its PersistentVolume. */
export function volumeNameOf(target: string): string {
  return target.split("/").at(-2) ?? "";
}

export class PodKeys {
  readonly #deps: PodKeysDependencies;

  constructor(dependencies: PodKeysDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `not-found` if the pod is gone. */
  async readPod({ namespace, name, uid }: PodReference, signal: AbortSignal): Promise<V1Pod> {
    const pod = await answerOf(`read the pod ${name}`, this.#deps.api.readNamespacedPod({ namespace, name }), signal);
    if (pod.metadata?.uid === uid) return pod;
    throw new HeadpondError("not-found", `the pod ${name} was replaced`);
  }

  /** Waits until the pod's model volumes know their versions, but not for their loads. */
  async wanted(cache: PodCache, pod: V1Pod, signal: AbortSignal): Promise<WantedSet> {
    const models = new Map<string, Model>();
    for (const volume of (pod.spec?.volumes ?? []).toSorted((a, b) => compareText(a.name, b.name))) {
      const mounted = await this.#modelVolumeName(volume, cache.pod, signal);
      if (mounted !== undefined) models.set(volume.name, await this.#model(cache.pod, mounted, signal));
    }
    const engine = engineOf(pod, volumeNameOf(cache.target), [...models.keys()]);
    const hardware = await this.#hardware(signal);
    // An engine can run on the CPU of a node that has a GPU, if only an integrated one.
    const cpu = engine.hasDevices && hardware.ids.length > 0 ? [] : await findCpuFeatures();
    const configurations = [...models.values()].map(({ configuration, spec }) => [
      configuration,
      spec.selection,
      spec.layout,
    ]);
    const commits = [...models.values()]
      .filter(({ spec, configuration }) => spec.layout === "hub" && configuration !== anyAdapter)
      .map(({ commit }) => commit);
    return wantedSet(
      parsePath(`/${cache.pod.namespace}/${cache.name}`),
      artifactKey({ engine: "pod", gpu: hardware.name, layout: `worker${engine.workerIndex}` }),
      [engine.inputs, configurations, process.arch, hardware.ids, cpu],
      commits.length > 1 ? digestHex("sha256", commits.join()) : commits[0],
    );
  }

  /** Undefined unless it is a model volume. */
  async #modelVolumeName(volume: V1Volume, { namespace }: PodReference, signal: AbortSignal) {
    const { api } = this.#deps;
    const isModel = (csi: V1Volume["csi"]): boolean =>
      csi?.driver === driverName && "model" in (csi.volumeAttributes ?? {});
    const claimName = volume.persistentVolumeClaim?.claimName;
    if (claimName === undefined) return isModel(volume.csi) ? volume.name : undefined;
    const claim = api.readNamespacedPersistentVolumeClaim({ namespace, name: claimName });
    const name = (await answerOf(`read the claim ${claimName}`, claim, signal)).spec?.volumeName;
    if (name === undefined) return undefined;
    const { spec } = await answerOf(`read the volume ${name}`, api.readPersistentVolume({ name }), signal);
    return isModel(spec?.csi) ? name : undefined;
  }

  async #model({ uid }: PodReference, volume: string, signal: AbortSignal): Promise<Model> {
    const { modelVolumesOf, clock } = this.#deps;
    for (;;) {
      const record = modelVolumesOf(uid).find(({ target }) => volumeNameOf(target) === volume);
      const model = record && (await this.#read(record, signal));
      if (model !== undefined) return model;
      await clock.sleep(modelPollMs, signal);
    }
  }

  /** Undefined until the volume is mounted or loading: only a load gives the cluster the token of a gated model. */
  async #read({ spec, model, exported, commit, jobId, pinned }: VolumeRecord, signal: AbortSignal) {
    const { node } = this.#deps;
    if (exported !== undefined && commit !== undefined) {
      return { spec, commit, configuration: await configurationIn(exported.directory, commit) };
    }
    if (model === undefined || (jobId ?? pinned) === undefined) return undefined;
    const version = pinned?.version ?? model.fixed?.version ?? "main";
    const call = { signal, ...defined({ selection: spec.selection }) };
    const revision = await node.revision(pinned?.path ?? model.path, version, call);
    const shown = repositoryName(revision.path)?.commit ?? revision.commit;
    const configuration = await configurationInCluster(node, revision, shown, signal);
    return { spec, commit: shown, configuration };
  }

  /** The bus comes first, because a new node can get its pods before its labels. */
  async #hardware(signal: AbortSignal): Promise<{ readonly name: string; readonly ids: readonly string[] }> {
    const { api, nodeName } = this.#deps;
    const { ids, name = ids[0] } = await this.#deps.findAccelerators();
    if (name !== undefined) return { name, ids };
    const listing = api.listNode({ fieldSelector: `metadata.name=${nodeName}` });
    const labels = (await answerOf(`read the Node ${nodeName}`, listing, signal)).items[0]?.metadata?.labels ?? {};
    const product = productLabels.map((label) => labels[label]).find(Boolean);
    return product === undefined ? { name: "cpu", ids: [] } : { name: product, ids: [product] };
  }
}

function answerOf<T>(action: string, request: Promise<T>, signal: AbortSignal): Promise<T> {
  return untilAborted(
    request.catch((error: unknown) => Promise.reject(kubernetesError(action, error))),
    signal,
  );
}
