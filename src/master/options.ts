/** Options of a master, and the context from which its folders build their components. */

import { type Address } from "../base/address.ts";
import { type CallerRates } from "../base/auth/caller-rates.ts";
import type { DeclaredSource } from "../base/declared-state.ts";
import { type ClusterId, type MasterId } from "../base/ids.ts";
import type { HubSettings } from "../base/models/hub-settings.ts";
import { type Path } from "../base/path.ts";
import { type AuditLog } from "../io/audit-log.ts";
import { type Clock } from "../io/clock.ts";
import { SecretKeys } from "../io/crypto/seal.ts";
import { type Disk } from "../io/disk/disk.ts";
import { HttpServer } from "../io/http/server.ts";
import { type TokenIssuers } from "../io/http/token-issuers.ts";
import { type Logger } from "../io/logger.ts";
import { type Metrics } from "../io/metrics.ts";
import { type Network } from "../io/network.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import { type Journal } from "../journal/journal.ts";
import { type CommandResult } from "../namespace/command.ts";
import { type Namespace } from "../namespace/namespace.ts";
import type { Diagnostics } from "../rpc/diagnostics-schemas.ts";
import { type RecoveryToken } from "./auth/access.ts";
import type { ConfiguredAccess } from "./auth/configured-access.ts";
import type { AccessMemory } from "./auth/enforced-policy.ts";
import type { SiteLinks } from "./follow/make-follow.ts";
import { type Outside } from "./hooks/outbound-client.ts";
import type { OpenModelLayer } from "./http/model-layer.ts";
import { type LoadRates } from "./jobs/load-planner.ts";
import { type MasterLimits } from "./limits.ts";
import { type StoreNames } from "./services/mounts.ts";
import type { SiteSettings } from "./sites/make-sites.ts";
import { type OpenUnderStore } from "./state/under-stores.ts";

/** Reads the whole log and reports any damage. */
export type VerifyJournal = () => Promise<{
  readonly ok: boolean;
  readonly entries: number;
  readonly bytes: number;
  readonly findings: readonly string[];
}>;

export type MasterOptions = {
  readonly id: MasterId;
  readonly clusterId: ClusterId;
  readonly clusterName: string;
  readonly version: string;
  readonly nodeVersion: string;
  readonly directory: string;
  readonly disk: Disk;
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** Absent: requests and loads have no spans. */
  readonly tracer?: Tracer;
  readonly rpcAddress: Address;
  readonly httpAddress: Address;
  /** Replaces the HTTP server, for simulations. */
  readonly http?: Pick<HttpServer, "listen" | "close">;
  /** The host by which other nodes reach this machine. Default: the listen host. */
  readonly advertisedHost?: string;
  /** Applies to `namespace` and is not started yet. The caller closes both after the master. */
  readonly journal: Journal<CommandResult>;
  readonly namespace: Namespace;
  readonly verifyJournal: VerifyJournal;
  /** The reason, if any, why the journal or state cannot be trusted, e.g. divergence from the other masters. */
  readonly alarm?: () => string | undefined;
  /** Token that authenticates nodes running in the same process. */
  readonly nodeToken?: string | undefined;
  /** `cluster.open`. */
  readonly isOpen?: boolean | undefined;
  /** While true, RPC clients without `nodeToken` have to wait. */
  readonly isStarting?: (() => boolean) | undefined;
  /** Recovery token of a locked-out operator who can write to the master's directory. */
  readonly recovery?: (() => RecoveryToken | undefined) | undefined;
  /** The access setting on this master's disk. Absent: the state is trusted from the start. */
  readonly accessMemory?: AccessMemory;
  /** Access control that the settings declare. */
  readonly configuredAccess?: ConfiguredAccess;
  /** The quotas that the settings declare, by team. */
  readonly quotas?: Readonly<Record<string, string>> | undefined;
  /** The content of `declared.file`, which adds to the grants and quotas above. */
  readonly declared?: DeclaredSource | undefined;
  /** External token issuers. The caller closes their client. */
  readonly issuers?: Pick<TokenIssuers, "known" | "check"> | undefined;
  /** Renews a node's certificate (DER in base64), and returns PEM. Absent without TLS. */
  readonly signCertificate?: ((presented: string) => Promise<string>) | undefined;
  /** This master's `hub.*` settings. They also limit the Hub mount that a worker certificate may create. */
  readonly hub?: HubSettings | undefined;
  readonly openUnderStore: OpenUnderStore;
  /** Resolves model names for the JSON API. Without it, that API takes only paths. */
  readonly openModelLayer?: OpenModelLayer;
  /** HTTP client for outgoing webhooks. Without it none are delivered. */
  readonly outside?: Outside;
  /** The keys that encrypt secrets, identical on all masters. Default: no keys. */
  readonly secrets?: SecretKeys;
  readonly audit?: AuditLog;
  /** Answers `headpond logs level` and `headpond report`. Absent: they are unsupported. */
  readonly diagnostics?: Diagnostics;
  /** Request rate limits per caller. Default: unlimited. */
  readonly callerRates?: CallerRates;
  /** Default: the functions of `under-store/open.ts`. */
  readonly storeNames?: StoreNames;
  /** A worker counts as lost this long after its stream breaks. */
  readonly workerTimeoutMs?: number;
  /** The `site.*` and `sites.*` settings. */
  readonly sites?: SiteSettings | undefined;
  /** Replaces the registry of sites and the connection to home, for tests. */
  readonly siteLinks?: SiteLinks | undefined;
  readonly rates?: LoadRates;
  /** Namespace path of the Hub's repositories. Default: `hubRootDefault`. */
  readonly hubRoot?: Path;
  readonly limits?: Partial<MasterLimits>;
};

/** The master's lifecycle state, for its components. */
export type MasterLifecycle = {
  /** True while it leads and has caught up with all acknowledged changes. */
  readonly isLeading: () => boolean;
  /** The reason why it cannot serve, if any. */
  readonly notReady: () => string | undefined;
  /** Like `notReady`, without transient or cluster-wide reasons such as startup or an election. */
  readonly trouble: () => string | undefined;
  /** The advertised `host:port` of both ports, known once it listens. */
  readonly addresses: () => { readonly rpc: string; readonly http: string };
  readonly closing: AbortSignal;
};

export type MasterContext = MasterOptions & { readonly limits: MasterLimits; readonly lifecycle: MasterLifecycle };
