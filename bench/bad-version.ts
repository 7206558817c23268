/**
 * The outage that a version causes whose engine exits at once: one replica with the README's strategy, the default
 * progress deadline and `--auto-abort`, on the test cluster. The engine is a stand-in that starts immediately.
 */

import assert from "node:assert/strict";
import type { V1Pod } from "@kubernetes/client-node";
import type { RolloutStatus } from "../src/base/models/rollouts.ts";
import { eventually, openCluster, type TestCluster } from "../src/testing/kubernetes/cluster.ts";
import { installFollowing } from "../src/testing/kubernetes/following-release.ts";
import { podWithModel } from "../src/testing/kubernetes/release.ts";
import { whyNoCluster } from "../src/testing/kubernetes/scripts.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, summary } from "./lib/benchmark.ts";

export const badVersion: Benchmark = {
  name: "bad-version",
  description: "time from a new version's first crash until a Deployment's only pod is ready on the previous one",
  isAlwaysSlow: true,
  run,
};

const model = "acme/chat@prod";
const outageSecondsMax = 90;
/** Beyond the progress deadline, so that a slow rejection is measured too. */
const waitMs = 900_000;

async function run({ size, emit, note }: BenchmarkContext): Promise<void> {
  const obstacle = whyNoCluster();
  if (obstacle !== undefined) throw new Error(obstacle);
  const cluster = await openCluster();
  const { release, pods, write } = await installFollowing(cluster);
  await release.headpond(
    ..."policy set chat --match /models/acme/chat --to all --keep 2 --alias prod --auto-abort".split(" "),
  );
  await cluster.apply([deploymentOf(cluster)], "-n", "team");
  const podWith = (what: string, isIt: (pod: V1Pod) => boolean) =>
    eventually(what, async () => (await pods("chat")).find(isIt), waitMs);

  const seconds: number[] = [];
  for (let version = 2; seconds.length < bySize(size, { full: 3, quick: 1, smoke: 1 }); version++) {
    await eventually("the verdict on v1 is good", async () => {
      const [status] = await release.json<RolloutStatus[]>("rollout", "status", model);
      return status?.state === "complete" && status.judgement?.verdict === "good";
    });
    await write(`v${version}`);
    const crashing = await podWith(
      "a pod has crashed",
      ({ status }) => status?.containerStatuses?.[0]?.lastState?.terminated !== undefined,
    );
    // Its first crash may have left no trace by now, and cannot have come before this.
    const crashedMs = sinceMs(crashing, "PodReadyToStartContainers") ?? assert.fail("the pod has no sandbox");
    const serving = await podWith("a pod is ready again", (pod) => (sinceMs(pod, "Ready") ?? 0) > crashedMs);
    assert.match(await cluster.exec("team", serving.metadata?.name ?? "", "cat", "/model/config.json"), /"v1"/);
    seconds.push(((sinceMs(serving, "Ready") ?? Number.NaN) - crashedMs) / 1000);
    note(`v${version}: ${seconds.at(-1)} s`);
  }
  const result = {
    system: "headpond",
    metric: "outage_seconds",
    unit: "s",
    conditions: "one replica, default deadline",
  };
  emitBeside(emit, { ...result, ...summary(seconds) }, new Map([[`${outageSecondsMax} s`, outageSecondsMax]]));
}

/** Its engine runs only on v1. */
function deploymentOf(cluster: TestCluster): object {
  const works = ["grep", "-q", '"v1"', "/model/config.json"];
  const command = ["sh", "-c", '"$@" && exec sleep infinity', "engine", ...works];
  const container = { command, readinessProbe: { exec: { command: works } } };
  const { spec } = podWithModel(cluster, "chat", 2, { model }, {}, container);
  const labels = { app: "chat" };
  return {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "chat" },
    spec: {
      selector: { matchLabels: labels },
      strategy: { rollingUpdate: { maxSurge: 0, maxUnavailable: 1 } },
      template: { metadata: { labels, annotations: { "headpond.dev/model": model } }, spec },
    },
  };
}

/** Undefined unless the condition is true. */
function sinceMs({ status }: V1Pod, type: string): number | undefined {
  const found = status?.conditions?.find((each) => each.type === type && each.status === "True");
  return found?.lastTransitionTime && new Date(found.lastTransitionTime).getTime();
}
