/**
 * Generates the metrics reference by running each component's own registration code against a recording registry.
 * No metric is ever read, so the components get inert dependencies.
 * It describes the metrics that operators watch, and only names the others, whose descriptions `/metrics` serves.
 */

import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { FuseMetrics } from "../../gateway/fuse/metrics.ts";
import { gatewayMetrics } from "../../gateway/measured.ts";
import { Metrics } from "../../io/metrics.ts";
import { traceMetrics } from "../../io/otlp/open-tracer.ts";
import { ZooKeeperElection } from "../../journal/election/zookeeper-election.ts";
import { SharedJournal } from "../../journal/shared/shared-journal.ts";
import { journalMetrics } from "../../journal/state/metrics.ts";
import { CompileCacheMetrics } from "../../kubernetes/compile-caches/metrics.ts";
import { ControllerMetrics } from "../../kubernetes/controller/metrics.ts";
import { addKeeperMetrics, CsiMetrics, podMirrorLeaseMetric } from "../../kubernetes/csi/metrics.ts";
import { FollowingMetrics } from "../../kubernetes/following/metrics.ts";
import { addArchiveMetrics } from "../../master/archive/metrics.ts";
import { addBudgetMetrics } from "../../master/egress/make-egress.ts";
import { addFollowMetrics } from "../../master/follow/make-follow.ts";
import { IncomingHooks } from "../../master/hooks/incoming.ts";
import { OutgoingHooks } from "../../master/hooks/outgoing.ts";
import { tunnelRoute } from "../../master/http/tunnels.ts";
import { addHubMetrics } from "../../master/hub/monitor.ts";
import { addMasterMetrics } from "../../master/metrics.ts";
import { differenceCounter } from "../../master/models/stored-files.ts";
import { addPinMetrics } from "../../master/pins/make-pins.ts";
import { addRolloutMetrics } from "../../master/policies/make-rollouts.ts";
import { addQuotaMetrics } from "../../master/quotas/quota-service.ts";
import { addFindingMetrics } from "../../master/services/finding-metrics.ts";
import { addHealthMetrics } from "../../master/services/health-metrics.ts";
import { addAccessMetrics } from "../../master/services/make-services.ts";
import { addPruningMetrics } from "../../master/services/pruning.ts";
import { addRolloutStateMetrics } from "../../master/services/rollouts.ts";
import { addReuseMetrics } from "../../master/services/store-copies.ts";
import { addWaitMetrics } from "../../master/services/waits.ts";
import { addSharingMetrics } from "../../master/sharing/make-sharing.ts";
import { addSiteMetrics } from "../../master/sites/make-sites.ts";
import { EngineTable } from "../../master/workloads/engine-table.ts";
import { rpcServerMetrics } from "../../rpc/server-metrics.ts";
import { makeMetrics } from "../../server/serve.ts";
import { underStoreMetrics } from "../../under-store/metrics.ts";
import { WorkerHistory } from "../../worker/history.ts";
import { addWorkerGauges, addWorkerInfo, WorkerMetrics } from "../../worker/metrics.ts";
import { addStateGauges } from "../../worker/state-gauges.ts";
import { addWaitingReaderMetrics } from "../../worker/waits/waiting-readers.ts";
import { code, table } from "./markdown.ts";
import { root } from "./sources.ts";

/** A metric that one of these files names is watched. */
const watchers = [
  "deploy/helm/headpond/monitoring/alerts.yaml",
  "deploy/helm/headpond/monitoring/dashboards/*.json",
  "docs/operations/monitoring.md",
  "docs/operations/troubleshooting.md",
];

/** Components by section title. A metric appears in the first section that registers it. */
const sections: Readonly<Record<string, (metrics: Metrics) => unknown[]>> = {
  Worker: (metrics) => [
    new WorkerMetrics(metrics, inert()),
    addWorkerGauges(metrics, inert()),
    addWorkerInfo(metrics, "", ""),
    addWaitingReaderMetrics(metrics, inert()),
    addStateGauges(metrics, inert()),
    new WorkerHistory(inert({ metrics })),
  ],
  Gateways: (metrics) => [gatewayMetrics(metrics, inert())],
  Master: (metrics) => [
    addMasterMetrics(inert({ metrics }), inert()),
    addAccessMetrics(metrics, inert()),
    addRolloutMetrics(metrics, inert(), inert()),
    differenceCounter(metrics),
    addRolloutStateMetrics(metrics, inert()),
    new EngineTable(inert({ metrics })),
    addPinMetrics(metrics, inert()),
    addPruningMetrics(metrics, inert()),
    addReuseMetrics(metrics, inert(), inert()),
    addSharingMetrics(metrics, inert()),
    addWaitMetrics(metrics, inert()),
    addQuotaMetrics(metrics, inert()),
    tunnelRoute(inert({ metrics })),
    addFollowMetrics(metrics, inert()),
    addSiteMetrics(metrics, inert()),
    addHealthMetrics(inert({ metrics }), inert()),
    addFindingMetrics(inert({ metrics }), inert(), inert()),
    addHubMetrics(metrics, inert()),
    addArchiveMetrics(metrics, () => []),
    addBudgetMetrics(metrics, inert()),
  ],
  "FUSE mounts": (metrics) => [new FuseMetrics(metrics, inert())],
  "Kubernetes controller": (metrics) => [new ControllerMetrics(metrics), new FollowingMetrics(metrics)],
  "CSI driver": (metrics) => [
    new CsiMetrics(metrics),
    new CompileCacheMetrics(metrics),
    podMirrorLeaseMetric(metrics),
    addKeeperMetrics(metrics, () => []),
  ],
  Webhooks: (metrics) => [new IncomingHooks(inert({ metrics })), new OutgoingHooks(inert({ metrics }))],
  Journal: (metrics) => [journalMetrics(metrics, inert())],
  "Shared journal and ZooKeeper": (metrics) => [
    new SharedJournal(inert({ metrics })),
    new ZooKeeperElection(inert({ metrics })),
  ],
  "Under stores": (metrics) => [underStoreMetrics(metrics)],
  Traces: (metrics) => [traceMetrics(metrics)],
  RPC: (metrics) => [rpcServerMetrics(metrics)],
};

export async function metricsReference(): Promise<string> {
  const recorder = new RecordingMetrics();
  const watched = watchedMetrics();
  const parts = Object.entries(sections).flatMap(([title, register]) => {
    const known = recorder.rows.size;
    register(recorder);
    const rows = [...recorder.rows.values()].slice(known).toSorted(byName);
    return [`## ${title}`, ...describe(rows, watched)];
  });
  const exposition = await makeMetrics(inert()).text();
  const processRows = [...exposition.matchAll(/^# HELP (\S+) (.*)\n# TYPE \S+ (\S+)$/gm)]
    .filter(([, name = ""]) => !/^(headpond_)?(process|nodejs)_/.test(name))
    .map(([, name = "", help = "", type = ""]) => [code(name), type, help]);
  return [
    ...parts,
    "## Process",
    "Masters and workers both report these, and the default metrics of prom-client for CPU time, memory, descriptors, garbage collection and event loop lag. Those are named `headpond_process_*` and `headpond_nodejs_*`, and the first also `process_*`.",
    table(["Metric", "Type", "Description"], processRows.toSorted(byName)),
  ].join("\n\n");
}

/** The names as table cells. A query names a histogram with a suffix. */
function watchedMetrics(): Set<string> {
  const text = globSync(watchers, { cwd: root })
    .map((path) => readFileSync(join(root, path), "utf8"))
    .join("\n");
  const names = text.match(/headpond_\w+/g) ?? [];
  return new Set(names.flatMap((name) => [code(name), code(name.replace(/_(bucket|count|sum)$/, ""))]));
}

function describe(rows: readonly string[][], watched: ReadonlySet<string>): string[] {
  const described = rows.filter(([name = ""]) => watched.has(name));
  const others = rows.filter((row) => !described.includes(row)).map(([name]) => name);
  if (described.length === 0) return [`${others.join(", ")}.`];
  const descriptions = table(["Metric", "Type", "Labels", "Description"], described);
  return others.length === 0 ? [descriptions] : [descriptions, `Others: ${others.join(", ")}.`];
}

function byName([a = ""]: readonly string[], [b = ""]: readonly string[]): number {
  return a < b ? -1 : 1;
}

class RecordingMetrics extends Metrics {
  readonly rows = new Map<string, string[]>();

  override counter(name: string, help: string, labels: readonly string[] = []): () => void {
    return this.#record(name, "counter", labels, help);
  }

  override totalVector(name: string, help: string, labels: readonly string[]): void {
    this.#record(name, "counter", labels, help);
  }

  override gauge(name: string, help: string): void {
    this.#record(name, "gauge", [], help);
  }

  override gaugeVector(name: string, help: string, labels: readonly string[]): void {
    this.#record(name, "gauge", labels, help);
  }

  override histogram(name: string, help: string, _: readonly number[], labels: readonly string[] = []): () => void {
    return this.#record(name, "histogram", labels, help);
  }

  #record(name: string, type: string, labels: readonly string[], help: string): () => void {
    this.rows.set(name, [code(name), type, labels.map(code).join(", "), help]);
    return () => {};
  }
}

/** A placeholder for any dependency. Apart from `fields`, its properties and results are placeholders, and its value is 0. */
function inert(fields: object = {}): never {
  const placeholder = Object.assign(() => inert(), { [Symbol.toPrimitive]: () => 0 }, fields);
  return new Proxy(placeholder, { get: (target, key): unknown => Reflect.get(target, key) ?? inert() }) as never;
}
