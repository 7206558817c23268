/** The connection, session and caches that all methods of a client share. */

import type { WorkerAddress } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { isOutage } from "../../base/errors.ts";
import type { Place } from "../../base/place.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { Method, ReplyOf } from "../../rpc/method.ts";
import type { DataPort } from "../data-port.ts";
import type { MasterCallOptions, MasterCalls } from "../master-calls.ts";
import { type MetadataRead, OutageCache, type OutageMode } from "../outage-cache.ts";
import { LeasedCache } from "../read-leases.ts";
import type { ReadOptions } from "../read-options.ts";
import { Session } from "../session.ts";

/**
 * The client's dependencies, supplied by `connect`.
 * @internal
 */
export type ClientParts = {
  readonly masters: MasterCalls;
  /** Has `masters` present this Hub token from now on, where one is needed. */
  readonly useHubToken?: ((token: string) => void) | undefined;
  readonly dataPort: DataPort;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly place?: Place | undefined;
  /** The worker to try first, and the fallback when no master lists any. A gateway passes its own worker. */
  readonly preferredWorker?: WorkerAddress | undefined;
  /** Absent: every metadata read needs a master. */
  readonly outageMode?: OutageMode | undefined;
  readonly readLeases?: boolean | undefined;
  readonly clientName?: string | undefined;
};

/** The reply to `open`, as a read lease caches it. */
export type Opened = Omit<ReplyOf<MasterMethods["open"]>, "workersTag" | "leaseMs">;

export function isMarkedImmutable(reply: { readonly isImmutable?: boolean }): boolean {
  return reply.isImmutable === true;
}

const reachTimeoutMs = 1000;
const readOnly: MasterCallOptions = Object.freeze({ readOnly: true });

export class ClientCore {
  readonly parts: ClientParts;
  readonly masters: MasterCalls;
  readonly session: Session;
  readonly leased: LeasedCache<Opened> | undefined;
  readonly #outage: OutageCache | undefined;

  constructor(parts: ClientParts) {
    this.parts = parts;
    this.masters = parts.masters;
    this.session = new Session({ ...parts, clientName: parts.clientName ?? "headpond-sdk" });
    if (parts.readLeases === true) this.leased = new LeasedCache(parts);
    const { outageMode: mode, clock } = parts;
    if (mode !== undefined)
      this.#outage = new OutageCache({ mode, clock, reachesMasters: () => this.#reachesMasters() });
  }

  /** Sends a request that changes nothing. */
  read<Request, Reply>(
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ReadOptions,
  ): Promise<Reply> {
    const { signal, timeoutMs, from, isLong } = options;
    const isPlain = signal === undefined && timeoutMs === undefined && from === undefined;
    const callOptions = isPlain ? readOnly : { ...defined({ signal, timeoutMs, from, isLong }), readOnly: true };
    return this.masters.call(method, request, callOptions);
  }

  /** Asks the masters. If none responds, returns the last reply where `outageMode` allows it. */
  lastKnown<T>(read: MetadataRead<T>): Promise<T> {
    return this.#outage === undefined ? read.ask(undefined) : this.#outage.read(read);
  }

  forgetLastKnown(key: string): void {
    this.#outage?.forget(key);
  }

  async close(): Promise<void> {
    await this.leased?.close();
    await this.session.close();
    await Promise.all([this.parts.dataPort.close(), this.masters.close()]);
  }

  async #reachesMasters(): Promise<boolean> {
    try {
      await this.read(masterService.methods.stat, { path: "/" }, { timeoutMs: reachTimeoutMs });
      return true;
    } catch (error) {
      return !isOutage(error);
    }
  }
}
