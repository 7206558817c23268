/** The cluster of an ordinary week: a policy that aborts by itself, nodes with GPUs, and three workloads that follow its alias. */

import assert from "node:assert/strict";
import { createHash, randomFillSync } from "node:crypto";
import { chmod, mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { V1Pod, V1PodList } from "@kubernetes/client-node";
import type { RolloutStatus } from "../../base/models/rollouts.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { writeModel } from "../processes/cluster.ts";
import { eventually, gpuNodes, type TestCluster } from "./cluster.ts";
import { type Engine, EngineLedger } from "./engine-ledger.ts";
import { createNamespace, idlePod, podWithModel, Release, releaseName } from "./release.ts";

export const deadlineSeconds = 45;
/** Each GPU node has two of the first. Only the last node has the second, also two. */
export const [gpu, spotGpu] = ["test.headpond.dev/gpu", "test.headpond.dev/spot-gpu"];

const workloads = {
  chat: {
    kind: "Deployment",
    replicas: 2,
    uses: gpu,
    more: { strategy: { rollingUpdate: { maxSurge: 0, maxUnavailable: 1 } } },
  },
  shards: { kind: "StatefulSet", replicas: 2, uses: gpu, more: {} },
  // The default strategy needs a spare GPU.
  spot: { kind: "Deployment", replicas: 1, uses: spotGpu, more: {} },
};
type App = keyof typeof workloads;
const apps = Object.keys(workloads) as App[];

const model = "acme/chat@prod";
const checksum = "cat /model/config.json /model/model.safetensors | sha256sum";
/** It dies if its files change or vanish, and cannot start during a fault. On a bad version it is ready for a while first. */
const engineScript = `loaded=$(${checksum}); echo "$loaded"
[ -z "$FAULT" ] || exit 8
if grep -q bad /model/config.json; then sleep 25; exit 7; fi
while sleep 5; do [ "$(${checksum})" = "$loaded" ] || exit 9; done`;
const observeMs = 2000;
const waitMs = 300_000;

export class WeekStage implements AsyncDisposable {
  readonly cluster: TestCluster;
  readonly release: Release;
  readonly ledger = new EngineLedger();
  /** Earlier versions that a long fault has left rejected. */
  readonly superseded = new Set<string>();
  /** By checksum. */
  readonly #versions = new Map<string, number>();
  readonly #observing: Promise<void>;
  #observations = 0;
  #isClosed = false;

  private constructor(cluster: TestCluster, release: Release) {
    this.cluster = cluster;
    this.release = release;
    this.#observing = this.#observe();
  }

  static async install(cluster: TestCluster): Promise<WeekStage> {
    const path = join(cluster.directory, "week");
    const values = {
      controller: { followAliases: true },
      grants: [{ namespace: "team", right: "load", path: "/models/acme/chat" }],
      volumes: [{ name: "week", hostPath: { path } }],
      volumeMounts: [{ name: "week", mountPath: "/week" }],
      mounts: [{ path: "/models", uri: "file:///week/store", options: { sync: "5s" } }],
    };
    const release = await Release.install(cluster, values, async () => {
      await rm(path, { recursive: true, force: true });
      await mkdir(join(path, "store"), { recursive: true });
      await chmod(join(path, "store"), 0o777);
      for (const node of gpuNodes) {
        const patch = JSON.stringify({
          status: { capacity: { [gpu]: 2, [spotGpu]: node === gpuNodes.at(-1) ? 2 : 0 } },
        });
        await cluster.kubectl("patch", `node/node-${node}`, "--subresource=status", `--patch=${patch}`);
      }
      await cluster.apply([
        { apiVersion: "scheduling.k8s.io/v1", kind: "PriorityClass", metadata: { name: "training" }, value: 1000 },
      ]);
    });
    await Promise.all([createNamespace(cluster, "team"), release.untilWorkersLive()]);
    await release.headpond(
      ..."policy set chat --match /models/acme/chat --to all --keep 2 --alias prod --auto-abort".split(" "),
    );
    return new WeekStage(cluster, release);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    await this.#observing;
  }

  /** Publishes the first version, and starts the workloads on it. */
  async deploy(): Promise<void> {
    await this.publish();
    await this.untilComplete();
    await this.cluster.apply(
      apps.map((app) => this.#manifestOf(app)),
      "-n",
      "team",
    );
    await this.untilServed();
  }

  /** The directory of a version in the store. */
  stored(version: number): string {
    return join(this.cluster.directory, `week/store/acme/chat/v${version}`);
  }

  async publish(quality: "good" | "bad" = "good"): Promise<void> {
    const version = ++this.ledger.newest;
    if (quality === "bad") this.ledger.bad = version;
    const [config, weights] = [JSON.stringify({ version, quality }), safetensors([1_000_000])];
    randomFillSync(weights.subarray(-1000));
    this.#versions.set(createHash("sha256").update(config).update(weights).digest("hex"), version);
    const files = {
      "config.json": config,
      "model.safetensors": weights,
      "README.md": "Draft",
      "train.log": "loss 0.1",
    };
    await writeModel(join(this.cluster.directory, `week/output-${version}`), files);
    await this.release.headpond("publish", `/week/output-${version}`, `acme/chat@v${version}`);
  }

  /** `factor` applies to the usual replicas of every workload. */
  async scale(factor: 0 | 1): Promise<void> {
    for (const [app, { kind, replicas }] of Object.entries(workloads))
      await this.cluster.kubectl("scale", `${kind}/${app}`, "-n", "team", `--replicas=${replicas * factor}`);
  }

  /** During `work`, a pod of high priority holds each of these sets of GPUs. */
  async training(sets: readonly Readonly<Record<string, number>>[], work: () => Promise<void>): Promise<void> {
    const { cluster } = this;
    const pods = sets.map((limits, i) =>
      idlePod(cluster, `training-${i}`, { priorityClassName: "training" }, { resources: { limits } }),
    );
    const names = (await cluster.apply(pods, "-n", "team", "--output=name")).trim().split("\n");
    await cluster.kubectl("wait", ...names, "-n", "team", "--for=condition=Ready", "--timeout=3m");
    await work();
    await cluster.kubectl("delete", ...names, "-n", "team");
  }

  /** During `work`, no engine can start. Returns when all pods serve the newest version. */
  async withFault(work: () => Promise<void>): Promise<void> {
    const { cluster, ledger } = this;
    ledger.hasFault = true;
    // The kubelet reads it at each start of a container.
    await cluster.kubectl("create", "configmap", "fault", "-n", "team", "--from-literal=FAULT=yes");
    await work();
    await cluster.kubectl("delete", "configmap", "fault", "-n", "team");
    await this.until("the engines have recovered", (engines) => engines.every(({ isReady }) => isReady));
    await this.untilServed();
    await this.untilComplete();
    const { rejected } = await this.rollout();
    // The fault outlasts the deadline, and may have ended just before the return from an earlier version.
    for (const { path } of rejected) if (!path.endsWith(`/v${ledger.newest}`)) this.superseded.add(path);
    ledger.hasFault = false;
  }

  /** `work` removes these pods, which is therefore no violation. */
  async disturbing(isDisturbed: (engine: Engine) => boolean, work: () => Promise<unknown>): Promise<void> {
    this.ledger.isDisturbed = isDisturbed;
    await work();
    // The running observation may have listed its pods already.
    const wanted = this.#observations + 2;
    await this.until("the pods are listed again", () => this.#observations >= wanted);
    this.ledger.isDisturbed = () => false;
  }

  async until(what: string, check: (engines: readonly Engine[]) => boolean | Promise<boolean>): Promise<void> {
    const { ledger } = this;
    await eventually(what, async () => ledger.violations.size > 0 || check(ledger.engines), waitMs);
    assert.deepEqual([...ledger.violations], []);
  }

  untilServed(version = this.ledger.newest, by: readonly App[] = apps): Promise<void> {
    return this.until(`all pods of ${by.join(", ")} serve v${version}`, (engines) =>
      by.every((app) => {
        const own = engines.filter((engine) => engine.app === app);
        return own.length === workloads[app].replicas && own.every((each) => each.isReady && each.version === version);
      }),
    );
  }

  untilComplete(): Promise<void> {
    const { newest } = this.ledger;
    return this.until(`the rollout of v${newest} is complete`, async () => {
      const { state, serving } = await this.rollout();
      return state === "complete" && serving?.path.endsWith(`/v${newest}`) === true;
    });
  }

  /** Notes a rejected good version as a violation. */
  async rollout(): Promise<RolloutStatus> {
    // A failed rollout has its own exit code.
    const text = await this.cluster.exec(
      releaseName,
      `statefulset/${releaseName}-master`,
      "sh",
      "-c",
      `headpond rollout status ${model} --json || true`,
    );
    const [rollout = assert.fail(text)] = JSON.parse(text) as RolloutStatus[];
    const isExpected = (path: string): boolean =>
      this.ledger.hasFault || this.superseded.has(path) || path.endsWith(`/v${this.ledger.bad}`);
    for (const rejected of rollout.rejected.filter(({ path }) => !isExpected(path)))
      this.ledger.violations.add(`a good version was rejected: ${JSON.stringify(rejected)}`);
    return rollout;
  }

  #manifestOf(app: App): object {
    const { kind, replicas, uses, more } = workloads[app];
    const envFrom = [{ configMapRef: { name: "fault", optional: true } }];
    const container = { command: ["sh", "-c", engineScript], envFrom, resources: { limits: { [uses]: 1 } } };
    const { spec } = podWithModel(this.cluster, app, 0, { model }, {}, container);
    const template = {
      metadata: { labels: { app }, annotations: { "headpond.dev/model": model } },
      // Without a grace period, the scheduler would give away a GPU that the kubelet has not yet freed.
      spec: { ...spec, nodeName: undefined, terminationGracePeriodSeconds: 1 },
    };
    return {
      apiVersion: "apps/v1",
      kind,
      metadata: { name: app, annotations: { "headpond.dev/progress-deadline-seconds": String(deadlineSeconds) } },
      spec: {
        replicas,
        selector: { matchLabels: { app } },
        template,
        ...more,
        ...(kind === "Deployment" && { progressDeadlineSeconds: deadlineSeconds }),
      },
    };
  }

  async #observe(): Promise<void> {
    for (; !this.#isClosed; await sleep(observeMs)) {
      // The API server is down at times.
      const list = await this.cluster.get<V1PodList>("pods", "-n", "team", "-l", "app").catch(() => undefined);
      if (list === undefined) continue;
      const pods = list.items.filter(({ metadata }) => metadata?.deletionTimestamp === undefined);
      this.ledger.observe(await Promise.all(pods.map((pod) => this.#engineOf(pod))));
      this.#observations++;
    }
  }

  async #engineOf({ metadata = {}, spec, status }: V1Pod): Promise<Engine> {
    const { uid = "", name = "", labels } = metadata;
    const { ready: isReady = false, restartCount: restarts = 0 } = status?.containerStatuses?.[0] ?? {};
    const version =
      this.ledger.started.get(uid)?.version ?? (status?.phase === "Running" ? await this.#loadedBy(name) : undefined);
    return { uid, name, app: labels?.["app"] ?? "", node: spec?.nodeName, version, isReady, restarts };
  }

  async #loadedBy(pod: string): Promise<number | undefined> {
    const log = await this.cluster.kubectl("logs", pod, "-n", "team").catch(() => "");
    const [sum] = /^[0-9a-f]{64}/m.exec(log) ?? [];
    if (sum === undefined) return undefined;
    if (!this.#versions.has(sum)) this.ledger.violations.add(`${pod} has read files of no published version: ${log}`);
    return this.#versions.get(sum);
  }
}
