/**
 * The Helm chart on the test cluster. Each test file installs its own release, which first removes all that earlier
 * files left. The release stays afterwards, so that a kept cluster can be inspected.
 */

import { randomUUID } from "node:crypto";
import { mkdirSync, readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import type { V1Pod } from "@kubernetes/client-node";
import type { ClusterStatus } from "../../base/cluster.ts";
import { eventually, gpuNodes, systemNode, type TestCluster } from "./cluster.ts";
import { checkout } from "./scripts.ts";

export const chartDirectory = join(checkout, "deploy/helm/headpond");
/** The name and the namespace of the release. */
export const releaseName = "headpond";
/** The disk of each GPU node. The cache is in its subdirectory `headpond`. */
export const cacheDisk = "/mnt/nvme0";

export type Values = Readonly<Record<string, unknown>>;

/** The chart's directory and the image's tag of an earlier release. */
export type EarlierRelease = { readonly chart: string; readonly tag: string };

/** Marks the namespaces that `reset` removes. */
const testLabel = { "headpond.dev/test": "true" };
export const testSelector = "headpond.dev/test";
const volumeCount = 6;

export class Release {
  readonly #cluster: TestCluster;
  readonly #values: Values;

  private constructor(cluster: TestCluster, values: Values) {
    this.#cluster = cluster;
    this.#values = values;
  }

  /** Runs `helm install`, and waits until all pods are ready. `prepare` runs on the empty cluster first. */
  static async install(cluster: TestCluster, values: Values = {}, prepare?: () => Promise<void>): Promise<Release> {
    await reset(cluster);
    await prepare?.();
    const release = new Release(cluster, values);
    await release.#deploy("install", {});
    return release;
  }

  /** Like `install`, for an earlier release. `upgrade` then leads to the current chart and image. */
  static async installEarlier(cluster: TestCluster, values: Values, { chart, tag }: EarlierRelease): Promise<Release> {
    await reset(cluster);
    const release = new Release(cluster, values);
    await release.#deploy("install", { image: { tag } }, chart);
    return release;
  }

  /** Runs `helm upgrade` with the values of the installation and `changes`, and waits for the rollout. */
  upgrade(changes: Values = {}): Promise<void> {
    return this.#deploy("upgrade", changes);
  }

  /** Helm does not wait for the workers, because these tests allow all of them to be unavailable. */
  async untilWorkersLive(count = gpuNodes.length): Promise<void> {
    await eventually(`${count} workers are live`, async () => {
      const pods = await this.#cluster.pods(releaseName, "app.kubernetes.io/component=worker");
      if (pods.filter(isReady).length < count) return false;
      const { workers } = await this.json<ClusterStatus>("cluster", "status");
      return workers.filter(({ state }) => state === "live").length === count;
    });
  }

  /** Returns to the previous revision, and waits for the rollout. */
  rollback(): Promise<void> {
    return this.#helm(["rollback", releaseName]);
  }

  /** Like `upgrade`, with `helm template | kubectl apply`. Waits only for the Jobs. */
  async applyRendered(changes: Values): Promise<void> {
    const namespace = ["--namespace", releaseName];
    const template = ["template", releaseName, chartDirectory, ...namespace, "--values", "-"];
    const manifests = await this.#cluster.helm(template, this.#valuesWith(changes));
    const jobs = (await this.#cluster.apply(manifests, "--output=name")).match(/^job\.batch\/\S+/gm) ?? [];
    await this.#cluster.kubectl("wait", ...jobs, ...namespace, "--for=condition=Complete", "--timeout=3m");
  }

  /** The kubelet updates a pod's ConfigMaps and Secrets about once a minute, and whenever the pod changes. */
  async refreshMasterFiles(): Promise<void> {
    const masters = ["pods", "--selector=app.kubernetes.io/component=master", "--namespace", releaseName];
    await this.#cluster.kubectl("annotate", ...masters, "--overwrite", `refreshed=${randomUUID()}`);
  }

  /** Returns when they can be bound. The scheduler may take minutes to try again for a pod that is older than that. */
  async addMasterVolumes(count: number): Promise<void> {
    const volumes = Array.from({ length: count }, () => newVolume(this.#cluster, systemNode));
    for (const name of (await this.#cluster.apply(volumes, "--output=name")).trim().split("\n")) {
      const phase = () => this.#cluster.kubectl("get", name, "--output=jsonpath={.status.phase}");
      await eventually(`${name} is available`, async () => /Available|Bound/.test(await phase()));
    }
  }

  /** Deletes the claims and pods of three masters, which come back with empty volumes. */
  async loseMasters(): Promise<void> {
    const names = [0, 1, 2].map((i) => `${releaseName}-master-${i}`);
    await this.addMasterVolumes(names.length);
    const lost = names.flatMap((name) => [`pvc/data-${name}`, `pod/${name}`]);
    await this.#cluster.deleteRecreated(...lost, "--namespace", releaseName);
  }

  /** Runs the CLI as an administrator, in a master's pod. */
  headpond(...args: readonly string[]): Promise<string> {
    return this.#cluster.exec(releaseName, `statefulset/${releaseName}-master`, "headpond", ...args);
  }

  /** Like `headpond`, with `--json`. */
  async json<T>(...args: readonly string[]): Promise<T> {
    return JSON.parse(await this.headpond(...args, "--json")) as T;
  }

  /** The name of the worker's pod on a node. */
  workerPod(node: number): Promise<string> {
    return this.podOf("worker", node);
  }

  /** The name of a DaemonSet's pod on a node. */
  podOf(component: "worker" | "keeper", node: number): Promise<string> {
    const selectors = [
      `--selector=app.kubernetes.io/component=${component}`,
      `--field-selector=spec.nodeName=node-${node}`,
    ];
    const output = "--output=jsonpath={.items[0].metadata.name}";
    return this.#cluster.kubectl("get", "pods", "--namespace", releaseName, ...selectors, output);
  }

  #deploy(verb: "install" | "upgrade", changes: Values, chart = chartDirectory): Promise<void> {
    return this.#helm([verb, releaseName, chart, "--values", "-"], this.#valuesWith(changes));
  }

  #valuesWith(changes: Values): string {
    const { repository, tag } = this.#cluster.image;
    const small = { requests: { cpu: "100m", memory: "256Mi" } };
    const defaults = {
      image: { repository, tag },
      cache: { hostPath: cacheDisk, capacity: "2GiB", reserve: "64MiB" },
      masters: { resources: small, antiAffinity: "preferred", minReadySeconds: 0 },
      workers: { resources: small, maxUnavailable: "100%" },
      hub: { endpoint: "off" },
    };
    return JSON.stringify([defaults, this.#values, changes].reduce(merge));
  }

  async #helm(args: readonly string[], input?: string): Promise<void> {
    try {
      await this.#cluster.helm([...args, "--namespace", releaseName, "--wait", "--timeout", "3m"], input);
    } catch (error) {
      throw new Error(`${(error as Error).message}\n${await describePods(this.#cluster, releaseName)}`);
    }
  }
}

export function isReady({ status }: V1Pod): boolean {
  return status?.conditions?.some((each) => each.type === "Ready" && each.status === "True") === true;
}

/** Creates a namespace that enforces a Pod Security level. The next `reset` removes it. */
export async function createNamespace(cluster: TestCluster, name: string, level = "restricted"): Promise<void> {
  const labels = { ...testLabel, "pod-security.kubernetes.io/enforce": level };
  await cluster.apply([{ apiVersion: "v1", kind: "Namespace", metadata: { name, labels } }]);
  await eventually(`${name} has its service account`, () =>
    cluster.read(`/api/v1/namespaces/${name}/serviceaccounts/default`),
  );
}

/**
 * A pod that passes Pod Security `restricted` and sleeps, for `exec`. `container` and `spec` add to its container and
 * its specification.
 */
export function idlePod(cluster: TestCluster, name: string, spec: object = {}, container: object = {}): object {
  const main = {
    name: "main",
    image: cluster.image.name,
    command: ["sleep", "infinity"],
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ["ALL"] } },
  };
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name },
    spec: {
      terminationGracePeriodSeconds: 0,
      securityContext: { runAsNonRoot: true, runAsUser: 1234, seccompProfile: { type: "RuntimeDefault" } },
      containers: [{ ...main, ...container }],
      ...spec,
    },
  };
}

/** An `idlePod` on a node, with a model volume at `/model`. `csi` adds to the volume's source. */
export function podWithModel(
  cluster: TestCluster,
  name: string,
  node: number,
  volumeAttributes: Readonly<Record<string, string>>,
  csi: object = {},
  container: object = {},
): V1Pod {
  const volumes = [{ name: "model", csi: { driver: "csi.headpond.dev", volumeAttributes, ...csi } }];
  const volumeMounts = [{ name: "model", mountPath: "/model" }];
  return idlePod(cluster, name, { nodeName: `node-${node}`, volumes }, { volumeMounts, ...container });
}

/** The pods, warnings and latest log lines of a namespace, for an error message. */
export async function describePods(cluster: TestCluster, namespace: string): Promise<string> {
  const logs = ["logs", "--selector=app.kubernetes.io/name=headpond", "--all-containers", "--prefix", "--tail=6"];
  const commands = [["get", "pods", "--output=wide"], ["events", "--types=Warning"], logs];
  const outputs = commands.map((command) => cluster.kubectl(...command, "--namespace", namespace).catch(String));
  return (await Promise.all(outputs)).join("\n");
}

/** Removes the release, the tests' namespaces and all caches, and provides empty volumes and the release's namespace. */
export async function reset(cluster: TestCluster): Promise<void> {
  // The tests' pods go first, while a driver can still unmount their volumes.
  await cluster.kubectl("delete", "namespaces", "--selector", testSelector, "--timeout=3m");
  await cluster.helm(["uninstall", releaseName, "--namespace", releaseName, "--ignore-not-found", "--no-hooks"]);
  await cluster.apply([{ apiVersion: "v1", kind: "Namespace", metadata: { name: releaseName } }]);
  const kinds = "statefulsets,daemonsets,jobs,pods,services,persistentvolumeclaims,secrets,configmaps";
  await cluster.kubectl("delete", kinds, "--all", "--namespace", releaseName, "--grace-period=2", "--timeout=3m");
  await cluster.kubectl("delete", "persistentvolumes", "--all", "--timeout=3m");
  for (const node of [systemNode, ...gpuNodes]) {
    for (const disk of [cacheDisk, "/mnt/volumes"].map((path) => cluster.pathOnNode(node, path))) {
      mkdirSync(disk, { recursive: true });
      for (const name of readdirSync(disk)) rmSync(join(disk, name), { recursive: true });
    }
  }
  await provideVolumes(cluster);
}

/** The cluster has no provisioner for the masters' claims. */
export async function provideVolumes(cluster: TestCluster): Promise<void> {
  await cluster.apply(Array.from({ length: volumeCount }, () => newVolume(cluster, systemNode)));
}

/** A `local` volume, because the kubelet does not apply `fsGroup` to a hostPath volume. */
function newVolume(cluster: TestCluster, node: number): object {
  const name = `volume-${randomUUID().slice(0, 8)}`;
  const path = `/mnt/volumes/${name}`;
  mkdirSync(cluster.pathOnNode(node, path), { recursive: true });
  const onNode = { key: "kubernetes.io/hostname", operator: "In", values: [`node-${node}`] };
  return {
    apiVersion: "v1",
    kind: "PersistentVolume",
    metadata: { name },
    spec: {
      storageClassName: "local",
      capacity: { storage: "1Ti" },
      accessModes: ["ReadWriteOnce"],
      local: { path },
      nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [onNode] }] } },
    },
  };
}

/** Merges maps recursively, as Helm merges values. */
function merge(base: Values, changes: Values): Values {
  const isMap = (value: unknown): value is Values =>
    typeof value === "object" && value !== null && !Array.isArray(value);
  const changed = Object.entries(changes).map(([key, value]) => {
    const old = base[key];
    return [key, isMap(old) && isMap(value) ? merge(old, value) : value] as const;
  });
  return { ...base, ...Object.fromEntries(changed) };
}
