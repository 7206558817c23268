/**
 * Gives a volume the commit that its pod's annotations have for its model. If a following pod has none yet, the ranks of
 * a group wait for the controller, and any other pod soon resolves the name itself. A rank that does not follow a moving
 * name is refused. The commit only selects a version: the pod is admitted to it with its own token, as to any other.
 */

import type { AppsV1Api, CoreV1Api, V1ObjectMeta, V1Pod } from "@kubernetes/client-node";
import { exponentialMs } from "../../base/backoff.ts";
import { HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import { commitPattern, parseModelName, type RepositoryName, splitSpelledRevision } from "../../base/models/name.ts";
import { isOrderedName } from "../../base/models/version-names.ts";
import type { Clock } from "../../io/clock.ts";
import { callKubernetes } from "../api.ts";
import { scanObject } from "../following/markers.ts";
import { controllerOf } from "../following/objects.ts";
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
import { declaredGroup } from "../pod-groups.ts";
import type { CsiMetrics } from "./metrics.ts";
import type { VolumeRequest, VolumeSpec } from "./volume-request.ts";

const podCommitLimits = {
  /** The first and the longest pause between two reads of a pod. */
  pollMinMs: 100,
  pollMaxMs: 3000,
  /** A running controller needs less. After this time, a rank gets an event, and another pod stops waiting. */
  assignmentMs: 3000,
};

export type PodCommitsApi = {
  readonly core: Pick<CoreV1Api, "readNamespacedPod">;
  readonly apps: Pick<AppsV1Api, `readNamespaced${"ReplicaSet" | "Deployment" | "StatefulSet"}`>;
};

type Dependencies = {
  /** Absent where following is off, and no labels mark groups. */
  readonly api: PodCommitsApi | undefined;
  readonly followsAliases: boolean;
  /** Those of the controller. If they are unknown, any pod may be a rank. */
  readonly groupLabels: readonly string[] | undefined;
  /** Asks the masters about a name such as `acme/chat@prod-2`. */
  readonly isAlias: (name: string) => Promise<boolean>;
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

  /** Throws `unavailable` if `signal` fires first, and `invalid` for a malformed commit or a rank on a moving name. */
  async apply(request: VolumeRequest, signal: AbortSignal): Promise<VolumeRequest> {
    const { api, followsAliases, volumesOf } = this.#deps;
    const { pod, spec, target } = request;
    if (pod === undefined) return request;
    // A volume keeps its commit, whatever has become of the annotations or of following.
    const known = volumesOf(pod.uid).find((each) => each.target === target);
    if (known !== undefined) return withCommit(request, known.spec.commit);
    const mayFollow = followsAliases && !spec.model.startsWith("/");
    if (api === undefined || !(mayFollow || (await this.#mayMove(spec)))) return request;
    return withCommit(request, await this.#await(api, pod, spec, signal));
  }

  async #await(api: PodCommitsApi, pod: PodReference, spec: VolumeSpec, signal: AbortSignal) {
    const { clock, events, metrics } = this.#deps;
    const { pollMinMs, pollMaxMs, assignmentMs } = podCommitLimits;
    const startMs = clock.monotonicMs();
    let recorded: string | undefined;
    metrics.awaitingCommit++;
    try {
      for (let attempts = 0; ; attempts++) {
        const isOverdue = clock.monotonicMs() - startMs >= assignmentMs;
        const found = await this.#read(api, pod, spec, isOverdue).catch(toHeadpondError);
        if (!(found instanceof HeadpondError)) return found;
        if (found.code === "invalid" || found.code === "not-found") throw found;
        const message = `${spec.model} has no commit yet: ${found.message}`;
        if (message !== recorded && isOverdue) {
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
  async #read(api: PodCommitsApi, reference: PodReference, spec: VolumeSpec, isOverdue: boolean) {
    const { name, namespace, uid } = reference;
    const request = api.core.readNamespacedPod({ name, namespace });
    const pod = await callKubernetes(this.#deps.clock, `read the pod ${namespace}/${name}`, request);
    if (pod.metadata?.uid !== uid) throw new HeadpondError("not-found", `the pod ${namespace}/${name} was replaced`);
    const { annotations } = pod.metadata;
    if (!this.#deps.followsAliases || spec.model.startsWith("/")) return this.#refuseRank(pod.metadata, spec);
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
    if (!isAnnotated && !(await this.#followsByLabel(api, pod, spec.model)))
      return this.#refuseRank(pod.metadata, spec);
    const cause = isAnnotated ? `the annotation ${modelAnnotation}` : `its workload's label ${followLabel}`;
    const remedy = "If this lasts, check that the controller runs, and run `headpond doctor`";
    if (!isOverdue || (await this.#needsController(api, pod)))
      throw new HeadpondError("unavailable", `the pod waits for Headpond's controller, because of ${cause}. ${remedy}`);
    const message = `The controller has not assigned a commit of ${spec.model}, so the pod starts without waiting for it`;
    this.#deps.events.record(reference, { subject: spec.model, type: "Normal", reason: "ModelUnassigned", message });
    return commit;
  }

  /** For a pod that resolves the name itself. The ranks of a group would do that at different times. */
  async #refuseRank(metadata: V1ObjectMeta, spec: VolumeSpec): Promise<undefined> {
    const { groupLabels = [], followsAliases } = this.#deps;
    if (declaredGroup(metadata, groupLabels) === undefined || !(await this.#mayMove(spec))) return;
    const name = spec.model.startsWith("/") ? "org/name@ALIAS" : spec.model;
    const setting = followsAliases ? "" : ", and set controller.followAliases=true in the Helm chart";
    const remedy = `name a version or a commit after @, or add \`${modelAnnotation}: ${name}\` to the annotations of all its pods${setting}`;
    throw new HeadpondError(
      "invalid",
      `the ranks of this pod's group could get different versions of ${spec.model}: ${remedy}`,
    );
  }

  /** A path moves only through an alias. A version starts also while no master says whether it is one. */
  async #mayMove({ model, commit }: VolumeSpec): Promise<boolean> {
    const named = parseModelName(model);
    const [, series, written] = /^([^@]+)@([^/]+)/.exec(named.kind === "path" ? named.path : plainName(named)) ?? [];
    const revision = commit ?? written;
    if (revision === undefined || commitPattern.test(revision)) return false;
    return !isOrderedName(revision) || this.#deps.isAlias(`${series}@${revision}`).catch(() => false);
  }

  /** It is a rank, or its containers read the commit. */
  async #needsController(api: PodCommitsApi, { metadata = {}, spec }: V1Pod): Promise<boolean> {
    const { groupLabels } = this.#deps;
    if (groupLabels === undefined || declaredGroup(metadata, groupLabels) !== undefined) return true;
    if (scanObject(spec).readsCommit) return true;
    const top = (await this.#builtInOwner(api, metadata)) ?? metadata;
    return controllerOf({ metadata: top })?.kind === "Pod";
  }

  async #followsByLabel(api: PodCommitsApi, { metadata = {}, spec }: V1Pod, model: string): Promise<boolean> {
    const isInline = spec?.volumes?.some(({ csi }) => csi?.volumeAttributes?.["model"]?.trim() === model) === true;
    if (!isInline || model.startsWith("hf://")) return false;
    const top = await this.#builtInOwner(api, metadata);
    return top?.labels?.[followLabel] === "true" && controllerOf({ metadata: top }) === undefined;
  }

  /** The pod's StatefulSet or Deployment. */
  async #builtInOwner({ apps }: PodCommitsApi, pod: V1ObjectMeta): Promise<V1ObjectMeta | undefined> {
    const { namespace = "" } = pod;
    const owner = async (metadata: V1ObjectMeta | undefined, kind: "ReplicaSet" | "Deployment" | "StatefulSet") => {
      const reference = metadata && controllerOf({ metadata });
      if (reference?.kind !== kind || reference.apiVersion !== "apps/v1") return undefined;
      const { name } = reference;
      const request: Promise<{ metadata?: V1ObjectMeta }> = apps[`readNamespaced${kind}`]({ name, namespace });
      const action = `read the ${kind} ${namespace}/${name}`;
      return (await callKubernetes(this.#deps.clock, action, request).catch(ignoring("not-found")))?.metadata;
    };
    return (await owner(pod, "StatefulSet")) ?? (await owner(await owner(pod, "ReplicaSet"), "Deployment"));
  }
}

/** `org/name@revision`. */
function plainName({ repository, revision }: RepositoryName): string {
  const spelled = revision === undefined ? splitSpelledRevision(repository) : undefined;
  return `${(spelled?.repository ?? repository).name}@${revision ?? spelled?.revision ?? "main"}`;
}

/** Keeps the order of the fields, because specifications are compared as JSON. */
function withCommit(request: VolumeRequest, commit: string | undefined): VolumeRequest {
  const { model, commit: _, ...rest } = request.spec;
  return commit === undefined ? request : { ...request, spec: { model, commit, ...rest } };
}
