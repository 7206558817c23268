/** Options of a worker, and the context from which its folders build their components. */

import type { Address } from "../base/address.ts";
import type { WorkerAddress } from "../base/cluster.ts";
import type { HeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import type { Labels } from "../base/labels.ts";
import type { Path } from "../base/path.ts";
import type { Place } from "../base/place.ts";
import type { Random } from "../base/random.ts";
import type { Clock } from "../io/clock.ts";
import type { Disk } from "../io/disk/disk.ts";
import type { Links } from "../io/disk/links.ts";
import type { IoThreads } from "../io/io-threads.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import type { FileSender } from "../io/sendfile/file-sender.ts";
import type { Boot } from "../io/system/boot.ts";
import type { MachineLoad } from "../io/system/machine-load.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import type { Diagnostics } from "../rpc/diagnostics-schemas.ts";
import type { WorkerAdminOptions } from "./admin.ts";
import type { BlockCache } from "./cache/block-cache.ts";
import type { CacheDirectoryOptions } from "./cache/cache-directory.ts";
import type { DamageRecords } from "./cache/damage-records.ts";
import type { SharedSpace } from "./cache/shared-space.ts";
import type { KnownPrices } from "./egress/known-prices.ts";
import type { EgressStore } from "./egress/store.ts";
import type { ModelFiles } from "./files/model-files.ts";
import type { WorkerHistory } from "./history.ts";
import type { WorkerLimits } from "./limits.ts";
import type { Descriptors } from "./masters/descriptors.ts";
import type { MasterConnection } from "./masters/master-link.ts";
import type { MasterLinks } from "./masters/master-links.ts";
import type { WorkerMetrics } from "./metrics.ts";
import type { OpenUnderStore } from "./origin/under-stores.ts";
import type { AccessState } from "./serve/access-state.ts";
import type { Admission } from "./serve/admission.ts";
import type { RelayTarget } from "./serve/master-relay.ts";

export type WorkerOptions = {
  /** Absent: the id stored in the cache directories, else `newId`, else one derived from the incarnation. */
  readonly id?: WorkerId;
  readonly newId?: string;
  /** Drawn at random at each start, at least 8 characters. */
  readonly incarnation: string;
  readonly place: Place;
  readonly directories: readonly CacheDirectoryOptions[];
  /** Shared by all caches in this process; absent if this is the only one. */
  readonly sharedSpace?: SharedSpace;
  /** Link operations, if `disk` is a real file system. */
  readonly links?: Links;
  /** Whether READY models are exported as ordinary files; needs `links`. */
  readonly showsModels?: boolean;
  /** Mount path of the Hub repositories, if not the default. */
  readonly hubRoot?: Path;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** Absent: reads and loads have no spans. */
  readonly tracer?: Tracer;
  /** One for each master that is known (`RpcMaster`), named by its address. The worker closes them. */
  readonly masters: readonly MasterConnection[];
  /** Connects to a further master that those announce; absent if they are all. */
  readonly connectMaster?: (address: string) => MasterConnection;
  /** Where the data port relays other clusters' calls to. Absent: it relays nothing. */
  readonly relayTo?: RelayTarget;
  readonly openUnderStore: OpenUnderStore;
  /** Where the data port listens. Port 0: any. */
  readonly data: Address;
  /** Where health, metrics and status listen. */
  readonly http: Address;
  /** The host that others reach this worker by. Absent: that of the data port. */
  readonly advertisedHost?: string;
  /** Hosts of additional network interfaces on which peers may fetch blocks. */
  readonly interfaceHosts?: readonly string[];
  /** `host:port` of the gateways that run beside this worker. */
  readonly gateways?: () => Readonly<Record<string, string>>;
  /** Authenticates a request for the status or the metrics. */
  readonly callerOf?: WorkerAdminOptions["callerOf"];
  /** The configuration is one for access control, so the worker enforces it until a master says otherwise. */
  readonly expectsAccess?: boolean;
  /** The caller closes them. `sender` is absent where the system does not support it. */
  readonly threads: IoThreads;
  readonly sender?: FileSender | undefined;
  /** Bytes per second of block traffic to peers, and from peers. Absent: unlimited. */
  readonly peerRate?: number | undefined;
  /** With `off`, the worker neither requests nor sends encoded blocks. Default: `auto`. */
  readonly encoding?: "auto" | "off";
  /** Machine utilization; without it no bottleneck is reported. */
  readonly machine?: { read(): MachineLoad };
  /** With `local`, the worker computes every file digest itself instead of relying on a peer. Default: `shared`. */
  readonly digests?: "shared" | "local";
  /** With `always`, every block that is read from the disk is verified. Default: `recent`. */
  readonly verifyReads?: "recent" | "always";
  /** Memory that loaded files may be read ahead into. Absent: they are not read ahead. */
  readonly spareMemoryBytes?: (() => number) | undefined;
  /** Whether blocks may be written through the page cache. That also needs spare memory and `boot`. */
  readonly buffersWrites?: boolean;
  readonly boot?: Boot | undefined;
  /** Mutual TLS between masters and workers, if enabled. */
  readonly tls?: MutualTls | undefined;
  /** With `tls`: exchange blocks in plain text with workers of the same zone that allow it too. */
  readonly hasPlainBlocks?: boolean;
  /** Authenticates masters and workers to each other in a cluster without certificates. */
  readonly nodeToken?: string | undefined;
  /** `cluster.open`. */
  readonly isOpen?: boolean | undefined;
  /** Whether the worker may take its cache to this cluster, although that was not restored from its own. */
  readonly trustsCluster?: (clusterId: string) => boolean;
  /** The masters were restored or replaced by a new cluster, which the worker joins after a restart. Absent: only logged. */
  readonly onRestored?: (error: HeadpondError) => void;
  /** Runs before a cache directory is used. The worker does not wait for it if the drive hangs. */
  readonly prepareDirectory?: (path: string) => Promise<void>;
  /** A cache directory has lost its files, including those that the caller has stored there. */
  readonly onDirectoryEmptied?: () => void;
  /** The initial labels, by which operators select workers. */
  readonly labels?: Labels;
  /** Answers `headpond logs level` and `headpond report`. Absent: they are unsupported. */
  readonly diagnostics?: Diagnostics;
  /** Release of the software. */
  readonly software: string;
  readonly limits?: Partial<WorkerLimits>;
};

/** The options, with everything that the worker opens before it builds its components. */
export type OpenedWorker = Omit<WorkerOptions, "id" | "limits"> & {
  readonly id: WorkerId;
  readonly egressStore: EgressStore;
  readonly access: AccessState;
  readonly cache: BlockCache;
  readonly files: ModelFiles | undefined;
  readonly limits: WorkerLimits;
  /** Where others reach the worker; its ports are known once it listens. */
  readonly address: () => WorkerAddress;
};

export type WorkerContext = Omit<OpenedWorker, "metrics" | "links"> & {
  readonly metrics: WorkerMetrics;
  readonly history: WorkerHistory;
  readonly damage: DamageRecords;
  readonly admission: Admission;
  readonly links: MasterLinks;
  readonly descriptors: Descriptors;
  readonly prices: KnownPrices;
};
