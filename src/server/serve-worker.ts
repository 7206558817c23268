/** Starts a worker and its gateways. */

import { randomBytes } from "node:crypto";
import { type Address, formatAddress, parseAddressSetting } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { defined } from "../base/defined.ts";
import { HeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import { parsePath } from "../base/path.ts";
import { Random } from "../base/random.ts";
import { formatBytes } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { audited } from "../gateway/audited.ts";
import { FilesGateway } from "../gateway/files.ts";
import { GatewayCallers } from "../gateway/gateway-callers.ts";
import { HuggingFaceGateway } from "../gateway/hub/hugging-face.ts";
import { gatewayMetrics } from "../gateway/measured.ts";
import type { AuditLog } from "../io/audit-log.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { refuseOwnMount } from "../io/fuse/own-mounts.ts";
import { RequestSpans } from "../io/http/request-spans.ts";
import { type HttpHandler, HttpServer } from "../io/http/server.ts";
import { parseAuthorization } from "../io/http/shown-tokens.ts";
import { LocalRule } from "../io/local-rule.ts";
import type { Metrics } from "../io/metrics.ts";
import { currentBoot } from "../io/system/boot.ts";
import { MachineMeter } from "../io/system/machine-load.ts";
import { spareMemoryBytes } from "../io/system/spare-memory.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import { readsKept } from "../worker/fill/resources.ts";
import { type WorkerLimits, workerLimits } from "../worker/limits.ts";
import { RpcMaster } from "../worker/masters/rpc-master.ts";
import { addWorkerInfo } from "../worker/metrics.ts";
import type { WorkerOptions } from "../worker/options.ts";
import { automaticWriteBehindBytes, scaledLimits } from "../worker/scaled-limits.ts";
import { Worker } from "../worker/worker.ts";
import { closeCacheToOthers } from "./cache-permissions.ts";
import { requireWorkerCanServe } from "./closed-start.ts";
import { hubSettingsOf } from "./hub-settings.ts";
import { nodeDiagnostics } from "./node-diagnostics.ts";
import { loadRevoked } from "./revoked-record.ts";
import { openRoleTracer } from "./role-tracer.ts";
import { advertisedHost, makeAudit, makeMetrics, openUnderStoreWith, type Runtime, type Served } from "./serve.ts";
import { serveFuse } from "./serve-fuse.ts";
import { openS3 } from "./serve-s3.ts";
import { rememberTls } from "./stored-tls.ts";
import { version } from "./version.ts";
import { newWorkerId } from "./worker-name.ts";
import { memoryLimitBytes, openThreads, type WorkerThreads } from "./worker-threads.ts";

const closeGraceMs = 5000;

type RunningGateway = { readonly name: string; readonly port: number; close(): Promise<void> };

export async function serveWorker(config: Config, runtime: Runtime): Promise<Served & Pick<Worker, "setLabels">> {
  const { clock, network, logger } = runtime;
  await requireWorkerCanServe(config, runtime);
  const host = advertisedHost(config["worker.data"].host, config["worker.advertise"]);
  const addresses: Record<string, string> = {};
  loadRevoked(config, "worker", runtime);
  const threads = await openThreads(config, logger);
  // The gateways' client reads through the worker, so the worker must start first.
  const known: { callers?: GatewayCallers; worker?: Worker } = {};
  const callerOf: WorkerOptions["callerOf"] = async ({ headers }) => {
    const { own } = parseAuthorization(headers);
    return known.callers?.find(own === undefined ? {} : { token: own });
  };
  const metrics = makeMetrics(runtime);
  const identity = () => ({ "service.instance.id": known.worker?.id, "headpond.place": config["worker.place"] });
  const tracer = await openRoleTracer(config, runtime, { role: "worker", metrics, identity });
  let fuse: Awaited<ReturnType<typeof serveFuse>>;
  const announced = () => (fuse === undefined ? addresses : { ...addresses, fuse: fuse.socket });
  const worker = await startWorker(config, runtime, {
    metrics,
    tracer,
    threads,
    host,
    gateways: announced,
    callerOf,
  }).catch(async (error: unknown) => {
    // Its threads would keep the process alive.
    await threads.threads.close();
    throw error;
  });
  known.worker = worker;
  const gateways: RunningGateway[] = [];
  const { audit, rates } = makeAudit(config, runtime, config["worker.dirs"][0]?.path ?? "");
  let client: HeadpondClient | undefined;
  let isClosed = false;
  const close = async (): Promise<void> => {
    isClosed = true;
    await Promise.all([fuse?.close(), ...gateways.map((gateway) => gateway.close())]);
    await audit.close();
    await client?.close();
    await worker.close();
    await tracer.close();
    await threads.threads.close();
  };
  try {
    client = connect({
      masters: config["worker.masters"],
      place: config["worker.place"],
      preferredWorker: worker.address(),
      localReader: worker.reader,
      localWriter: worker.writer,
      immutableOnUnavailable: true,
      readLeases: true,
      // The Hub mirror mounts on a client's first read, which must not end an upgrade's rollback.
      raiseFeatureLevel: false,
      clientName: `gateway of ${worker.id}`,
      ...defined({ token: runtime.nodeToken }),
      clock,
      network,
      logger,
    });
    const local = new LocalRule({ isOpen: config["cluster.open"], nodeToken: runtime.nodeToken });
    const callers = new GatewayCallers({
      client,
      clock,
      rates,
      access: worker.access,
      ledMs: () => worker.ledMs,
      local,
    });
    known.callers = callers;
    for await (const gateway of openGateways(config, runtime, {
      client,
      callers,
      worker,
      ...threads,
      audit,
      metrics,
      tracer,
    })) {
      gateways.push(gateway);
      addresses[gateway.name] = formatAddress({ host, port: gateway.port });
    }
    const fuseParts = { client, callers, worker, metrics };
    // The socket and the spools of FUSE mounts are in the first cache directory.
    const outage = worker.cache.directories[0]?.outage;
    if (outage === undefined) fuse = await serveFuse(config, runtime, fuseParts);
    outage
      ?.then(async () => {
        fuse = await serveFuse(config, runtime, fuseParts);
        if (isClosed) await fuse?.close();
        else worker.announce();
      })
      .catch((error: unknown) => logger.warn("this worker cannot serve FUSE mounts", { error }));
    // The worker may have registered before its gateways had ports.
    worker.announce();
    const files = client;
    worker.findShardsWith(async (path, signal) => {
      await using file = await files.open(path, { signal });
      return file.descriptor;
    });
    worker.showModels(modelCatalogue(client, worker.id));
  } catch (error) {
    await close();
    throw error;
  }
  const { data, http, place } = worker.address();
  addWorkerInfo(metrics, worker.id, place);
  return {
    masters: config["worker.masters"],
    endpoints: {
      data,
      http: `http://${http}`,
      ...Object.fromEntries(Object.entries(addresses).map(([name, address]) => [name, `http://${address}`])),
    },
    workers: [{ id: worker.id, place, http: `http://${http}` }],
    directory: config["worker.dirs"][0]?.path ?? "",
    setLabels: (labels) => worker.setLabels(labels),
    close,
  };
}

async function startWorker(
  config: Config,
  runtime: Runtime,
  parts: {
    readonly threads: WorkerThreads;
    readonly host: string;
    readonly metrics: Metrics;
    readonly tracer: Tracer;
    readonly gateways: () => Readonly<Record<string, string>>;
    readonly callerOf: WorkerOptions["callerOf"];
  },
): Promise<Worker> {
  const { clock, disk, sharedSpace, network, logger } = runtime;
  const { metrics } = parts;
  const limits = limitsOf(config, parts.threads);
  const openUnderStore = openUnderStoreWith(runtime, metrics, {
    readsMax: limits.fetcher?.originReadsMax,
    place: config["worker.place"],
    threads: parts.threads.threads,
  });
  const id = config["worker.id"];
  const incarnation = randomBytes(16).toString("hex");
  const { nodeToken: token } = runtime;
  const self = { software: version, role: "worker", name: id ?? "worker", ...defined({ token }) };
  const connectMaster = (text: string): RpcMaster =>
    new RpcMaster({ address: parseAddressSetting(text), network, clock, logger, self });
  for (const { path } of config["worker.dirs"]) refuseOwnMount(path, "a cache directory");
  return Worker.start({
    ...parts.threads,
    ...(id === undefined ? {} : { id: id as WorkerId }),
    newId: newWorkerId(config, incarnation),
    incarnation,
    place: config["worker.place"],
    labels: config["worker.labels"],
    directories: config["worker.dirs"],
    prepareDirectory: (path) => closeCacheToOthers(path, runtime),
    sharedSpace: sharedSpace,
    links: new NodeLinks(),
    showsModels: config["worker.files"] === "ready",
    hubRoot: parsePath(config["gateways.hubRoot"]),
    disk,
    clock,
    random: new Random(randomBytes(4).readUInt32LE()),
    logger,
    metrics,
    tracer: parts.tracer,
    masters: config["worker.masters"].map(connectMaster),
    connectMaster,
    relayTo: { network, masters: config["worker.masters"].map((text) => parseAddressSetting(text)) },
    openUnderStore: ({ uri, options }) => openUnderStore(uri, options),
    data: config["worker.data"],
    http: config["worker.http"],
    advertisedHost: parts.host,
    peerRate: config["worker.peerRate"],
    encoding: config["worker.encoding"],
    interfaceHosts: config["worker.cards"],
    gateways: parts.gateways,
    callerOf: parts.callerOf,
    onDirectoryEmptied: () => rememberTls(config, "worker"),
    expectsAccess: config["access.tokenFile"] !== undefined,
    machine: new MachineMeter(),
    diagnostics: nodeDiagnostics(config, runtime, metrics),
    digests: config["worker.digests"],
    verifyReads: config["worker.verifyReads"],
    spareMemoryBytes: config["worker.readAhead"] === "auto" ? () => spareMemoryBytes() : undefined,
    boot: currentBoot(),
    buffersWrites: config["worker.bufferedWrites"] === "auto",
    tls: network.tls,
    hasPlainBlocks: config["tls.blocksInZone"] === "plain",
    nodeToken: runtime.nodeToken,
    isOpen: config["cluster.open"],
    trustsCluster: (clusterId) => network.tls?.mode === "require" || clusterId === config["cluster.id"],
    onRestored: runtime.onFatal,
    software: version,
    limits,
  });
}

/** Opens the configured gateways. The caller closes those yielded, even if a later one fails to listen. */
async function* openGateways(
  config: Config,
  runtime: Runtime,
  parts: WorkerThreads & {
    readonly client: HeadpondClient;
    readonly callers: GatewayCallers;
    readonly worker: Worker;
    readonly audit: AuditLog;
    readonly tracer: Tracer;
    readonly metrics: Metrics;
  },
): AsyncGenerator<RunningGateway> {
  const { clock, logger } = runtime;
  const { client, callers, sender, threads, audit } = parts;
  const measured = gatewayMetrics(parts.metrics, clock, parts.worker.waits);
  const open = async (name: string, listen: Address, handler: HttpHandler): Promise<RunningGateway> => {
    const server = new HttpServer({
      clock,
      logger: logger.child({ gateway: name }),
      handler: measured(name, audited(name, callers.revocable(handler), audit)),
      tracing: new RequestSpans(parts.tracer, name),
      tls: runtime.network.tls,
      threads,
      admits: "anyone",
    });
    const { port } = await server.listen(listen);
    return { name, port, close: () => server.close(closeGraceMs) };
  };
  const { "gateways.s3": s3At, "gateways.hf": hubAt, "gateways.files": filesAt } = config;
  if (s3At !== undefined) {
    const s3 = await openS3(config, runtime, parts);
    const gateway = await open("s3", s3At, s3.handle).catch(async (error: unknown) => {
      await s3.close();
      throw error;
    });
    const close = async (): Promise<void> => {
      await gateway.close();
      await s3.close();
    };
    yield { ...gateway, close };
  }
  if (hubAt !== undefined) {
    const roots = { model: config["gateways.hubRoot"] };
    const hub = new HuggingFaceGateway({
      client,
      callers,
      clock,
      logger,
      roots,
      origin: config["hub.endpoint"] === undefined ? undefined : hubSettingsOf(config),
      sender,
    });
    yield await open("hf", hubAt, hub.handle);
  }
  if (filesAt !== undefined) yield await open("files", filesAt, new FilesGateway({ callers, clock, sender }).handle);
}

/** Converts the concurrency and buffer settings to worker limits. */
function limitsOf(config: Config, { threads }: WorkerThreads): Partial<WorkerLimits> {
  const memoryBytes = memoryLimitBytes();
  const scaled = scaledLimits({
    memoryBytes,
    threads: threads.countMax,
    disks: config["worker.dirs"].length,
    originConcurrency: config["worker.originConcurrency"],
    peerConcurrency: config["worker.peerConcurrency"],
  });
  const { fetcher } = scaled;
  const blockBytes = workerLimits.cache.blockSizeBytesMax;
  const warmBlocksMax = Math.floor(config["worker.fillBuffers"] / blockBytes) - readsKept(fetcher);
  const claims = { ...scaled.claims, isOn: config["worker.loads"] === "claims" };
  const surgeBlocksMax = Math.floor(
    (config["worker.writeBehind"] ?? automaticWriteBehindBytes(memoryBytes)) / blockBytes,
  );
  if (warmBlocksMax >= 0) return { ...scaled, claims, warmBlocksMax, surgeBlocksMax };
  throw new HeadpondError(
    "invalid",
    `worker.fillBuffers: ${formatBytes(config["worker.fillBuffers"])} are too little for worker.originConcurrency and ` +
      `worker.peerConcurrency: ${formatBytes(readsKept(fetcher) * blockBytes)} are needed`,
  );
}
