/**
 * The controller in a large cluster: its memory, its writes while nothing changes, and the time from an alias's move to
 * the last patch. The API server is real. The pods are only objects, which no kubelet runs, so they have no leases.
 */

import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { parse } from "yaml";
import { forEachConcurrently } from "../src/base/for-each-concurrently.ts";
import type { Alias } from "../src/base/models/aliases.ts";
import { eventually, openCluster, type TestCluster } from "../src/testing/kubernetes/cluster.ts";
import { followingTemplate, installFollowing } from "../src/testing/kubernetes/following-release.ts";
import { groupSetKind, groupSetValues, installKind } from "../src/testing/kubernetes/group-operator.ts";
import { chartDirectory } from "../src/testing/kubernetes/release.ts";
import { toolsDirectory, whyNoCluster } from "../src/testing/kubernetes/scripts.ts";
import { type Manifest, ownedBy, podOf } from "../src/testing/kubernetes/workload-objects.ts";
import { type Benchmark, type BenchmarkContext, bySize, round } from "./lib/benchmark.ts";

export const following: Benchmark = {
  name: "following",
  description:
    "the controller's memory, idle writes and time to patch among 5,000 pods, of which 1,000 follow an alias",
  isAlwaysSlow: true,
  run,
};

const replicas = 4;
const requestsAtOnce = 8;
const patchSecondsMax = 5;
const controller = "deployment/headpond-controller";
const podsPath = "/api/v1/namespaces/team/pods";
const setsPath = `/apis/${groupSetKind.apiVersion}/namespaces/team/groupsets`;

type Api = Awaited<ReturnType<typeof openApi>>;

async function run({ size, emit, note }: BenchmarkContext): Promise<void> {
  const obstacle = whyNoCluster();
  if (obstacle !== undefined) throw new Error(obstacle);
  const { podCount, idleMs, runs } = bySize(size, {
    full: { podCount: 5000, idleMs: 60_000, runs: 5 },
    quick: { podCount: 5000, idleMs: 20_000, runs: 2 },
    smoke: { podCount: 100, idleMs: 5000, runs: 1 },
  });
  const workloadCount = podCount / 5 / replicas;
  const cluster = await openCluster();
  await installKind(cluster, groupSetKind);
  const { release, publish } = await installFollowing(cluster, groupSetValues);
  await publish("v2");
  using api = await openApi(cluster);
  const inController = (...command: string[]) => cluster.exec("headpond", controller, ...command);
  const peakMiB = async () => Number(/VmHWM:\s+(\d+)/.exec(await inController("cat", "/proc/1/status"))?.[1]) / 1024;
  const untilAvailable = () =>
    eventually("all workloads are available", async () => {
      const script = "fetch('http://127.0.0.1:7086/metrics').then((reply) => reply.text()).then(console.log)";
      return (await inController("node", "-e", script)).includes(`workloads{state="available"} ${workloadCount}\n`);
    });

  note(`creating ${podCount} pods`);
  await createWorkloads(cluster, api, podCount / replicas, workloadCount);
  await untilAvailable();
  const watchingMiB = await peakMiB();
  note(`${round(watchingMiB)} MiB; restarting the controller, which then lists all objects`);
  await cluster.deleteRecreated("pods", "-n", "headpond", "--selector=app.kubernetes.io/component=controller");
  await untilAvailable();
  const writesBefore = await countWrites(api);
  await sleep(idleMs);
  const idleWrites = (await countWrites(api)) - writesBefore;

  const seconds: number[] = [];
  for (let i = 0; i < runs; i++) {
    const { metadata } = JSON.parse(await api.call("GET", `${setsPath}?limit=1`)) as Manifest;
    const watch = await api.open(
      "GET",
      `${setsPath}?watch=1&timeoutSeconds=120&resourceVersion=${metadata.resourceVersion}`,
    );
    const move = release.json<Alias>("alias", "set", "/models/acme/chat@prod", `/models/acme/chat/v${1 + (i % 2)}`);
    const [{ history }, endMs] = await Promise.all([move, untilChanged(watch, workloadCount)]);
    seconds.push((endMs - Math.max(...history.map(({ timeMs }) => timeMs))) / 1000);
    note(`move ${i + 1} of ${runs}: ${seconds.at(-1)} s`);
    await sleep(10_000);
  }

  const chart = parse(readFileSync(join(chartDirectory, "values.yaml"), "utf8")) as {
    controller: { resources: { requests: { memory: string } } };
  };
  const conditions = `${podCount} pod objects; ${workloadCount} workloads of ${replicas} pods follow one alias`;
  const result = (metric: string, value: number, unit: string, limit: number, against: string): void =>
    emit({
      system: "headpond",
      metric,
      value: round(value),
      unit,
      ratio: round(value / limit),
      against,
      runs,
      conditions,
    });
  const requestMiB = Number.parseInt(chart.controller.resources.requests.memory, 10);
  result("peak_rss_mib", Math.max(watchingMiB, await peakMiB()), "MiB", requestMiB, "the chart's request");
  result("slowest_patch_s", Math.max(...seconds), "s", patchSecondsMax, `${patchSecondsMax} s`);
  emit({
    system: "headpond",
    metric: "idle_writes",
    value: idleWrites,
    unit: `in ${idleMs / 1000} s`,
    runs: 1,
    conditions,
  });
  // On a kept cluster, the next test would not wait for so many objects to go.
  await cluster.kubectl("delete", "namespace", "team", "--timeout=15m");
}

/** The first `followingCount` follow. Of the others, every fourth has a claim, which the controller must look up. */
async function createWorkloads(cluster: TestCluster, api: Api, count: number, followingCount: number): Promise<void> {
  const {
    metadata,
    spec: { nodeName: _, ...base },
  } = followingTemplate(cluster, "chat");
  const env = Array.from({ length: 20 }, (_, i) => ({ name: `SETTING_${i}`, value: "x".repeat(40) }));
  const pods: string[] = [];
  await forEachConcurrently([...Array.from({ length: count }).keys()], requestsAtOnce, async (index) => {
    const follows = index < followingCount;
    const other = index % 4 === 0 ? { persistentVolumeClaim: { claimName: "data" } } : { emptyDir: {} };
    const containers = base.containers.map((each) => ({ ...each, env }));
    const spec = {
      ...base,
      schedulerName: "none",
      containers,
      volumes: follows ? base.volumes : [{ name: "model", ...other }],
    };
    const template = { metadata: follows ? metadata : {}, spec };
    const manifest = { ...groupSetKind, metadata: { name: `w${index}` }, spec: { replicas, template } };
    const ownerReferences = ownedBy(JSON.parse(await api.call("POST", setsPath, manifest)) as Manifest);
    for (let i = 0; i < replicas; i++) {
      pods.push(`w${index}-${i}`);
      await api.call("POST", podsPath, {
        metadata: { ...template.metadata, name: pods.at(-1), ownerReferences },
        spec,
      });
    }
  });
  const status = { phase: "Running", ...podOf("", {}, Date.now() - 60_000, { name: "main" }).status };
  await forEachConcurrently(pods, requestsAtOnce, async (name) => {
    await api.call("PATCH", `${podsPath}/${name}/status`, { status });
  });
}

/** By any client, to all that the controller may change. */
async function countWrites(api: Api): Promise<number> {
  const lines = (await api.call("GET", "/metrics")).match(
    /^apiserver_request_total.*verb="(POST|PUT|PATCH|APPLY|DELETE)".*/gm,
  );
  if (lines === null) throw new Error("the API server reports no requests");
  const pattern = /resource="((pods|events|nodes|groupsets|deployments|statefulsets)".*subresource=""|cachedmodels)/;
  return lines.filter((line) => pattern.test(line)).reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}

/** Returns the time at which `count` objects have changed. */
async function untilChanged(watch: http.IncomingMessage, count: number): Promise<number> {
  const changed = new Set<string>();
  for await (const line of createInterface(watch)) {
    if (changed.add((JSON.parse(line) as { object: Manifest }).object.metadata.name).size < count) continue;
    watch.destroy();
    return Date.now();
  }
  throw new Error(`only ${changed.size} of ${count} workloads were patched`);
}

/** kubectl's own commands are too slow for thousands of objects. */
async function openApi(cluster: TestCluster) {
  const socketPath = join(cluster.directory, `proxy-${process.pid}.sock`);
  const { pid } = cluster.startProgram(
    "proxy",
    [join(toolsDirectory, "bin/kubectl"), "proxy", `--unix-socket=${socketPath}`],
    {},
  );
  const open = async (method: string, path: string, body?: object): Promise<http.IncomingMessage> => {
    const headers = { "content-type": `application/${method === "PATCH" ? "merge-patch+" : ""}json` };
    const request = http.request({ socketPath, method, path, headers }).end(JSON.stringify(body));
    const [response] = (await once(request, "response")) as [http.IncomingMessage];
    if ((response.statusCode ?? 0) >= 300) throw new Error(`${method} ${path}: ${await text(response)}`);
    return response;
  };
  const call = async (...request: Parameters<typeof open>): Promise<string> => text(await open(...request));
  await eventually("the proxy listens", () => call("GET", "/readyz"));
  return { open, call, [Symbol.dispose]: () => void (pid !== undefined && process.kill(-pid)) };
}
