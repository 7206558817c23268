/**
 * A stand-in for the operators of serving stacks. A `GroupSet` has two groups, each a StatefulSet of two pods. Like the
 * real operators, this one copies its labels to its children, restores their templates, and updates by recreating one
 * group at a time.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import type { V1StatefulSet } from "@kubernetes/client-node";
import { eventually, type TestCluster } from "./cluster.ts";
import { type Manifest, ownedBy } from "./workload-objects.ts";

export const groupSetKind = { apiVersion: "test.headpond.dev/v1", kind: "GroupSet" };
/** For the chart's `controller`. */
export const groupSetValues = { workloadKinds: ["groupsets.test.headpond.dev"], groupLabels: ["group"] };

/** Installs a CRD that accepts any fields. */
export async function installKind(cluster: TestCluster, { apiVersion, kind }: typeof groupSetKind): Promise<void> {
  const [group, version] = apiVersion.split("/");
  const plural = `${kind.toLowerCase()}s`;
  const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
  const spec = {
    group,
    scope: "Namespaced",
    names: { kind, plural },
    versions: [{ name: version, served: true, storage: true, schema }],
  };
  const metadata = { name: `${plural}.${group}` };
  await cluster.apply([{ apiVersion: "apiextensions.k8s.io/v1", kind: "CustomResourceDefinition", metadata, spec }]);
  await eventually(`${kind} is served`, () => cluster.kubectl("get", metadata.name));
}

export class GroupOperator implements AsyncDisposable {
  /** Groups from this index on keep their revision. */
  updatedGroups = 2;
  /** How often a child's template had been changed by another program. */
  restoredCount = 0;
  readonly #cluster: TestCluster;
  /** By child: the parent's template at its creation, and its own as the API server has stored it. */
  readonly #templates = new Map<string, { readonly source: string; readonly stored: string }>();
  readonly #running: Promise<void>;
  #isStopped = false;

  /** Serves the namespace `team`. */
  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
    this.#running = this.#run();
    this.#running.catch(() => {});
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStopped = true;
    await this.#running;
  }

  async #run(): Promise<void> {
    for (; !this.#isStopped; await sleep(1000)) {
      const parents = await this.#cluster.list<Manifest>(`/apis/${groupSetKind.apiVersion}/namespaces/team/groupsets`);
      const children = await this.#cluster.list<Manifest>("/apis/apps/v1/namespaces/team/statefulsets");
      for (const parent of parents) await this.#reconcile(parent, children);
    }
  }

  async #reconcile(parent: Manifest, all: readonly Manifest[]): Promise<void> {
    let areEarlierReady = true;
    for (const index of [0, 1]) {
      const name = `${parent.metadata.name}-${index}`;
      const child = all.find(({ metadata }) => metadata.name === name);
      const { source, stored } = this.#templates.get(name) ?? {};
      const isCurrent = source === JSON.stringify(parent.spec?.template);
      const selection = ["statefulset", name, "-n", "team"];
      if (child === undefined) {
        await this.#create(parent, name);
      } else if (!isDeepStrictEqual(child.spec?.template, JSON.parse(stored ?? "null"))) {
        this.restoredCount++;
        await this.#cluster.kubectl(
          "patch",
          ...selection,
          "--type=json",
          `--patch=[{"op":"add","path":"/spec/template","value":${stored}}]`,
        );
      } else if (!isCurrent && areEarlierReady && index < this.updatedGroups) {
        await this.#cluster.kubectl("delete", ...selection, "--cascade=foreground");
        await this.#create(parent, name);
      }
      areEarlierReady &&= isCurrent && child?.status?.readyReplicas === 2;
    }
  }

  async #create(parent: Manifest, name: string): Promise<void> {
    const { template } = parent.spec ?? {};
    const labels = { app: parent.metadata.name, group: name };
    const child = {
      apiVersion: "apps/v1",
      kind: "StatefulSet",
      metadata: { name, labels: parent.metadata.labels, ownerReferences: ownedBy(parent) },
      spec: {
        replicas: 2,
        podManagementPolicy: "Parallel",
        selector: { matchLabels: labels },
        template: { ...template, metadata: { ...template?.metadata, labels } },
      },
    };
    const created = JSON.parse(
      await this.#cluster.apply(JSON.stringify(child), "-n", "team", "--output=json"),
    ) as V1StatefulSet;
    this.#templates.set(name, { source: JSON.stringify(template), stored: JSON.stringify(created.spec?.template) });
  }
}
