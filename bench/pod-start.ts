/**
 * Time from creating a pod until its program runs, on the test Kubernetes cluster: with a volume of a model that is
 * READY on the node, against the same pod with an `emptyDir`.
 */

import { randomBytes } from "node:crypto";
import { MiB } from "../src/base/units.ts";
import { eventually, openCluster } from "../src/testing/kubernetes/cluster.ts";
import { ClusterHub } from "../src/testing/kubernetes/hub.ts";
import { createNamespace, podWithModel, Release } from "../src/testing/kubernetes/release.ts";
import { whyNoCluster } from "../src/testing/kubernetes/scripts.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";

export const podStart: Benchmark = {
  name: "pod-start",
  description: "start of a pod with a cached model as its volume, against one with an emptyDir",
  isAlwaysSlow: true,
  run,
};

const model = "hf://acme/tiny";
const weightsBytes = 64 * MiB;

async function run({ size, emit, note }: BenchmarkContext): Promise<void> {
  const obstacle = whyNoCluster();
  if (obstacle !== undefined) throw new Error(obstacle);
  const runs = bySize(size, { full: 11, quick: 5, smoke: 1 });
  const cluster = await openCluster();
  const origin = await ClusterHub.start(cluster);
  const startSeconds = async (name: string, volume: "model" | "emptyDir"): Promise<number> => {
    const command = ["sh", "-c", "date +%s%3N; exec sleep infinity"];
    const { spec, ...pod } = podWithModel(cluster, name, 2, { model }, {}, { command });
    const volumes = volume === "model" ? spec?.volumes : [{ name: "model", emptyDir: {} }];
    const createdMs = Date.now();
    await cluster.apply([{ ...pod, spec: { ...spec, volumes } }], "-n", "team");
    await cluster.kubectl("wait", "pod", name, "-n", "team", "--for=condition=Ready", "--timeout=2m");
    const ranMs = await eventually(
      `${name} logs`,
      async () => Number(await cluster.kubectl("logs", name, "-n", "team")) || false,
    );
    await cluster.kubectl("delete", "pod", name, "-n", "team");
    return (ranMs - createdMs) / 1000;
  };
  try {
    origin.hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": randomBytes(weightsBytes) });
    const grants = [{ namespace: "team", right: "load", path: "/" }];
    await Release.install(cluster, { hub: { endpoint: origin.hub.endpoint }, grants });
    await createNamespace(cluster, "team");
    await startSeconds("cold", "model");
    const [withModel, withEmptyDir]: [number[], number[]] = [[], []];
    for (let i = 0; i < runs; i++) {
      withEmptyDir.push(await startSeconds(`empty-${i}`, "emptyDir"));
      withModel.push(await startSeconds(`model-${i}`, "model"));
      note(`run ${i + 1} of ${runs}: ${withModel.at(-1)} s with the model, ${withEmptyDir.at(-1)} s with an emptyDir`);
    }
    const common = { unit: "s", runs, conditions: "the model is READY on the node; TLS and access control are on" };
    emit({ system: "emptyDir", metric: "pod_start_s", value: round(median(withEmptyDir)), ...common });
    emit({ system: "headpond", metric: "pod_start_s", value: round(median(withModel)), ...common });
    emit({ system: "headpond", metric: "added_s", value: round(median(withModel) - median(withEmptyDir)), ...common });
  } finally {
    await origin.close();
  }
}
