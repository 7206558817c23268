/**
 * Starts a master: lock, directory, state, journal, then the master itself. See `master-directory.ts` for the directory
 * and `new-journal.ts` for when an empty one bootstraps a cluster.
 */

import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { formatAddress, isLoopback, isWildcardHost, parseAddressSetting } from "../base/address.ts";
import type { TokenIssuer } from "../base/auth/access.ts";
import { exposureWarning } from "../base/auth/exposure.ts";
import { checkIssuers, issuerWarnings } from "../base/auth/issuers.ts";
import type { Config } from "../base/config.ts";
import { withSettings } from "../base/config-loader.ts";
import { defined } from "../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { ClusterId, MasterId } from "../base/ids.ts";
import { parsePath } from "../base/path.ts";
import { shell } from "../base/shell.ts";
import { decodeTextFile } from "../base/text-file.ts";
import { readAccessRecord, writeAccessRecord } from "../io/access-record.ts";
import { SecretKeys } from "../io/crypto/seal.ts";
import { RateLimitedCopier } from "../io/disk/rate-limited-copy.ts";
import { HttpClient } from "../io/http/client.ts";
import { TokenIssuers } from "../io/http/token-issuers.ts";
import type { Metrics } from "../io/metrics.ts";
import { readOutboundSettings, withAuthority } from "../io/outbound/settings.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import { readBootId } from "../journal/directory.ts";
import type { JournalPlace } from "../journal/move/moving-journal.ts";
import { removeUntrustedState } from "../journal/state/trust.ts";
import { verifyJournal } from "../journal/tools/inspect.ts";
import { type ConfiguredAccess, parseInitialToken } from "../master/auth/configured-access.ts";
import { Master } from "../master/master.ts";
import { MountSecrets } from "../master/state/mount-secrets.ts";
import { Namespace } from "../namespace/namespace.ts";
import { LmdbStore } from "../namespace/store/lmdb-store.ts";
import { certificateSigner } from "./certificate-renewal.ts";
import { requireMasterCanServe } from "./closed-start.ts";
import { DeclaredFile } from "./declared-file.ts";
import { hubSettingsOf } from "./hub-settings.ts";
import { Joining, type JoinOptions } from "./joining.ts";
import {
  clusterIn,
  formatLocked,
  isEmpty,
  journalDirectory,
  lockMaster,
  secretsFile,
  stateDirectory,
} from "./master-directory.ts";
import { modelLayerOf } from "./model-layer.ts";
import { journalOfFirstStart } from "./new-journal.ts";
import { nodeDiagnostics } from "./node-diagnostics.ts";
import { podIssuer } from "./pod-issuer.ts";
import { readRecovery } from "./recovery.ts";
import { loadRevoked } from "./revoked-record.ts";
import { openRoleTracer } from "./role-tracer.ts";
import {
  advertisedHost,
  makeAudit,
  makeMetrics,
  openUnderStoreWith,
  type Runtime,
  reachedHost,
  type Served,
} from "./serve.ts";
import { makeMovingJournal } from "./serve-journal.ts";
import { openConfiguredStore, sharedJournalToFormat, verifyConfiguredStore } from "./serve-shared-journal.ts";
import { siteSettingsOf } from "./site-settings.ts";
import { version } from "./version.ts";

export type ServeMasterOptions = {
  readonly join?: JoinOptions | undefined;
  /** False if all masters stop together, so the leader does not transfer leadership. */
  readonly handsOver?: boolean;
  /** An empty directory is normal, as for `headpond up`. Otherwise it gets a warning, because a disk may be missing. */
  readonly expectsEmpty?: boolean;
  /** While true, only the nodes of this process are served. */
  readonly isStarting?: () => boolean;
};

export async function serveMaster(config: Config, given: Runtime, options: ServeMasterOptions = {}): Promise<Served> {
  const { join: joins, handsOver = true, expectsEmpty = false } = options;
  const runtime = { ...given, disk: given.privateDisk };
  const { clock, disk, network } = runtime;
  const signCertificate = network.tls === undefined ? undefined : certificateSigner(config, network.tls);
  refuseLimitedCertificate(network.tls);
  loadRevoked(config, "master", runtime);
  await requireMasterCanServe(config, runtime, joins?.seeds);
  const initialToken = await readInitialToken(config["access.initialTokenFile"]);
  const joining = joins === undefined ? undefined : new Joining(config, runtime, joins);
  const logger = runtime.logger.child({ master: config["master.id"] });
  const metrics = makeMetrics(runtime);
  const directory = config["master.dir"];
  const closers: (() => Promise<void>)[] = [];
  const close = async (): Promise<void> => {
    for (const end of closers.splice(0).toReversed()) await end();
  };
  try {
    const lock = await lockMaster(disk, directory);
    closers.push(() => lock.release());
    const clusterId = await openOrFormat(config, runtime, joining, metrics, expectsEmpty);
    const identity = () => ({ "service.instance.id": config["master.id"], "headpond.cluster.id": clusterId });
    const tracer = await openRoleTracer(config, runtime, { role: "master", metrics, identity });
    closers.push(() => tracer.close());
    const secrets = await SecretKeys.of(disk, secretsFile(config));
    await joining?.takeKeys(secrets);
    const { audit, rates } = makeAudit(config, runtime, directory);
    closers.push(() => audit.close());
    const namespace = await openNamespace(config, runtime);
    closers.push(() => namespace.close());
    const outbound = readOutboundSettings(process.env);
    // Guarded, because users who create webhooks choose where this machine connects.
    const receivers = new HttpClient({ clock, outbound, guard: given.storeGuard });
    closers.push(() => receivers.close());
    const record = await readAccessRecord(disk, directory);
    const trusted = await trustedIssuers(config);
    const issuerClients = new Map<string | undefined, HttpClient>();
    closers.push(async () => void (await Promise.all([...issuerClients.values()].map((client) => client.close()))));
    const httpFor = ({ ca }: TokenIssuer): HttpClient => {
      const client =
        issuerClients.get(ca) ?? new HttpClient({ clock, outbound: withAuthority(outbound, "the issuer's ca", ca) });
      issuerClients.set(ca, client);
      return client;
    };
    const issuers = trusted.length === 0 ? undefined : new TokenIssuers({ issuers: trusted, httpFor, clock });
    // The journal announces this master's addresses as soon as it listens.
    const made: { master?: Master } = {};
    const declared = config["declared.file"] === undefined ? undefined : new DeclaredFile(config["declared.file"]);
    const journal = await makeMovingJournal({
      config,
      runtime,
      logger,
      metrics,
      clusterId,
      namespace,
      addresses: () => made.master?.addresses,
      declaredDigest: () => declared?.digest,
    });
    closers.push(() => journal.close());
    const master = new Master({
      id: config["master.id"] as MasterId,
      clusterId,
      clusterName: config["cluster.name"],
      version,
      nodeVersion: process.version,
      directory,
      disk,
      network,
      clock,
      logger,
      metrics,
      tracer,
      rpcAddress: config["master.rpc"],
      httpAddress: config["master.http"],
      ...advertised(config),
      journal,
      namespace,
      alarm: () => journal.alarm,
      nodeToken: given.nodeToken,
      isOpen: config["cluster.open"],
      isStarting: options.isStarting,
      recovery: () => readRecovery(directory),
      accessMemory: {
        record: (record?.clusterId ?? clusterId) === clusterId ? record : undefined,
        isExpected: config["access.tokenFile"] !== undefined || network.tls !== undefined,
        save: (policy) => writeAccessRecord(disk, directory, { clusterId, ...policy }),
      },
      configuredAccess: { initialToken, grants: config["access.grants"] },
      quotas: config["access.quotas"],
      declared,
      issuers,
      signCertificate,
      hub: hubSettingsOf(config),
      openModelLayer: modelLayerOf({ clock, network }),
      secrets,
      audit,
      callerRates: rates,
      diagnostics: nodeDiagnostics(config, runtime, metrics),
      verifyJournal: () => verifyPlace(config, runtime, journal.place),
      openUnderStore: openUnderStoreWith(given, metrics),
      outside: receivers,
      sites: siteSettingsOf(config, given),
      workerTimeoutMs: config["master.workerTimeout"],
      rates: definedRates(config),
      hubRoot: parsePath(config["gateways.hubRoot"]),
    });
    made.master = master;
    closers.push(async () => {
      if (handsOver) await master.handOver();
      await master.close();
    });
    await master.start();
    await joining?.join();
    const { rpc, http } = reached(master);
    const mounts = namespace.mounts().flatMap(({ id }) => namespace.mountWithSecrets(id) ?? []);
    const aboutSecrets = new MountSecrets(secrets).warning(mounts);
    if (aboutSecrets !== undefined) logger.warn(aboutSecrets);
    const warning = exposureWarning({
      isReachable: !isLoopback(config["master.rpc"]) || !isLoopback(config["master.http"]),
      isTlsRequired: runtime.network.tls?.mode === "require",
      isAccessOn: namespace.policy.isOn || initialToken !== undefined,
      isOpen: config["cluster.open"],
    });
    const warnings = [...(warning === undefined ? [] : [warning]), ...issuerWarnings(trusted)];
    for (const text of warnings) logger.warn(text);
    return { masters: [rpc], endpoints: { rpc, http: `http://${http}` }, workers: [], directory, warnings, close };
  } catch (error) {
    // Open resources would keep the process alive, so that it would not be restarted.
    await close().catch((second: unknown) =>
      logger.warn("a master that failed to start was not closed", { error: second }),
    );
    throw withAdvice(error, config);
  }
}

async function trustedIssuers(config: Config): Promise<readonly TokenIssuer[]> {
  if (config["access.serviceAccounts"] === "off") return config["access.issuers"];
  const all = [...config["access.issuers"], await podIssuer()];
  checkIssuers(all);
  return all;
}

async function readInitialToken(file: string | undefined): Promise<ConfiguredAccess["initialToken"]> {
  try {
    return file === undefined ? undefined : parseInitialToken(decodeTextFile(await readFile(file), file));
  } catch (cause) {
    throw new HeadpondError("invalid", `access.initialTokenFile: ${file}: ${(cause as Error).message}`, { cause });
  }
}

function refuseLimitedCertificate(tls: MutualTls | undefined): void {
  const { name, limitedTo } = tls?.identity().holder ?? {};
  if (limitedTo === undefined) return;
  throw new HeadpondError(
    "invalid",
    `tls.certificate: ${name} has a ${limitedTo} certificate, which cannot act as a master: get one with \`headpond certs issue\` or \`headpond master --join\``,
  );
}

/** Returns the cluster of the locked directory, formatting it first if it is empty and that is safe. */
async function openOrFormat(
  config: Config,
  runtime: Runtime,
  joining: Joining | undefined,
  metrics: Metrics,
  expectsEmpty: boolean,
): Promise<ClusterId> {
  const { disk, clock, logger } = runtime;
  const directory = config["master.dir"];
  const isNew = await isEmpty(disk, directory);
  if (isNew && config["journal.type"] === "zookeeper") {
    const store = await openConfiguredStore(config, runtime, metrics);
    try {
      const journal = await sharedJournalToFormat(config, store, { founds: false });
      await formatLocked({ disk, clock, directory, journal });
      logger.info("formatted for the cluster whose journal is in the store", {
        clusterId: journal.clusterId,
        directory,
      });
      return journal.clusterId;
    } finally {
      await store.close();
    }
  }
  if (isNew) {
    const journal = joining === undefined ? journalOfFirstStart(config) : await joining.prepare();
    await formatLocked({ disk, clock, directory, journal });
    const { clusterId, type } = journal;
    if (joining !== undefined) logger.info("formatted to join a cluster", { clusterId, directory });
    else
      logger[expectsEmpty ? "info" : "warn"]("formatted a new, empty cluster", { clusterId, directory, journal: type });
    return clusterId;
  }
  const clusterId = await clusterIn(disk, directory);
  const wanted = config["cluster.id"];
  if (wanted !== undefined && wanted !== clusterId) {
    throw new HeadpondError(
      "invalid",
      `${directory} belongs to cluster ${clusterId}, not to ${wanted} (cluster.id): give this master its own directory`,
    );
  }
  await joining?.check(clusterId);
  return clusterId;
}

async function openNamespace(config: Config, { disk, clock, logger }: Runtime): Promise<Namespace> {
  const bootId = await readBootId(disk);
  const directory = stateDirectory(config["master.dir"]);
  const journal = journalDirectory(config["master.dir"]);
  await removeUntrustedState({ disk, directory: journal, stateDirectory: directory, bootId, logger });
  const store = await LmdbStore.open({
    directory,
    disk,
    copier: new RateLimitedCopier({ disk, clock }),
    bootId,
  });
  return new Namespace({ store, limits: { cachedRowsBytesMax: config["master.inodeCache"] } });
}

/** Verifies the whole journal at its current location. */
function verifyPlace(
  config: Config,
  runtime: Runtime,
  { type, directory, settings }: JournalPlace,
): ReturnType<typeof verifyConfiguredStore> {
  if (type !== "zookeeper") return verifyJournal(runtime.disk, directory);
  const inForce = withSettings(config, { ...settings, "journal.type": type });
  return verifyConfiguredStore(inForce, runtime, join(directory, "verified"));
}

/** Adds recovery advice, which depends on the journal type, to a journal corruption error. */
function withAdvice(error: unknown, config: Config): unknown {
  const directory = config["master.dir"];
  const journal = journalDirectory(directory);
  if (!isHeadpondError(error, "corrupt") || !String(error.details?.["file"] ?? "").startsWith(journal)) return error;
  // An older copy of a Raft member has forgotten its votes and acknowledgements, and could lose committed data.
  const advice =
    config["journal.type"] === "raft"
      ? `start a master with a new master.id on an empty directory, with --join HOST:PORT --replace ${config["master.id"]}; ` +
        'if there is no other master, "headpond journal restore" makes a new cluster out of a backup'
      : `replace ${directory} with a good copy, or start over in an empty directory`;
  const message = `${error.message}. Nothing was changed: "${shell`headpond journal verify --dir ${journal}`}" lists all damage; ${advice}`;
  return new HeadpondError("corrupt", message, { cause: error, details: error.details ?? {} });
}

/** A single master needs no advertised host: clients use the address that they connected to. */
function advertised(config: Config): { readonly advertisedHost?: string } {
  const { host } = config["master.rpc"];
  const isAlone = config["journal.type"] === "local" && config["master.advertise"] === undefined;
  if (isAlone && isWildcardHost(host)) return {};
  return { advertisedHost: reachedHost(host, config, "master.rpc") };
}

/** Replaces wildcard hosts, which are useless in the ready line. */
function reached(master: Master): { readonly rpc: string; readonly http: string } {
  const at = (address: string): string => {
    const { host, port } = parseAddressSetting(address);
    return formatAddress({ host: advertisedHost(host, undefined), port });
  };
  const { rpc, http } = master.addresses;
  return { rpc: at(rpc), http: at(http) };
}

function definedRates(config: Config): { linkBytesPerSecond?: number; originBytesPerSecond?: number } {
  const link = config["cluster.linkRate"];
  const origin = config["cluster.originRate"];
  return defined({ linkBytesPerSecond: link, originBytesPerSecond: origin });
}
