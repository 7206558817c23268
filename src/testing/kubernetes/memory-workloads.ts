/** Pods and their owners in memory, in place of the Kubernetes API. */

import assert from "node:assert/strict";
import type { V1PersistentVolume, V1Pod } from "@kubernetes/client-node";
import type { HeadpondError } from "../../base/errors.ts";
import type { WorkloadObjects } from "../../kubernetes/following/follower.ts";
import { commitAt, type Operation, scanObject } from "../../kubernetes/following/markers.ts";
import { ownerOf, reducedPod } from "../../kubernetes/following/objects.ts";
import type { Manifest } from "./workload-objects.ts";

const groupLabels = ["group"];

export class MemoryWorkloads implements WorkloadObjects {
  workloads: Manifest[] | undefined = [];
  pods: V1Pod[] = [];
  arePodsOutdated = false;
  volumes: V1PersistentVolume[] = [];
  kinds = new Map(["Deployment.apps", "StatefulSet.apps", "Stack.example.com"].map((kind) => [kind, true]));
  pendingPods: WorkloadObjects["pendingPods"] = [];
  readonly problem = undefined;
  readonly events: string[] = [];
  /** The answer to each patch of an owner. */
  refusal: HeadpondError | undefined;
  writes = 0;

  get cluster(): WorkloadObjects["cluster"] {
    const { volumes, kinds, arePodsOutdated } = this;
    const owners = structuredClone(this.workloads)?.map((each) => ownerOf(each, each));
    return (
      owners && {
        owners,
        pods: this.pods.map((pod) => reducedPod(pod, groupLabels)),
        volumes,
        kinds,
        groupLabels,
        arePodsOutdated,
      }
    );
  }

  /** Beside each name in the first workload. */
  get templateCommits(): (string | undefined)[] {
    return scanObject(this.workloads?.[0]?.spec).markers.flatMap((marker) =>
      marker.names.map((name) => commitAt(marker, name)),
    );
  }

  patchOwner: WorkloadObjects["patchOwner"] = async (owner, operations) => {
    if (this.refusal !== undefined) throw this.refusal;
    this.#patch(
      this.workloads?.find(({ metadata }) => metadata.uid === owner.metadata.uid),
      operations,
    );
  };
  patchPod: WorkloadObjects["patchPod"] = async (pod, operations) =>
    this.#patch(
      this.pods.find(({ metadata }) => metadata?.uid === pod.metadata?.uid),
      operations,
    );
  deletePod: WorkloadObjects["deletePod"] = async (pod) => {
    this.pods = this.pods.filter(({ metadata }) => metadata?.uid !== pod.metadata?.uid);
  };
  recordEvent: WorkloadObjects["recordEvent"] = (_, { reason, message }) =>
    void this.events.push(`${reason}: ${message}`);

  #patch(object: unknown, operations: readonly Operation[]): void {
    this.writes++;
    for (const { op, path, value } of operations) {
      const keys = path
        .split("/")
        .slice(1)
        .map((key) => key.replaceAll("~1", "/"));
      const last = keys.pop() ?? "";
      const parent = keys.reduce((at, key) => (at as Record<string, unknown>)[key], object) as Record<string, unknown>;
      if (op === "add") parent[last] = value;
      else assert.ok(last in parent && Reflect.deleteProperty(parent, last), `${path} does not exist`);
    }
  }
}
