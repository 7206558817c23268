/** Package entry point: `connect`, which builds a client from its options, and every type in the client's API. */

// Declares `await using` support for programs that compile to an older ECMAScript target.
/// <reference lib="esnext.disposable" preserve="true" />

import { parseMasterAddresses } from "../base/address.ts";
import type { FeatureLevelChange, WorkerAddress } from "../base/cluster.ts";
import { defined } from "../base/defined.ts";
import { HeadpondError } from "../base/errors.ts";
import { parsePlace } from "../base/place.ts";
import type { Clock } from "../io/clock.ts";
import { tokenDigest } from "../io/hash/token-digest.ts";
import { HttpClient } from "../io/http/client.ts";
import { TunnelNetwork, type TunnelOptions } from "../io/http/tunnel.ts";
import { type Logger, silentLogger } from "../io/logger.ts";
import type { Network } from "../io/network.ts";
import { NodeClock } from "../io/node-clock.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { MutualTls } from "../io/tls/mutual-tls.ts";
import type { TlsOptions } from "../io/tls/options.ts";
import { ClusterClient } from "../rpc/cluster-client.ts";
import { masterService } from "../rpc/master-service.ts";
import type { ClientParts } from "./api/core.ts";
import { HeadpondClient } from "./client.ts";
import { describeRaise, withFeatureLevelRaising } from "./feature-level.ts";
import { HubTokenCalls } from "./hub-token.ts";
import { LocalDataPort, type LocalReader, type LocalWriter } from "./local-data-port.ts";
import { type MasterCalls, withCheckedPaths, withStoreTimeout } from "./master-calls.ts";
import type { OutageMode } from "./outage-cache.ts";
import { UploadThreads } from "./upload-threads.ts";
import { WorkerDataPort } from "./worker-data-port.ts";

export type { Caller, Credential, Grant, Identification, Limit, Right } from "../base/auth/access.ts";
export type { QuotaStatus } from "../base/auth/quotas.ts";
export type {
  ClusterStatus,
  DrainStatus,
  FeatureLevelChange,
  MasterStatus,
  WorkerAddress,
  WorkerState,
  WorkerStatus,
} from "../base/cluster.ts";
export { type ContentMetadata, entityTagOf, metadataOf } from "../base/content-metadata.ts";
export type { ErrorDetails } from "../base/error-details.ts";
export type { ErrorCode, ErrorDocument, HeadpondErrorOptions, Outcome } from "../base/errors.ts";
export { HeadpondError, isHeadpondError } from "../base/errors.ts";
export type {
  Attributes,
  ContentDigest,
  FileDescriptor,
  FileKind,
  FileStatus,
  MountInfo,
  TtlAction,
} from "../base/file.ts";
export type { ClusterId, FileVersionId, InodeId, JobId, MasterId, MountId, WorkerId } from "../base/ids.ts";
export type { JobFailure, JobState, JobStatus, JobWorkerProgress, LoadPlan } from "../base/jobs.ts";
export type { ReadFrom } from "../base/masters.ts";
export type { Alias, AliasSwitch, ModelVersion } from "../base/models/aliases.ts";
export type { LoadEstimate, WorkerEstimate } from "../base/models/estimate.ts";
export type { FreedBytes } from "../base/models/freed.ts";
export type { HubSettings } from "../base/models/hub-settings.ts";
export type { LeaseKind, LeaseStatus } from "../base/models/leases.ts";
export type { ModelStatus, ReadyState, Revision, SelectionStatus } from "../base/models/model-status.ts";
export type {
  PlannedStep,
  Policy,
  PolicyPlan,
  PolicyStatus,
  StoredPolicy,
  VersionState,
  VersionStatus,
} from "../base/models/policies.ts";
export type { OldVersion } from "../base/models/pruning.ts";
export type { OutdatedUse, Rejection, RolloutRow, RolloutStatus, Wave } from "../base/models/rollouts.ts";
export type { FileSelection } from "../base/models/selection-schema.ts";
export type { Path } from "../base/path.ts";
export type { Place } from "../base/place.ts";
export type { ArchiveStatus } from "../base/status/archives.ts";
export type { HomeStatus, SiteMembership, SiteStatus } from "../base/status/site-membership.ts";
export type { Wait, WaitCause } from "../base/status/waits.ts";
export type { WorkerList } from "../base/worker-messages.ts";
export type { Clock, Timer } from "../io/clock.ts";
export type { LogFields, Logger } from "../io/logger.ts";
export type { Connection, Listener, Network } from "../io/network.ts";
export type { TlsMode, TlsOptions } from "../io/tls/options.ts";
export type { AccessChange, AccessState, CredentialInfo, NewCredential } from "../rpc/access-schemas.ts";
export type { Revocations, RevocationTarget } from "../rpc/certificate-schemas.ts";
export type { HookStatus, HookTest, NewHook } from "../rpc/hook-schemas.ts";
export type { BackupItem, JournalMove, JournalStatus, MoveReport } from "../rpc/journal-schemas.ts";
export type {
  BackupRequest,
  CheckpointResult,
  JournalVerification,
  MemberList,
  ServerInfo,
} from "../rpc/master/administration.ts";
export type { Consistency, ReadInfo } from "../rpc/master/fields.ts";
export type { FileLocation } from "../rpc/master/locations.ts";
export type { CreatedFile, InodeRef } from "../rpc/master/namespace-changes.ts";
export type { ChangeEvent, SyncProgress } from "../rpc/master/namespace-reads.ts";
export type { SiteInvitation } from "../rpc/master/sites.ts";
export type { PriceChange, PriceState } from "../rpc/price-schemas.ts";
export type { Aliases, SetAliasOptions } from "./aliases.ts";
export type { LoadOptions, ModelsOptions, ModelsPage } from "./api/models.ts";
export type {
  AttributeChanges,
  CreateOptions,
  ListOptions,
  MakeDirectoryOptions,
  MountOptions,
  RemoveOptions,
} from "./api/namespace.ts";
export type { ChangeOptions } from "./api/request-fields.ts";
export { HeadpondClient } from "./client.ts";
export type { ByteSink, FileRange } from "./data-port.ts";
export type { Egress, EgressQuestion } from "./egress.ts";
export type { HeadpondFile, ReadRequest, StreamRequest } from "./file.ts";
export type { Hooks } from "./hooks.ts";
export type { LoadJob } from "./job.ts";
export type { AcquireLeaseOptions, Lease, LeaseKey, Leases } from "./leases.ts";
export type { LocalReader } from "./local-data-port.ts";
export type { CallOptions } from "./master-calls.ts";
export type { Membership } from "./membership.ts";
export type { AcquiredModel, AcquireModelOptions } from "./models/acquire.ts";
export type { ModelDirectory } from "./models/directory.ts";
export type { ManifestOptions, SkippedFile } from "./models/local-version.ts";
export type { PublishedModel, PublishOptions, PublishPlan } from "./models/publish.ts";
export type { ResolvedModel, ResolveModelOptions } from "./models/resolve-name.ts";
export type { PublishProgress, UploadOptions } from "./models/version-upload.ts";
export type { Permissions } from "./permissions.ts";
export type { PersistOptions } from "./persist.ts";
export type { Policies, VersionsOptions } from "./policies.ts";
export type { PriceList } from "./prices.ts";
export type { Quotas } from "./quotas.ts";
export type { ReadOptions } from "./read-options.ts";
export type { RolloutGuard, Rollouts } from "./rollouts.ts";
export type { InviteSiteOptions, Sites } from "./sites.ts";
export type { WatchOptions } from "./watch.ts";
export type { WriteBody, WriteOptions, WrittenFile } from "./write-request.ts";

/** Options of `connect`. Only `masters` is required. */
export type ConnectOptions = {
  /** RPC addresses of the masters (`host:port`) in any order, as an array or a comma-separated string. */
  readonly masters: readonly string[] | string;
  /**
   * Credential for a cluster with access control: an `hp_…` token, or a JWT that the cluster trusts. Without TLS it is
   * sent in plain text. Pass a function for rotating tokens, such as those of Kubernetes: it is called before each
   * connection, and again when the token is rejected.
   */
  readonly token?: string | (() => string | Promise<string>);
  /** A Hugging Face token for gated and private repositories. It is sent only when the masters refuse one without it. */
  readonly hubToken?: string | undefined;
  /** For a cluster with TLS: `{ ca: "ca.pem" }`, which verifies its servers. Authenticate with `token`. */
  readonly tls?: TlsOptions;
  /**
   * Reach all masters and workers through this HTTP port of a master, e.g. `http://localhost:7071` with `kubectl
   * port-forward`. Give its `host:port` as `masters` too. The client learns the cluster's CA there. An `https://` URL must
   * have a certificate of a public CA, or of `tls.ca`.
   */
  readonly via?: string;
  /** This program's location, `cloud/region/zone/host`. Reads prefer a worker on the same host, then nearby ones. */
  readonly place?: string;
  /** Set to false to use only the first master and follow no redirects. Default true. */
  readonly follow?: boolean;
  /**
   * While no master is reachable, repeat earlier results that cannot change: the files of a commit. Other reads fail
   * with `unavailable`. Default false.
   */
  readonly immutableOnUnavailable?: boolean;
  /** While no master is reachable, repeat any earlier result, although it may be stale. Default false. */
  readonly staleOnUnavailable?: boolean;
  /**
   * Cache the results of `open` under read leases. Needs a worker's permissions.
   * @internal
   */
  readonly readLeases?: boolean;
  /** The worker to try first. A gateway passes its own worker. */
  readonly preferredWorker?: WorkerAddress;
  /** Default timeout of a call in milliseconds, including retries. Default 30,000. */
  readonly timeoutMs?: number;
  /** Reads from `preferredWorker` without a socket, when that worker runs in this process. */
  readonly localReader?: LocalReader;
  /**
   * Likewise for writes. Requires `localReader`.
   * @internal
   */
  readonly localWriter?: LocalWriter;
  /**
   * How long listings wait for a silent under store. Default: as long as the masters retry.
   * @internal
   */
  readonly storeTimeoutMs?: number;
  /** This client's name in the masters' logs. Default `headpond-sdk`. */
  readonly clientName?: string;
  /**
   * Called repeatedly while a call waits for the masters, with the reason and the milliseconds left until it times out.
   * Useful for interactive programs.
   */
  readonly onWait?: (reason: HeadpondError, remainingMs: number) => void;
  /**
   * Called when one of `masters` belongs to another cluster than before, as after a restore. A client never changes
   * its cluster, so a long-running program should close it and connect again.
   */
  readonly onClusterReplaced?: (error: HeadpondError) => void;
  /**
   * Whether a call that turns on a feature, such as `mount` or `policies.set`, may raise the cluster's feature level if
   * the feature needs it. If false, the call fails with `unsupported`. Default true.
   */
  readonly raiseFeatureLevel?: boolean;
  /** Called when a call has raised the feature level. Default: emit a process warning. */
  readonly onFeatureLevelRaised?: (change: FeatureLevelChange) => void;
  /** Receives the client's logs. Default: no logging. */
  readonly logger?: Logger;
  /** Replaces the clock, for tests. */
  readonly clock?: Clock;
  /** Replaces the network, for tests. */
  readonly network?: Network;
};

/**
 * Creates a client. Returns immediately: the first call opens the connections. Throws a `HeadpondError` with code
 * `invalid` or `unsupported` for unusable options.
 *
 * @example
 * const client = connect({ masters: ["m1:7070", "m2:7070"] });
 * const file = await client.open("/models/acme/tiny/config.json");
 * const bytes = await file.read({ position: 0, length: file.sizeBytes });
 * await client.close();
 */
export function connect(options: ConnectOptions): HeadpondClient {
  return new HeadpondClient(connectParts(options));
}

/**
 * Like `connect`, for a program that runs beside a master's handlers and calls them itself.
 * @internal
 */
export function connectThrough(masters: MasterCalls, options: Omit<ConnectOptions, "masters">): HeadpondClient {
  return new HeadpondClient(clientParts(options, () => masters));
}

/** A port-forward adds round trips to each connection, often over a long distance. */
const tunnelLimits = { connectTimeoutMs: 10_000, busyPingIntervalMs: 1000, quietMs: 3000 };

function connectParts(options: ConnectOptions): ClientParts {
  const { masters } = options;
  const token = typeof options.token === "string" ? checkedToken(options.token) : undefined;
  const changing = typeof options.token === "function" ? options.token : undefined;
  const hubTokenDigest = options.hubToken === undefined ? undefined : tokenDigest(options.hubToken);
  const addresses = parseMasterAddresses(typeof masters === "string" ? masters : masters.join(","));
  if (addresses.length === 0) throw new HeadpondError("invalid", "masters is empty: name at least one host:port");
  return clientParts(
    options,
    ({ network, clock, logger, clientName }) =>
      new ClusterClient({
        network,
        addresses,
        follow: options.follow ?? true,
        onClusterReplaced: options.onClusterReplaced,
        onWait: options.onWait,
        limits: {
          ...(options.via === undefined ? {} : tunnelLimits),
          ...defined({ timeoutMs: options.timeoutMs }),
        },
        service: masterService,
        mastersMethod: masterService.methods.masters,
        self: { software: "headpond", role: "client", name: clientName, ...defined({ token, hubTokenDigest }) },
        // Token files usually end with a newline.
        token: changing && (async () => checkedToken((await changing()).trim())),
        clock,
        logger,
      }),
  );
}

type ClientEnvironment = {
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly clientName: string;
};

function clientParts(
  options: Omit<ConnectOptions, "masters">,
  mastersIn: (context: ClientEnvironment) => MasterCalls,
): ClientParts {
  const clock = options.clock ?? new NodeClock();
  const logger = options.logger ?? silentLogger;
  const tls = options.tls === undefined ? undefined : new MutualTls({ ...options.tls, clock, logger });
  const tunnel = tunnelOf(options, { clock, logger, tls });
  const network: Network = options.network ?? tunnel ?? new TcpNetwork({ tls });
  const { localReader, preferredWorker } = options;
  if (localReader !== undefined && preferredWorker === undefined) {
    throw new HeadpondError("invalid", "localReader requires preferredWorker, the worker that it reads from");
  }
  // `guard` is not in `Network`, because that type is public.
  const guard = network instanceof TcpNetwork ? network.guard : undefined;
  const clientName = options.clientName ?? "headpond-sdk";
  const masters = mastersIn({ network, clock, logger, clientName });
  const others = new WorkerDataPort({
    clusterId: () => masters.clusterId,
    http: new HttpClient({ clock, clusterTls: network.tls, guard, dial: tunnel?.open.bind(tunnel) }),
    uploadThreads: tunnel === undefined ? new UploadThreads() : undefined,
    network,
    clock,
    logger,
  });
  const dataPort =
    localReader === undefined || preferredWorker === undefined
      ? others
      : new LocalDataPort({ address: preferredWorker.data, reader: localReader, writer: options.localWriter, others });
  const presenting = new HubTokenCalls(masters, options.hubToken);
  const calls = withCheckedPaths(withStoreTimeout(presenting, options.storeTimeoutMs));
  const { raiseFeatureLevel = true, onFeatureLevelRaised = warnOfRaise } = options;
  return {
    masters: raiseFeatureLevel ? withFeatureLevelRaising(calls, onFeatureLevelRaised) : calls,
    useHubToken: (token) => presenting.remember(token),
    dataPort,
    clock,
    logger,
    clientName,
    place: options.place === undefined ? undefined : parsePlace(options.place),
    preferredWorker,
    outageMode: outageModeOf(options),
    readLeases: options.readLeases,
  };
}

function tunnelOf(
  { via: url, token }: Pick<ConnectOptions, "via" | "token">,
  surroundings: Pick<TunnelOptions, "clock" | "logger" | "tls">,
): TunnelNetwork | undefined {
  const current = async () => (typeof token === "function" ? checkedToken((await token()).trim()) : token);
  return url === undefined ? undefined : new TunnelNetwork({ url, token: current, ...surroundings });
}

function warnOfRaise(change: FeatureLevelChange): void {
  process.emitWarning(`headpond ${describeRaise(change)}`, { code: "HEADPOND_FEATURE_LEVEL" });
}

function checkedToken(token: string): string {
  if (/^[!-~]+$/.test(token)) return token;
  throw new HeadpondError("invalid", "invalid token: it must be printable ASCII without spaces or line breaks");
}

function outageModeOf({
  staleOnUnavailable,
  immutableOnUnavailable,
}: Omit<ConnectOptions, "masters">): OutageMode | undefined {
  if (staleOnUnavailable === true) return "stale";
  return immutableOnUnavailable === true ? "immutable" : undefined;
}
