/** What the roles share when they are wired to the real world: doors, and what a running role tells of itself. */

import { readFileSync } from "node:fs";
import { CallerRates } from "../../base/auth/caller-rates.ts";
import type { Config } from "../../base/config.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Place } from "../../base/place.ts";
import { AddressGuard } from "../../io/address-guard.ts";
import { AuditLog } from "../../io/audit-log.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import type { Lanes } from "../../io/http/client.ts";
import { Metrics } from "../../io/metrics.ts";
import type { Network } from "../../io/network.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { createLogger, type LeveledLogger } from "../../io/pino-logger.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { openUnderStore } from "../../under-store/open.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import { SharedRoom } from "../../worker/cache/shared-room.ts";
import { tlsOf } from "../core/tls-settings.ts";

export type Runtime = {
  readonly clock: Clock;
  /** Of files that users may see: under stores, the block cache. */
  readonly disk: Disk;
  /** For the caches of all workers in this process. */
  readonly room: SharedRoom;
  /** Of what a master keeps: it knows the secrets of all mounts. */
  readonly privateDisk: Disk;
  readonly network: Network;
  /** By which the masters of this process know its workers as theirs (`up`), or that it shows to masters elsewhere (`access.tokenFile`). */
  readonly partToken?: string | undefined;
  readonly logger: LeveledLogger;
  /** Where under stores must not be; absent: they may be anywhere. */
  readonly storeGuard?: AddressGuard | undefined;
  /** Ends the process at once, without any clean-up: the state on disk is right, the one in memory is not known to be. */
  readonly onFatal: (error: HeadpondError) => void;
};

/** A running role, or several in one process. */
export type Served = {
  readonly masters: readonly string[];
  readonly endpoints: Readonly<Record<string, string>>;
  readonly workers: readonly { readonly id: string; readonly place: string; readonly http: string }[];
  readonly directory: string;
  /** What whoever starts it should know about its safety. */
  readonly warnings?: readonly string[];
  close(): Promise<void>;
};

const fatalExitCode = 70;

export function makeRuntime(config: Config): Runtime {
  const logger = createLogger({ level: config["log.level"] });
  const disk = new NodeDisk();
  const clock = new NodeClock();
  const tls = tlsOf(config);
  return {
    clock,
    disk,
    room: new SharedRoom(disk),
    privateDisk: new NodeDisk({ isPrivate: true }),
    network: new TcpNetwork({ tls: tls === undefined ? undefined : new MutualTls({ ...tls, clock, logger }) }),
    partToken: readPartToken(config["access.tokenFile"]),
    logger,
    storeGuard: config["cluster.linkLocalStores"] === "refused" ? new AddressGuard() : undefined,
    onFatal: (error) => {
      logger.error("fatal: the process ends; start it again, it goes on with what its disk has", {
        error: error.toJSON(),
      });
      process.exit(fatalExitCode);
    },
  };
}

function readPartToken(file: string | undefined): string | undefined {
  if (file === undefined) return undefined;
  let token: string;
  try {
    token = readFileSync(file, "utf8").trim();
  } catch (error) {
    throw new HeadpondError("invalid", `access.tokenFile: ${(error as Error).message}`, { cause: error });
  }
  if (/^[!-~]{32,}$/.test(token)) return token;
  throw new HeadpondError(
    "invalid",
    `access.tokenFile: ${file} has no secret of 32 or more letters: openssl rand -hex 32`,
  );
}

/** Those of this process, and how long its certificates last if it has any. */
export function makeMetrics({ network, clock }: Runtime): Metrics {
  const metrics = new Metrics();
  metrics.addProcess();
  const { tls } = network;
  if (tls !== undefined) {
    const days = (): number => (tls.identity().expiresMs - clock.wallMs()) / 86_400_000;
    metrics.gauge("headpond_tls_expiry_days", "Days until the first certificate of this process expires.", days);
  }
  return metrics;
}

/**
 * The host by which other machines reach a door of this master that listens on `listenHost`: what is configured, what the list
 * of founders calls it, or what it listens on. Throws `invalid` when that is a wildcard, which says nothing to them.
 */
export function reachedHost(listenHost: string, config: Config, setting: string): string {
  const host = knownHost(listenHost, config);
  if (host !== undefined) return host;
  throw new HeadpondError(
    "invalid",
    `${setting} is ${listenHost}, which other machines cannot connect to: set master.advertise to the name of this machine`,
  );
}

/** As `reachedHost`; undefined: nothing tells. */
export function knownHost(listenHost: string, config: Config): string | undefined {
  const told = config["master.advertise"] ?? config["journal.raft.members"][config["master.id"]]?.host;
  return told ?? (listenHost === "0.0.0.0" || listenHost === "::" ? undefined : listenHost);
}

/** The host that others should use for a listener: a wildcard says nothing to them. */
export function advertisedHost(listenHost: string, advertise: string | undefined): string {
  if (advertise !== undefined) return advertise;
  return listenHost === "0.0.0.0" || listenHost === "::" ? "127.0.0.1" : listenHost;
}

/** The audit of a role whose files are in `directory`, and how often each caller may ask it. */
export function makeAudit(
  config: Config,
  { privateDisk: disk, clock, logger }: Runtime,
  directory: string,
): { readonly audit: AuditLog; readonly rates: CallerRates } {
  const limits = { sizeBytes: config["audit.size"] };
  return {
    audit: new AuditLog({ disk, clock, logger, directory: auditDirectory(config, directory), limits }),
    rates: new CallerRates(config["access.requestsPerSecond"], () => clock.monotonicMs()),
  };
}

export function auditDirectory(config: Pick<Config, "audit.dir">, directory: string): string {
  return config["audit.dir"] ?? `${directory}/audit`;
}

export type OpenUnderStore = (uri: string, options: Readonly<Record<string, string>>) => Promise<UnderStore>;

/** How masters and workers open an under store: with the doors of the process and the credentials of its environment. */
export function openUnderStoreWith(
  { clock, disk, network, logger, storeGuard: guard }: Runtime,
  metrics: Metrics,
  { place, lanes }: { readonly place?: Place; readonly lanes?: Lanes | undefined } = {},
): OpenUnderStore {
  const common = { clock, disk, network, logger, metrics, lanes, guard, ...(place === undefined ? {} : { place }) };
  return async (uri, options) => openUnderStore(uri, options, { ...common, environment: process.env });
}
