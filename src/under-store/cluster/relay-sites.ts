/**
 * Reads blocks from the site that home has named as a relay (docs/formats/relay.md). A relay is not trusted: it gets no
 * credential that home would accept, its blocks must match home's digests, and none of its errors reaches the caller.
 * One that is slow is compared with home (relay-speed.ts).
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { reportedText } from "../../base/status/site-reports.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { Logger } from "../../io/logger.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import type { SiteRelay } from "../../rpc/master/sites.ts";
import { relayedSiteRoute } from "../../rpc/relay.ts";
import { type BlocksBody, CallerError } from "../under-store.ts";
import { type RemoteRead, requestBlocks } from "./block-request.ts";
import { ByteMeter, type RelayDecision, RelaySpeed, relaySpeedLimits } from "./relay-speed.ts";
import type { RelayedReads } from "./relayed-reads.ts";

export type RelaySitesParts = {
  /** A client that trusts only the relay's CA. */
  readonly connect: (relay: SiteRelay) => HttpClient;
  readonly clock: Clock;
  readonly logger: Logger;
  /** `outcome` is `ok` or an error code. */
  readonly onRequest: (outcome: string) => void;
};

type Permits = Pick<RelayedReads, "permitFor" | "permitForBase" | "forget">;

/** The requests of one read to home. */
export type HomeRequests = {
  readonly digestsOfMissing: () => Promise<string[]>;
  /** Receives at least one block. */
  readonly blocks: (read: RemoteRead) => Promise<void>;
};

/** Ends a request, so that its read continues with the other source. */
const switching = new HeadpondError("cancelled", "the read continues from another source");

/** Failed requests in a row after which a relay is avoided. Another of its workers may answer the next one. */
const failuresMax = 3;
const retryMs = 200;
const avoidedMs = 30_000;
/** A relay that is only busy gets this long, because each read that leaves it takes home's uplink at home's price. */
const busyMsMax = 20_000;
/** A relay that sends bytes but completes no block in this time is avoided too. */
const blockTimeoutMs = 120_000;
const timeouts = { connectTimeoutMs: 2500, idleTimeoutMs: 4000 };

export class RelaySites {
  readonly #parts: RelaySitesParts;
  /** All by the relay's name. */
  readonly #clients = new Map<string, { readonly trust: string; readonly http: HttpClient }>();
  readonly #speeds = new Map<string, RelaySpeed>();
  readonly #avoidedUntilMs = new Map<string, number>();

  constructor(parts: RelaySitesParts) {
    this.#parts = parts;
  }

  /** Reads blocks for as long as the file has a relay that works: from there, or from home while that is much faster. */
  async read(read: RemoteRead, permits: Permits, home: HomeRequests): Promise<void> {
    const { clock, onRequest } = this.#parts;
    const { file, signal, missing } = read;
    let progressMs: number | undefined;
    let digests: string[] | undefined;
    for (let failures = 0; read.bases !== undefined && missing().count > 0;) {
      // If home fails here, the read from home reports that.
      const relay = (await permits.permitFor(file.id).catch(() => undefined))?.relay;
      if (relay === undefined) return;
      if (this.#isAvoided(relay)) return read.onRelayFailed?.();
      const speed = this.#speeds.getOrInsertComputed(relay.name, () => new RelaySpeed());
      if (speed.decision(clock.monotonicMs()) === "left") {
        await this.#readInstead(read, relay, speed, home);
        continue;
      }
      if (await this.#tryHome(read, relay, speed, home)) continue;
      digests ??= await home.digestsOfMissing().catch(() => undefined);
      if (digests === undefined) return;
      const { count } = missing();
      progressMs ??= clock.monotonicMs();
      try {
        const bases = await basesAt(relay, read, permits);
        const isSwitching = await this.#request({ ...read, bases }, relay, digests.slice(-count), speed);
        onRequest("ok");
        if (isSwitching) progressMs = undefined;
      } catch (thrown) {
        if (thrown instanceof CallerError || signal?.aborted === true) throw thrown;
        const error = toHeadpondError(thrown);
        onRequest(error.code);
        if (missing().count < count || progressMs === undefined) progressMs = clock.monotonicMs();
        if (error.code === "overloaded" && clock.monotonicMs() - progressMs < busyMsMax) {
          read.onWaiting?.();
          await clock.sleep(retryMs, signal);
          continue;
        }
        // The pass may have expired, or home may have another route by now.
        permits.forget(file.id);
        failures = missing().count < count ? 0 : failures + 1;
        if (failures >= failuresMax) {
          this.#avoid(relay, error);
          return read.onRelayFailed?.();
        }
        await clock.sleep(failures * retryMs, signal);
      }
    }
  }

  async close(): Promise<void> {
    await Promise.all([...this.#clients.values()].map(({ http }) => http.close()));
  }

  /** If a trial is due, reads from home for a moment, and decides. Returns whether it was due. */
  async #tryHome(read: RemoteRead, relay: SiteRelay, speed: RelaySpeed, home: HomeRequests): Promise<boolean> {
    const { clock } = this.#parts;
    const enoughBytes = speed.beginTrial(clock.monotonicMs());
    if (enoughBytes === undefined) return false;
    const meter = new ByteMeter();
    const ending = new AbortController();
    let result: Parameters<RelaySpeed["endTrial"]>[0];
    let timer: Timer | undefined;
    let beganMs: number | undefined;
    const metered = counting(withSignal(read, ending.signal), (wireBytes, plainBytes) => {
      meter.add(wireBytes, plainBytes, clock.monotonicMs());
      if (meter.bytes >= enoughBytes) ending.abort(switching);
    });
    // The wait for a budget says nothing about home's speed.
    const admit: RemoteRead["admit"] = async (from) => {
      await read.admit?.(from);
      beganMs ??= clock.monotonicMs();
      timer ??= clock.timer(relaySpeedLimits.trialMs, () => ending.abort(switching));
    };
    try {
      const isAllowed = await this.#readHome({ ...metered, admit }, read, relay, speed, home);
      if (isAllowed) result = { bytes: meter.bytes, tookMs: clock.monotonicMs() - (beganMs ?? 0) };
    } finally {
      timer?.clear();
      speed.endTrial(result, clock.monotonicMs());
    }
    return true;
  }

  async #readInstead(read: RemoteRead, relay: SiteRelay, speed: RelaySpeed, home: HomeRequests): Promise<void> {
    read.onRelaySlow?.(true, describeSpeed(relay, speed));
    await this.#readHome(read, read, relay, speed, home);
  }

  /** The relay still works, so a refusal or failure of home only bars home. Returns false then. */
  async #readHome(
    request: RemoteRead,
    read: RemoteRead,
    relay: SiteRelay,
    speed: RelaySpeed,
    home: HomeRequests,
  ): Promise<boolean> {
    const { clock, logger } = this.#parts;
    let refusal: unknown;
    const admit: RemoteRead["admit"] = (from) =>
      Promise.resolve(request.admit?.(from)).catch((error: unknown) => {
        refusal = error;
        throw error;
      });
    try {
      await home.blocks({ ...request, admit });
      return true;
    } catch (thrown) {
      if ((thrown instanceof CallerError && thrown !== refusal) || read.signal?.aborted === true) throw thrown;
      if (thrown !== refusal && request.signal?.aborted === true) return true;
      speed.decide("barred", clock.monotonicMs());
      const { message } = toHeadpondError(thrown instanceof CallerError ? thrown.cause : thrown);
      logger.warn("a relay is slow, but home cannot replace it", { relay: relay.name, error: reportedText(message) });
      return false;
    }
  }

  /** Returns true if it has ended early, to try home or because home has won. */
  async #request(given: RemoteRead, relay: SiteRelay, digests: readonly string[], speed: RelaySpeed): Promise<boolean> {
    const { clock } = this.#parts;
    const late = new AbortController();
    const read = counting(withSignal(given, late.signal), (wireBytes, plainBytes) => {
      const nowMs = clock.monotonicMs();
      speed.received(wireBytes, plainBytes, nowMs);
      const decision = speed.decision(nowMs);
      if (decision === "left" || speed.claimTrial(nowMs)) late.abort(switching);
      else if (decision !== undefined && speed.isSlow(nowMs))
        given.onRelaySlow?.(false, describeSpeed(relay, speed, decision));
    });
    let countBefore = read.missing().count;
    const check = (): void => {
      if (read.missing().count < countBefore) {
        countBefore = read.missing().count;
        timer = clock.timer(blockTimeoutMs, check);
        return;
      }
      const error = new HeadpondError("timeout", `no block arrived within ${blockTimeoutMs} ms`);
      this.#avoid(relay, error);
      late.abort(error);
    };
    let timer = clock.timer(blockTimeoutMs, check);
    try {
      await requestBlocks(this.#clientOf(relay), read, {
        url: `http://${relay.address}/v1/${relayedSiteRoute}`,
        query: {},
        request: { ...timeouts, headers: { [ticketHeader]: relay.pass } },
        servesRuns: true,
        relay: relay.place as PriceLocation,
        digests,
      });
      return false;
    } catch (error) {
      if (late.signal.reason !== switching || error instanceof CallerError || given.signal?.aborted === true)
        throw error;
      return true;
    } finally {
      timer.clear();
    }
  }

  #clientOf(relay: SiteRelay): HttpClient {
    const known = this.#clients.get(relay.name);
    const trust = `${relay.serverName} ${relay.ca}`;
    if (known?.trust === trust) return known.http;
    // Anything but PEM text would be taken for the name of a local file.
    if (!relay.ca.startsWith("-----BEGIN CERTIFICATE-----")) throw new HeadpondError("invalid", "its CA is not valid");
    const http = this.#parts.connect(relay);
    void known?.http.close();
    this.#clients.set(relay.name, { trust, http });
    return http;
  }

  #isAvoided({ name }: SiteRelay): boolean {
    return this.#parts.clock.monotonicMs() < (this.#avoidedUntilMs.get(name) ?? 0);
  }

  #avoid(relay: SiteRelay, error: HeadpondError): void {
    const { clock, logger } = this.#parts;
    if (this.#isAvoided(relay)) return;
    this.#avoidedUntilMs.set(relay.name, clock.monotonicMs() + avoidedMs);
    const fields = { relay: relay.name, address: relay.address, error: reportedText(error.message), forMs: avoidedMs };
    logger.warn("a relay has failed: reading from home", fields);
  }
}

function withSignal(read: RemoteRead, signal: AbortSignal): RemoteRead {
  return { ...read, signal: read.signal === undefined ? signal : AbortSignal.any([signal, read.signal]) };
}

function counting(read: RemoteRead, onBytes: NonNullable<BlocksBody["onBytes"]>): RemoteRead {
  return { ...read, receive: (response, body) => read.receive(response, { ...body, onBytes }) };
}

function describeSpeed({ name }: SiteRelay, { bytesPerSecond }: RelaySpeed, decision?: RelayDecision): string {
  const whyKept = decision === "barred" ? ", and a budget or an error bars home" : ", and home is not much faster";
  return `the relay ${name} sends ${formatBytes(Math.round(bytesPerSecond))}/s${decision === undefined ? "" : whyKept}`;
}

/** The bases with passes for this relay in place of their tickets. */
function basesAt(
  { name }: SiteRelay,
  { file, bases = [] }: RemoteRead,
  permits: Permits,
): Promise<RemoteRead["bases"]> {
  return Promise.all(
    bases.map(async (base) => {
      const permit = base && (await permits.permitForBase(base.id, file.id).catch(() => undefined));
      return base && permit?.relay?.name === name ? { ...base, ticket: permit.relay.pass } : undefined;
    }),
  );
}
