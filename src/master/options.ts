/** Options of a master, and the context from which its folders build their components. */

import { type Address } from "../base/address.ts";
import { type CallerRates } from "../base/auth/caller-rates.ts";
import { type ClusterId, type MasterId } from "../base/ids.ts";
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
import { type Journal } from "../journal/journal.ts";
import { type CommandResult } from "../namespace/command.ts";
import { type Namespace } from "../namespace/namespace.ts";
import { type RecoveryToken } from "./auth/access.ts";
import { type Outside } from "./hooks/outbound-client.ts";
import { type LoadRates } from "./jobs/load-planner.ts";
import { type MasterLimits } from "./limits.ts";
import { type StoreNames } from "./services/mounts.ts";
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
  readonly rpcAddress: Address;
  readonly httpAddress: Address;
  /** In place of the HTTP server: simulations have none. */
  readonly http?: Pick<HttpServer, "listen" | "close">;
  /** By which others reach this machine; the host that is listened on, if absent. */
  readonly advertisedHost?: string;
  /** Not started yet, over `namespace`. Whoever made them closes both, after the master. */
  readonly journal: Journal<CommandResult>;
  readonly namespace: Namespace;
  readonly verifyJournal: VerifyJournal;
  /** Why the journal or the state must not be relied on, e.g. because it differs from the other masters'; undefined: it can. */
  readonly alarm?: () => string | undefined;
  /** Who shows it is a part of this cluster: those who know it are in the same process. */
  readonly partToken?: string | undefined;
  /** Of who has lost every other way in, and can write into the master's directory. */
  readonly recovery?: (() => RecoveryToken | undefined) | undefined;
  /** Of tokens that others have made. Whoever made it closes its client. */
  readonly issuers?: Pick<TokenIssuers, "known" | "check"> | undefined;
  readonly openUnderStore: OpenUnderStore;
  /** How webhooks reach others; absent: they reach nobody. */
  readonly outside?: Outside;
  /** The keys of the cluster's secrets, the same on all masters; absent: none, as with an empty one. */
  readonly secrets?: SecretKeys;
  readonly audit?: AuditLog;
  /** How often each caller may ask; absent: as often as he likes. */
  readonly callerRates?: CallerRates;
  /** How URIs are written and which options are secret; that of `under-store/open.ts` if absent. */
  readonly storeNames?: StoreNames;
  /** A worker whose stream has broken is lost after this. */
  readonly workerTimeoutMs?: number;
  readonly rates?: LoadRates;
  /** Where the repositories of the Hub are; the usual place, if absent. */
  readonly hubRoot?: Path;
  readonly limits?: Partial<MasterLimits>;
};

/** What parts ask about the life of the master that they belong to. */
export type MasterLife = {
  /** It leads, and has caught up with what was acknowledged before. */
  readonly isLeading: () => boolean;
  /** Why it cannot serve; undefined: it can. */
  readonly notReady: () => string | undefined;
  /** The same, but for what passes or concerns the whole cluster: a start, an election. */
  readonly trouble: () => string | undefined;
  /** `host:port` of both ports, as others should use them; known once it listens. */
  readonly addresses: () => { readonly rpc: string; readonly http: string };
  /** Fires when it closes. */
  readonly closing: AbortSignal;
};

export type MasterContext = MasterOptions & { readonly limits: MasterLimits; readonly life: MasterLife };
