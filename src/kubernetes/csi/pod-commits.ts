/**
 * Gives a volume the commit that its pod's annotations have for its model, and waits for the controller if a following
 * pod has none yet. The commit only selects a version: the pod is admitted to it with its own token, as to any other.
 */

import type { AppsV1Api, CoreV1Api, V1ObjectMeta, V1Pod } from "@kubernetes/client-node";
import { exponentialMs } from "../../base/backoff.ts";
import { HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import { commitPattern } from "../../base/models/name.ts";
import type { Clock } from "../../io/clock.ts";
import { callKubernetes } from "../api.ts";
import {
  annotatedCommit,
  annotatedNames,
  assignedNames,
  commitAnnotation,
  followLabel,
  isProvisional,
  modelAnnotation,
} from "../model-annotations.ts";
import type { PodEvents, PodReference } from "../pod-events.ts";
import type { CsiMetrics } from "./metrics.ts";
import type { VolumeRequest, VolumeSpec } from "./volume-request.ts";

const podCommitLimits = {
  /** The first and the longest pause between two reads of a pod. */
  pollMinMs: 100,
  pollMaxMs: 3000,
  /** A running controller needs less, so a shorter wait gets no event. */
  quietMs: 3000,
};

export type PodCommitsApi = {
  readonly core: Pick<CoreV1Api, "readNamespacedPod">;
  readonly apps: Pick<AppsV1Api, `readNamespaced${"ReplicaSet" | "Deployment" | "StatefulSet"}`>;
};

type Dependencies = {
  /** Absent where following is off. */
  readonly api: PodCommitsApi | undefined;
  readonly volumesOf: (uid: string) => readonly Pick<VolumeRequest, "target" | "spec">[];
  readonly events: PodEvents;
  readonly metrics: Pick<CsiMetrics, "awaitingCommit">;
  readonly clock: Clock;
};

export class PodCommits {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Throws `unavailable` if `signal` fires first, and `invalid` for a malformed commit. */
  async apply(request: VolumeRequest, signal: AbortSignal): Promise<VolumeRequest> {
    const { api, volumesOf } = this.#deps;
    const { pod, spec, target } = request;
    if (pod === undefined || spec.model.startsWith("/")) return request;
    // A volume keeps its commit, whatever has become of the annotations or of following.
    const known = volumesOf(pod.uid).find((each) => each.target === target);
    if (known !== undefined) return withCommit(request, known.spec.commit);
    return api === undefined ? request : withCommit(request, await this.#await(api, pod, spec, signal));
  }

  async #await(api: PodCommitsApi, pod: PodReference, spec: VolumeSpec, signal: AbortSignal) {
    const { clock, events, metrics } = this.#deps;
    const { pollMinMs, pollMaxMs, quietMs } = podCommitLimits;
    const startMs = clock.monotonicMs();
    let recorded: string | undefined;
    metrics.awaitingCommit++;
    try {
      for (let attempts = 0; ; attempts++) {
        const found = await this.#read(api, pod, spec).catch(toHeadpondError);
        if (!(found instanceof HeadpondError)) return found;
        if (found.code === "invalid" || found.code === "not-found") throw found;
        const message = `${spec.model} has no commit yet: ${found.message}`;
        if (message !== recorded && clock.monotonicMs() - startMs >= quietMs) {
          events.record(pod, { subject: spec.model, type: "Warning", reason: "ModelAwaitingCommit", message });
          recorded = message;
        }
        await clock.sleep(exponentialMs(attempts, pollMinMs, pollMaxMs), signal).catch(() => {
          throw new HeadpondError("unavailable", message);
        });
      }
    } finally {
      metrics.awaitingCommit--;
    }
  }

  /** Undefined if the annotations leave the choice to the volume. */
  async #read(api: PodCommitsApi, { name, namespace, uid }: PodReference, spec: VolumeSpec) {
    const request = api.core.readNamespacedPod({ name, namespace });
    const pod = await callKubernetes(this.#deps.clock, `read the pod ${namespace}/${name}`, request);
    if (pod.metadata?.uid !== uid) throw new HeadpondError("not-found", `the pod ${namespace}/${name} was replaced`);
    const { annotations } = pod.metadata;
    const commit = annotatedCommit(annotations, spec.model) ?? spec.commit;
    if (commit !== undefined && !commitPattern.test(commit)) {
      const remedy = "remove it from the manifest, because the controller writes it";
      throw new HeadpondError(
        "invalid",
        `the annotation ${commitAnnotation} has no whole commit id for ${spec.model}: ${remedy}`,
      );
    }
    const isFinal = commit !== undefined && !isProvisional(annotations, spec.model);
    if (isFinal || assignedNames(annotations).includes(spec.model)) return commit;
    const isAnnotated = annotatedNames(annotations).includes(spec.model);
    if (!isAnnotated && !(await this.#followsByLabel(api, pod, spec.model))) return undefined;
    const cause = isAnnotated ? `the annotation ${modelAnnotation}` : `its workload's label ${followLabel}`;
    const remedy = "If this lasts, check that the controller runs, and run `headpond doctor`";
    throw new HeadpondError("unavailable", `the pod waits for Headpond's controller, because of ${cause}. ${remedy}`);
  }

  async #followsByLabel({ apps }: PodCommitsApi, { metadata = {}, spec }: V1Pod, model: string): Promise<boolean> {
    const isInline = spec?.volumes?.some(({ csi }) => csi?.volumeAttributes?.["model"]?.trim() === model) === true;
    if (!isInline || model.startsWith("hf://")) return false;
    const { namespace = "" } = metadata;
    const controllerOf = (of: V1ObjectMeta | undefined) => of?.ownerReferences?.find(({ controller }) => controller);
    const owner = async (of: V1ObjectMeta | undefined, kind: "ReplicaSet" | "Deployment" | "StatefulSet") => {
      const reference = controllerOf(of);
      if (reference?.kind !== kind || reference.apiVersion !== "apps/v1") return undefined;
      const { name } = reference;
      const request: Promise<{ metadata?: V1ObjectMeta }> = apps[`readNamespaced${kind}`]({ name, namespace });
      const action = `read the ${kind} ${namespace}/${name}`;
      return (await callKubernetes(this.#deps.clock, action, request).catch(ignoring("not-found")))?.metadata;
    };
    const top =
      (await owner(metadata, "StatefulSet")) ?? (await owner(await owner(metadata, "ReplicaSet"), "Deployment"));
    return top?.labels?.[followLabel] === "true" && controllerOf(top) === undefined;
  }
}

/** Keeps the order of the fields, because specifications are compared as JSON. */
function withCommit(request: VolumeRequest, commit: string | undefined): VolumeRequest {
  const { model, commit: _, ...rest } = request.spec;
  return commit === undefined ? request : { ...request, spec: { model, commit, ...rest } };
}
