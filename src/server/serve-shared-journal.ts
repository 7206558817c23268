/** Builds a master's shared-storage journal and its ZooKeeper election from the configuration. */

import { randomBytes, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Config } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import { type ClusterId, type MasterId, parseClusterId } from "../base/ids.ts";
import { Random } from "../base/random.ts";
import { decodeTextFile } from "../base/text-file.ts";
import type { Disk } from "../io/disk/disk.ts";
import type { Logger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import type { Network } from "../io/network.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { TlsNetwork } from "../io/tls-network.ts";
import { readCheckedJson, writeCheckedJson } from "../journal/directory.ts";
import { prepareElection } from "../journal/election/prepare.ts";
import { ZooKeeperElection } from "../journal/election/zookeeper-election.ts";
import { defaultProbeEveryMs } from "../journal/health/monitor.ts";
import type { StateMachine } from "../journal/journal.ts";
import type { InnerJournal } from "../journal/move/moving-journal.ts";
import { readSharedCluster, sharedStoreUsesTls } from "../journal/shared/format.ts";
import { readSharedIdentity } from "../journal/shared/place.ts";
import { SharedJournal } from "../journal/shared/shared-journal.ts";
import { openSharedStore } from "../journal/stores/open-shared-store.ts";
import type { SharedStore } from "../journal/stores/shared-store.ts";
import type { VerifyReport } from "../journal/tools/inspect.ts";
import { SharedLogAtRest } from "../journal/tools/shared-inspect.ts";
import { featureLevelMax } from "../namespace/feature-level.ts";
import { DigestMd5 } from "../zookeeper/digest-md5.ts";
import { type Acl, creatorAcl, openAcl } from "../zookeeper/protocol.ts";
import { ZooKeeper } from "../zookeeper/zookeeper.ts";
import type { NewJournal } from "./master-directory.ts";
import { MasterStatusClient } from "./master-status-client.ts";
import type { Runtime } from "./serve.ts";
import { tlsOf } from "./tls-settings.ts";
import { version } from "./version.ts";

/** The next candidate suspects the leader after this fraction of the session timeout without a response. */
const silenceShare = 2 / 3;
const pingsPerSession = 10;
const incarnationFile = "incarnation.json";
const prepareTimeoutMs = 10_000;

/** The caller closes the store. */
export function openConfiguredStore(
  config: Config,
  { clock, privateDisk, logger }: Pick<Runtime, "clock" | "privateDisk" | "logger">,
  metrics: Metrics,
): Promise<SharedStore> {
  const uri = config["journal.zookeeper.store"];
  if (uri === undefined)
    throw new HeadpondError("invalid", "journal.zookeeper.store: set it to the URI of the log's store");
  const environment = process.env;
  const dependencies = { disk: privateDisk, clock, logger, metrics, environment };
  return openSharedStore(uri, config["journal.zookeeper.storeOptions"], dependencies);
}

/**
 * Returns the journal to format a directory with: that of the store's cluster or, with `founds`, a new one. An empty
 * store may just be unmounted, so a normal start never bootstraps.
 */
export async function sharedJournalToFormat(
  config: Config,
  store: SharedStore,
  options: { readonly clusterId?: string | undefined; readonly founds: boolean },
): Promise<NewJournal> {
  const wanted = options.clusterId ?? config["cluster.id"];
  const given = wanted === undefined ? undefined : parseClusterId(wanted);
  const present = await readSharedCluster(store);
  if (present === undefined && !options.founds) {
    throw new HeadpondError(
      "not-found",
      `${store.uri} holds no journal, and a start does not create one: check that it is mounted and correct. To bootstrap a cluster, run once: \`headpond format\` for ` +
        "its first master; the others need no format",
    );
  }
  if (present !== undefined && given !== undefined && present !== given) {
    throw new HeadpondError("invalid", `${store.uri} holds the journal of cluster ${present}, not of ${given}`);
  }
  const clusterId = present ?? given ?? (randomUUID() as string as ClusterId);
  const usesTls = tlsOf(config) !== undefined;
  if (!usesTls && config["tls.mode"] !== "off" && (await sharedStoreUsesTls(store))) {
    throw new HeadpondError(
      "invalid",
      `the cluster in ${store.uri} has used TLS: set tls.ca, tls.certificate and tls.key. To run without TLS, set tls.mode: off`,
    );
  }
  return { type: "zookeeper", id: config["master.id"] as MasterId, clusterId, store, usesTls };
}

/** Verifies the store's log and checkpoints. `scratch` is a temporary directory, removed afterwards. */
export async function verifyConfiguredStore(
  config: Config,
  runtime: Runtime,
  scratch: string,
): Promise<Pick<VerifyReport, "ok" | "entries" | "bytes" | "findings">> {
  const { clock, privateDisk } = runtime;
  const store = await openConfiguredStore(config, runtime, new Metrics());
  try {
    const log = await SharedLogAtRest.open({ store, clock, signal: new AbortController().signal });
    return await log.verify(privateDisk, scratch);
  } finally {
    await store.close();
  }
}

export type SharedJournalParts<Result> = {
  readonly config: Config;
  readonly runtime: Runtime;
  readonly logger: Logger;
  readonly metrics: Metrics;
  readonly random: Random;
  readonly clusterId: ClusterId;
  /** The journal's local directory. */
  readonly directory: string;
  readonly machine: StateMachine<Result>;
  readonly addresses: () => { readonly rpc: string; readonly http: string } | undefined;
  /** The journal continues from another one that has just ended. */
  readonly isCaughtUp: boolean;
};

/** Not started. Throws `invalid` when the directory was made for another type of journal or another master. */
export async function openSharedJournal<Result>(parts: SharedJournalParts<Result>): Promise<InnerJournal<Result>> {
  const { config, runtime, logger, metrics, random, clusterId, directory, machine, addresses, isCaughtUp } = parts;
  const { clock, disk, network, onFatal } = runtime;
  const id = config["master.id"];
  if ((await readSharedIdentity(disk, directory)) === undefined) {
    throw new HeadpondError(
      "invalid",
      `${directory} holds another type of journal: \`headpond journal migrate\` moves it, or give this master an empty directory`,
    );
  }
  const store = await openConfiguredStore(config, runtime, metrics);
  const sessionTimeoutMs = config["journal.zookeeper.sessionTimeout"];
  const election = new ZooKeeperElection({
    connect: sessionFactory(config, runtime, logger, random),
    network,
    clock,
    logger,
    random,
    metrics,
    root: config["journal.zookeeper.root"],
    acl: aclOf(config),
    clusterId,
    software: version,
    candidate: () => ({ id, ...(addresses() ?? { rpc: "", http: "" }), featureLevel: featureLevelMax }),
    incarnation: await incarnationOf(disk, directory),
    newMark: () => randomUUID().replaceAll("-", ""),
    limits: {
      probe: {
        pingEveryMs: sessionTimeoutMs / pingsPerSession,
        silenceMs: sessionTimeoutMs * silenceShare,
      },
    },
  });
  const others = new MasterStatusClient(runtime);
  const journal = new SharedJournal<Result>({
    disk,
    clock,
    logger,
    metrics,
    directory,
    clusterId,
    id,
    machine,
    store,
    election,
    isCaughtUp,
    probeEveryMs: defaultProbeEveryMs,
    askMember: (rpc) => others.about(rpc),
    random,
    limits: { checkpointEveryBytes: config["journal.checkpointEvery"] },
    onFatal,
  });
  const release = async (): Promise<void> => {
    await others.close();
    await store.close();
  };
  return { journal, alarm: () => journal.diverged ?? election.view.problem, release };
}

/** Returns the ZooKeeper setup step of a migration to this journal. */
export function electionPreparation(
  config: Config,
  runtime: Pick<Runtime, "network" | "clock">,
  logger: Logger,
  clusterId: ClusterId,
): (signal: AbortSignal) => Promise<void> {
  const connect = sessionFactory(config, runtime, logger, new Random(randomBytes(4).readUInt32LE()));
  const root = config["journal.zookeeper.root"];
  const options = { connect, clock: runtime.clock, root, acl: aclOf(config), clusterId, timeoutMs: prepareTimeoutMs };
  return (signal) => prepareElection(options, signal);
}

function aclOf(config: Config): readonly Acl[] {
  return config["journal.zookeeper.auth"] === "none" ? openAcl : creatorAcl;
}

/** Returns a factory of ZooKeeper sessions. Throws `invalid` if the password cannot be read. */
export function sessionFactory(
  config: Config,
  { network, clock }: Pick<Runtime, "network" | "clock">,
  logger: Logger,
  random: Random,
): () => ZooKeeper {
  const servers = config["journal.zookeeper.servers"];
  const sessionTimeoutMs = config["journal.zookeeper.sessionTimeout"];
  const auth = config["journal.zookeeper.auth"];
  const user = config["journal.zookeeper.user"] ?? "";
  const password = readSetting(config, "journal.zookeeper.passwordFile")?.split("\n", 1)[0]?.trimEnd() ?? "";
  const common = { network: zookeeperNetwork(config, network), clock, logger, random, servers, sessionTimeoutMs };
  switch (auth) {
    case "none":
      return () => new ZooKeeper(common);
    case "digest":
      return () => new ZooKeeper({ ...common, auth: [{ scheme: "digest", auth: `${user}:${password}` }] });
    case "sasl": {
      const sasl = new DigestMd5({ user, password, nonce: randomUUID });
      return () => new ZooKeeper({ ...common, sasl });
    }
    default:
      return auth satisfies never;
  }
}

/** ZooKeeper is outside the cluster and has its own TLS settings. */
function zookeeperNetwork(config: Config, network: Network): Network {
  if (config["journal.zookeeper.tls"] === "off") return network.tls === undefined ? network : new TcpNetwork();
  return new TlsNetwork({
    ca: readSetting(config, "journal.zookeeper.tlsCa"),
    certificate: readSetting(config, "journal.zookeeper.tlsCertificate"),
    key: readSetting(config, "journal.zookeeper.tlsKey"),
    serverName: config["journal.zookeeper.tlsServerName"],
  });
}

type FileSetting = `journal.zookeeper.${"passwordFile" | "tlsCa" | "tlsCertificate" | "tlsKey"}`;

function readSetting(config: Config, key: FileSetting): string | undefined {
  const path = config[key];
  if (path === undefined) return undefined;
  try {
    return decodeTextFile(readFileSync(path), path);
  } catch (error) {
    throw new HeadpondError("invalid", `${key}: ${(error as Error).message}`, { cause: error });
  }
}

/** Returns a random id, created once per directory, that links this process to earlier ones on it. */
async function incarnationOf(disk: Disk, directory: string): Promise<string> {
  const value = await readCheckedJson(disk, `${directory}/${incarnationFile}`);
  if (typeof value?.["incarnation"] === "string") return value["incarnation"];
  const incarnation = randomUUID();
  await writeCheckedJson(disk, directory, incarnationFile, { incarnation });
  return incarnation;
}
