/** Assembles the CSI driver from the configuration of this node's worker. */

import { totalmem } from "node:os";
import { findAccelerators } from "../../artifacts/gpu.ts";
import { formatAddress, parseAddress } from "../../base/address.ts";
import type { Config } from "../../base/config.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { parseModelPath, splitAlias } from "../../base/models/aliases.ts";
import { isRejectedOnNode } from "../../base/models/node-names.ts";
import { parsePath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import { type ConnectOptions, connect, type HeadpondClient } from "../../client/connect.ts";
import { type Disk, readTextFile } from "../../io/disk/disk.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { requireLinux } from "../../io/fuse/linux.ts";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { LocalRule } from "../../io/local-rule.ts";
import type { Metrics } from "../../io/metrics.ts";
import { LinuxBindMounts } from "../../io/system/bind-mounts.ts";
import { connectToKubernetes } from "../../kubernetes/api.ts";
import { CompileCaches } from "../../kubernetes/compile-caches/compile-caches.ts";
import { compileCacheLimits } from "../../kubernetes/compile-caches/limits.ts";
import { CompileCacheMetrics } from "../../kubernetes/compile-caches/metrics.ts";
import { PodKeys } from "../../kubernetes/compile-caches/pod-keys.ts";
import { LazyMounts } from "../../kubernetes/csi/lazy-mounts.ts";
import { CsiMetrics } from "../../kubernetes/csi/metrics.ts";
import { ModelAccess } from "../../kubernetes/csi/model-access.ts";
import { followVolumeName, namesOnDisk } from "../../kubernetes/csi/node-names.ts";
import { PodCommits } from "../../kubernetes/csi/pod-commits.ts";
import { PodMirrors } from "../../kubernetes/csi/pod-mirrors.ts";
import { driverName } from "../../kubernetes/csi/protocol.ts";
import { CsiServer } from "../../kubernetes/csi/server.ts";
import { VolumeMounts } from "../../kubernetes/csi/volume-mounts.ts";
import { VolumeStore } from "../../kubernetes/csi/volume-store.ts";
import { Volumes } from "../../kubernetes/csi/volumes.ts";
import { ApiPodEvents, type PodEvents } from "../../kubernetes/pod-events.ts";
import { advertisedHost, makeMetrics, makeRuntime, type Runtime } from "../../server/serve.ts";
import { version } from "../../server/version.ts";
import type { CacheIdentity } from "../../worker/cache/cache-directory.ts";
import type { Context } from "../core/context.ts";
import { loadCommandRoleConfig } from "../core/role-config.ts";
import { statusHandler } from "./status-handler.ts";

export type CsiOptions = {
  readonly kubeletDirectory: string;
  /** Absent: lazy volumes are refused. */
  readonly keeperDirectory: string | undefined;
  /** The size of a compile cache volume. Absent: such volumes are neither restored nor saved. */
  readonly compileCacheBytes: number | undefined;
  readonly followsAliases: boolean;
  readonly groupLabels: readonly string[] | undefined;
  readonly nodeName: string;
  readonly http: string;
  /** Absent: pods get no mirror. */
  readonly mirror: string | undefined;
};

export type RunningDriver = {
  readonly endpoints: { readonly csi: string; readonly http: string; readonly mirror?: string };
  close(): Promise<void>;
};

export async function serveCsi(context: Context, options: CsiOptions): Promise<RunningDriver> {
  const config = loadCommandRoleConfig(context, "worker");
  if (config["worker.files"] !== "ready") {
    throw new HeadpondError("invalid", "the CSI driver mounts the worker's model files: set worker.files: ready");
  }
  // A tmpfs of size 0 has no limit.
  if ((options.compileCacheBytes ?? MiB) < MiB)
    throw new HeadpondError("invalid", "--compile-caches needs at least 1MiB");
  const httpAddress = parseAddress(options.http);
  const mirrorAddress = options.mirror === undefined ? undefined : parseAddress(options.mirror);
  const runtime = makeRuntime(config);
  const { clock, disk, logger, network } = runtime;
  const registry = makeMetrics(runtime);
  const metrics = new CsiMetrics(registry);
  const connectAs = (
    token: ConnectOptions["token"] = runtime.nodeToken,
    pod?: Pick<ConnectOptions, "hubToken">,
  ): HeadpondClient =>
    connect({
      masters: config["worker.masters"],
      clientName: `${pod === undefined ? "CSI driver of" : "pod on"} ${options.nodeName}`,
      ...pod,
      clock,
      network,
      logger,
      ...defined({ token }),
      timeoutMs: context.timeoutMs,
      // A pod's first use of the Hub mounts it, which must not end an upgrade's rollback.
      raiseFeatureLevel: false,
      // The kubelet starts the driver again, and volumes outlive it.
      onClusterReplaced: runtime.onFatal,
    });
  const node = connectAs();
  const parts = { node, connectAs, metrics, events: openEvents(options.nodeName, runtime), ...options };
  const commits = new PodCommits({
    api: options.followsAliases || options.groupLabels?.length ? connectToKubernetes() : undefined,
    followsAliases: options.followsAliases,
    groupLabels: options.groupLabels,
    isAlias: async (name) => {
      const path = parseModelPath(name, parsePath(config["gateways.hubRoot"]));
      const aliases = await node.aliases.list({ path: splitAlias(path).series, historyMax: 0, timeoutMs: 2000 });
      return aliases.some((alias) => alias.path === path);
    },
    volumesOf: (uid) => volumes.ofPod(uid).map(({ record }) => record),
    events: parts.events,
    metrics,
    clock,
  });
  const volumes = await openVolumes(config, runtime, parts);
  const compileCaches = await openCompileCaches(config, runtime, { ...parts, volumes, registry });
  const server = new CsiServer({ ...options, version, volumes, commits, compileCaches, metrics, disk, clock, logger });
  const http = new HttpServer({ clock, logger, handler: driverStatus(registry, metrics) });
  const worker = (): Promise<WorkerId> => workerIdIn(disk, config["worker.dirs"][0]?.path ?? "");
  const local = new LocalRule({ isOpen: config["cluster.open"] });
  const mirrors = new PodMirrors({ local, volumes, node, connectAs, worker, clock, logger, metrics: registry });
  const mirrorServer = new HttpServer({ clock, logger, handler: mirrors.handle });
  const close = async (): Promise<void> => {
    await mirrorServer.close(0);
    await mirrors.close();
    await compileCaches.close();
    await volumes.close();
    await Promise.all([server.close(), http.close(0), node.close()]);
  };
  try {
    const listening = await http.listen(httpAddress);
    const mirror = mirrorAddress && { mirror: `http://${formatAddress(await mirrorServer.listen(mirrorAddress))}` };
    await server.listen();
    return {
      endpoints: { csi: `unix://${server.socket}`, http: `http://${formatAddress(listening)}`, ...mirror },
      close,
    };
  } catch (error) {
    await close();
    throw error;
  }
}

type VolumeParts = CsiOptions & {
  readonly events: PodEvents;
  readonly node: HeadpondClient;
  readonly connectAs: (token: string | undefined, pod?: Pick<ConnectOptions, "hubToken">) => HeadpondClient;
  readonly metrics: CsiMetrics;
};

async function openVolumes(config: Config, runtime: Runtime, parts: VolumeParts): Promise<Volumes> {
  const { clock, disk, privateDisk, logger } = runtime;
  const { node, connectAs, metrics, events, keeperDirectory } = parts;
  const cacheDirectories = config["worker.dirs"].map(({ path }) => path);
  const [cacheDirectory = ""] = cacheDirectories;
  await disk.makeDirectory(cacheDirectory);
  const store = new VolumeStore({ disk: privateDisk, directory: `${cacheDirectory}/csi`, logger });
  const worker = (): Promise<WorkerId> => workerIdIn(disk, cacheDirectory);
  const { host, port } = config["worker.data"];
  const mounts = new LinuxBindMounts();
  const lazy =
    keeperDirectory === undefined
      ? undefined
      : new LazyMounts({ linux: await requireLinux(), disk: privateDisk, mounts, directory: keeperDirectory });
  const links = new NodeLinks();
  const hubRoot = parsePath(config["gateways.hubRoot"]);
  const names = namesOnDisk({ disk, links, cacheDirectories, hubRoot });
  return Volumes.open({
    followName: (earlier) => followVolumeName(earlier, names),
    isRejectedOnNode: (exported) => isRejectedOnNode(exported, names),
    access: new ModelAccess({ node, connectAs, worker, hubRoot, clock, logger }),
    leases: node.leases,
    workerAddress: formatAddress({ host: advertisedHost(host, undefined), port }),
    mounts: new VolumeMounts({ disk, links, mounts, lazy, store, cacheDirectories }),
    events,
    worker,
    store,
    metrics,
    clock,
    logger,
  });
}

function openCompileCaches(
  config: Config,
  { clock, privateDisk, logger }: Runtime,
  parts: VolumeParts & { readonly volumes: Volumes; readonly registry: Metrics },
): Promise<CompileCaches> {
  const { node, connectAs, events, nodeName, volumes, compileCacheBytes } = parts;
  const modelVolumesOf = (uid: string) => volumes.ofPod(uid).map(({ record }) => record);
  const isEnabled = compileCacheBytes !== undefined;
  const driverBytesMax = process.constrainedMemory() || totalmem();
  return CompileCaches.open({
    keys: isEnabled
      ? new PodKeys({ api: connectToKubernetes().core, nodeName, modelVolumesOf, findAccelerators, node, clock })
      : undefined,
    limits: {
      ...compileCacheLimits,
      ...defined({ volumeBytesMax: compileCacheBytes }),
      restoredBytesMax: Math.min(compileCacheLimits.restoredBytesMax, totalmem() / 8, driverBytesMax / 2),
    },
    root: parsePath(config["artifacts.path"]),
    keepUnusedMs: config["artifacts.keepUnused"],
    directory: `${parts.kubeletDirectory}/plugins/${driverName}/compile-caches`,
    disk: privateDisk,
    mounts: new LinuxBindMounts(),
    metrics: new CompileCacheMetrics(parts.registry),
    node,
    connectAs,
    events,
    clock,
    logger,
  });
}

/** The worker stores its id in its cache directories when it starts. */
async function workerIdIn(disk: Disk, directory: string): Promise<WorkerId> {
  const text = await readTextFile(disk, `${directory}/headpond-cache.json`).catch(() => "{}");
  const { workerId } = JSON.parse(text) as CacheIdentity;
  if (workerId !== undefined) return workerId as WorkerId;
  throw new HeadpondError("unavailable", "the worker of this node has not started yet");
}

function openEvents(nodeName: string, { clock, logger }: Runtime): PodEvents {
  try {
    const { core: api } = connectToKubernetes();
    return new ApiPodEvents({ api, source: { component: driverName, host: nodeName }, clock, logger });
  } catch (error) {
    logger.warn("events of pods go to this log", { reason: toHeadpondError(error).message });
    return { record: ({ name }, { reason, message }) => logger.info("event", { pod: name, reason, text: message }) };
  }
}

function driverStatus(registry: Metrics, metrics: CsiMetrics): HttpHandler {
  return statusHandler(registry, "/healthz", () =>
    metrics.isRegistered ? undefined : "the kubelet has not registered the driver: check --kubelet-dir",
  );
}
