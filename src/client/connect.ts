/**
 * The package's entry: `connect`, and by name every type that a client takes or gives. The real world is chosen here, too:
 * from the options to the parts of a client.
 */

// `await using` of a client or a file, for programs that are compiled for an older language.
/// <reference lib="esnext.disposable" preserve="true" />

import { parseMasterAddresses } from "../base/address.ts";
import type { WorkerAddress } from "../base/cluster.ts";
import { HeadpondError } from "../base/errors.ts";
import { parsePlace } from "../base/place.ts";
import type { Clock } from "../io/clock.ts";
import { HttpClient } from "../io/http/client.ts";
import { type Logger, silentLogger } from "../io/logger.ts";
import type { Network } from "../io/network.ts";
import { NodeClock } from "../io/node-clock.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { MutualTls } from "../io/tls/mutual-tls.ts";
import type { TlsOptions } from "../io/tls/options.ts";
import { ClusterClient } from "../rpc/cluster-client.ts";
import { masterService } from "../rpc/master-service.ts";
import { type ClientParts, HeadpondClient } from "./client.ts";
import { LocalDataPort, type LocalReader } from "./local-data-port.ts";
import { withCheckedPaths } from "./master-calls.ts";
import { WorkerDataPort } from "./worker-data-port.ts";

export type { Caller, Credential, Grant, Identification, Limit, Right } from "../base/auth/access.ts";
export type {
  ClusterStatus,
  DrainStatus,
  JobFailure,
  JobState,
  JobStatus,
  JobWorkerProgress,
  LoadPlan,
  MasterStatus,
  ModelStatus,
  ReadyState,
  Revision,
  WorkerAddress,
  WorkerList,
  WorkerState,
  WorkerStatus,
} from "../base/cluster.ts";
export type { ErrorCode, ErrorDetails, ErrorDocument, HeadpondErrorOptions, Outcome } from "../base/errors.ts";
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
export type { ReadFrom } from "../base/masters.ts";
export type { Alias, AliasSwitch, ModelVersion } from "../base/models/aliases.ts";
export type {
  PlannedStep,
  Policy,
  PolicyPlan,
  PolicyStatus,
  StoredPolicy,
  VersionState,
  VersionStatus,
} from "../base/models/policies.ts";
export type { Path } from "../base/path.ts";
export type { Place } from "../base/place.ts";
export type { Clock, Timer } from "../io/clock.ts";
export type { LogFields, Logger } from "../io/logger.ts";
export type { Connection, Listener, Network } from "../io/network.ts";
export type { TlsMode, TlsOptions } from "../io/tls/options.ts";
export type { AccessChange, AccessState, CredentialInfo, NewCredential } from "../rpc/access-schemas.ts";
export type { HookStatus, HookTest, NewHook } from "../rpc/hook-schemas.ts";
export type { BackupItem, JournalMove, JournalStatus, MoveReport } from "../rpc/journal-schemas.ts";
export type {
  BackupRequest,
  ChangeEvent,
  CheckpointResult,
  Consistency,
  CreatedFile,
  FileLocation,
  FreedBytes,
  InodeRef,
  JournalVerification,
  MemberList,
  ReadInfo,
  ServerInfo,
  SyncProgress,
} from "../rpc/master-service.ts";
export type { PriceChange, PriceState } from "../rpc/price-schemas.ts";
export type { Aliases, SetAliasOptions } from "./aliases.ts";
export type {
  AttributeChanges,
  ChangeOptions,
  CreateOptions,
  HeadpondClient,
  ListOptions,
  LoadOptions,
  MakeDirectoryOptions,
  MountOptions,
  RemoveOptions,
  WriteOptions,
} from "./client.ts";
export type { ByteSink, FileRange } from "./data-port.ts";
export type { Egress, EgressQuestion } from "./egress.ts";
export type { HeadpondFile, ReadRequest, StreamRequest } from "./file.ts";
export type { Hooks } from "./hooks.ts";
export type { LoadJob } from "./job.ts";
export type { LocalReader } from "./local-data-port.ts";
export type { CallOptions } from "./master-calls.ts";
export type { Membership } from "./membership.ts";
export type { Permissions } from "./permissions.ts";
export type { Policies } from "./policies.ts";
export type { PriceList } from "./prices.ts";
export type { ReadOptions } from "./read-options.ts";
export type { WatchOptions } from "./watch.ts";
export type { WriteBody, WrittenFile } from "./writer.ts";

/** Only `masters` is needed. */
export type ConnectOptions = {
  /** `host:port` of the masters' RPC, in any order; or all of them in one text, separated by commas. */
  readonly masters: readonly string[] | string;
  /**
   * Who this program is, where access is on: `hp_…`, or a JWT that the cluster trusts. Without TLS whoever listens on the network learns it. A function is asked
   * for it before each connection, and again when it is refused: for tokens that change, as those of Kubernetes do each hour.
   */
  readonly token?: string | (() => string | Promise<string>);
  /** For a cluster that speaks TLS: a certificate of its authority, to show and to check the others' by. */
  readonly tls?: TlsOptions;
  /** Where this program runs, `cloud/region/zone/host`: its own host's worker is asked first, then near ones. */
  readonly place?: string;
  /** False: talk to the first master only and follow no redirect (tools, tests). */
  readonly follow?: boolean;
  /** When no master can be reached, answer reads from the last known answers instead of failing. Off by default. */
  readonly staleOnUnavailable?: boolean;
  /** This worker before all others: a gateway's own. */
  readonly preferredWorker?: WorkerAddress;
  /** How long a call may take, all attempts included, unless it says otherwise. Default 30 s. */
  readonly timeoutMs?: number;
  /** Bytes of `preferredWorker` without a socket in between: the worker of the same process. */
  readonly localReader?: LocalReader;
  /** What the masters call this client in their logs. */
  readonly clientName?: string;
  /**
   * Called while a call waits for the masters, again and again: why (`HeadpondError`), and for how long it is still tried (ms). For
   * programs with a person in front of them.
   */
  readonly onWait?: (reason: HeadpondError, remainingMs: number) => void;
  /** Where the client logs. Default: nowhere. */
  readonly logger?: Logger;
  /** For tests: another time. */
  readonly clock?: Clock;
  /** For tests: another network. */
  readonly network?: Network;
};

/**
 * A client of the cluster. It returns at once and sends nothing: the first call opens connections. Throws `invalid` or
 * `unsupported` (`HeadpondError`) when the options cannot be followed.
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

function connectParts(options: ConnectOptions): ClientParts {
  const { masters } = options;
  const token = typeof options.token === "string" ? checkedToken(options.token) : undefined;
  const changing = typeof options.token === "function" ? options.token : undefined;
  const addresses = parseMasterAddresses(typeof masters === "string" ? masters : masters.join(","));
  if (addresses.length === 0) throw new HeadpondError("invalid", "masters is empty: name at least one host:port");
  const clock = options.clock ?? new NodeClock();
  const logger = options.logger ?? silentLogger;
  const tls = options.tls === undefined ? undefined : new MutualTls({ ...options.tls, clock, logger });
  const network = options.network ?? new TcpNetwork({ tls });
  const { localReader, preferredWorker } = options;
  if (localReader !== undefined && preferredWorker === undefined) {
    throw new HeadpondError("invalid", "localReader needs preferredWorker: whose bytes it reads");
  }
  // Not a part of `Network`, whose types programs see.
  const guard = network instanceof TcpNetwork ? network.guard : undefined;
  const others = new WorkerDataPort({
    http: new HttpClient({ clock, parts: network.tls, guard }),
    network,
    clock,
    logger,
  });
  const dataPort =
    localReader === undefined || preferredWorker === undefined
      ? others
      : new LocalDataPort({ address: preferredWorker.data, reader: localReader, others });
  const clientName = options.clientName ?? "headpond-sdk";
  return {
    masters: withCheckedPaths(
      new ClusterClient({
        network,
        addresses,
        follow: options.follow ?? true,
        ...(options.onWait === undefined ? {} : { onWait: options.onWait }),
        ...(options.timeoutMs === undefined ? {} : { limits: { timeoutMs: options.timeoutMs } }),
        service: masterService,
        mastersMethod: masterService.methods.masters,
        self: { software: "headpond", role: "client", name: clientName, ...(token === undefined ? {} : { token }) },
        // Files that hold a token end with a line end.
        token: changing && (async () => checkedToken((await changing()).trim())),
        clock,
        logger,
      }),
    ),
    dataPort,
    clock,
    logger,
    clientName,
    place: options.place === undefined ? undefined : parsePlace(options.place),
    preferredWorker,
    staleOnUnavailable: options.staleOnUnavailable,
  };
}

function checkedToken(token: string): string {
  if (/^[!-~]+$/.test(token)) return token;
  throw new HeadpondError("invalid", "token is no token: it has spaces, line ends or other characters that none has");
}
