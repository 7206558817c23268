/**
 * Applies the order of work (`base/urgency.ts`) to transfers that are under way, in one direction. A queue decides only
 * which transfer begins next, and TCP would then divide a link by connections.
 *
 * Transfers form flows. Prefetches are slowed while a reader or a start moves bytes. A team's start is slowed to the rate
 * of other teams' later ones, whose new connections would get little of a saturated link. Either limit lasts only while
 * it helps (throttle.ts). Readers are never slowed. No transfer is aborted or stops completely, so no byte is sent twice,
 * and no source looks dead.
 */

import type { MountId } from "../base/ids.ts";
import { isAwaited, prefetchShare, urgencyOf, type Work } from "../base/urgency.ts";
import type { Clock, Timer } from "../io/clock.ts";
import { Valve } from "../io/ring/valve.ts";
import { type Ahead, smoothed, Throttle, throttleLimits } from "./throttle.ts";

export type Transfer = {
  /** Evaluated at each step, because a transfer may be promoted. */
  readonly work: () => Work;
  readonly mountId: MountId;
  /** The bytes come from outside the region, over a link that other workers use too. */
  readonly isFromOutside: boolean;
};

/** `end` must follow. */
export type ShapedTransfer = { readonly valve: Valve; end(): void };

export type TrafficShaperDependencies = {
  readonly clock: Clock;
  /** This worker's part of the rate at which other workers read a mount's store for starts; undefined if none does. */
  readonly awaitedElsewhere?: (mountId: MountId) => number | undefined;
};

type Flow = {
  /** `free`: awaited bytes of no known team, such as those of readers and those that a peer waits for. */
  readonly kind: "free" | "start" | "prefetch";
  /** Set for prefetches from outside the region. */
  readonly store: MountId | undefined;
  readonly throttle: Throttle;
  /** Its transfers, and their bytes, since the last step. */
  valves: Valve[];
  bytes: number;
  /** Bytes per millisecond. */
  rate: number;
  /** When it became active, and when it last had a transfer. */
  sinceMs: number;
  seenMs: number;
  isLimited: boolean;
};

/** A flow counts as active for this long after a transfer, which bridges the gap to its next request. */
const lingerMs = 200;
/** How long the free rate of an idle flow is remembered. */
const rememberMs = 60_000;
/** Each transfer moves at least this much per step. */
const stepBytesMin = 256;

export class TrafficShaper {
  readonly #deps: TrafficShaperDependencies;
  readonly #transfers = new Map<Valve, Transfer>();
  readonly #flows = new Map<string, Flow>();
  #timer: Timer | undefined;
  #isContended = false;
  #steppedMs = 0;

  constructor(dependencies: TrafficShaperDependencies) {
    this.#deps = dependencies;
  }

  begin(transfer: Transfer): ShapedTransfer {
    const valve = new Valve();
    const nowMs = this.#deps.clock.monotonicMs();
    const flow = this.#flowOf(transfer);
    const isNew = !isActive(flow, nowMs);
    this.#transfers.set(valve, transfer);
    if (this.#timer === undefined) this.#steppedMs = nowMs;
    this.#touch(flow, nowMs);
    if (flow.isLimited) valve.allow(stepBytesMin);
    if (this.#timer === undefined) this.#schedule(throttleLimits.stepMs);
    else if (isNew) this.review();
    const end = (): void => {
      if (!this.#transfers.delete(valve)) return;
      const last = this.#flowOf(transfer);
      last.bytes += valve.takeMoved();
      this.#touch(last, this.#deps.clock.monotonicMs());
      valve.allow(Number.POSITIVE_INFINITY);
    };
    return { valve, end };
  }

  /** Call when a transfer has been promoted, or the starts of other workers have changed. */
  review(): void {
    if (this.#timer !== undefined && !this.#isContended) this.#step();
  }

  close(): void {
    this.#timer?.clear();
    for (const valve of this.#transfers.keys()) valve.allow(Number.POSITIVE_INFINITY);
  }

  #flowOf({ work, mountId, isFromOutside }: Transfer): Flow {
    const { priority, team } = work();
    const hasTurns = urgencyOf(priority) === "start" && team !== undefined;
    const kind = hasTurns ? "start" : isAwaited(priority) ? "free" : "prefetch";
    const key = { free: "", start: `start ${team}`, prefetch: `prefetch ${mountId} ${isFromOutside}` }[kind];
    return this.#flows.getOrInsertComputed(key, () => ({
      kind,
      store: kind === "prefetch" && isFromOutside ? mountId : undefined,
      throttle: new Throttle(),
      valves: [],
      bytes: 0,
      rate: 0,
      sinceMs: 0,
      seenMs: Number.NEGATIVE_INFINITY,
      isLimited: false,
    }));
  }

  #touch(flow: Flow, nowMs: number): void {
    if (flow.seenMs < this.#steppedMs - lingerMs) flow.sinceMs = nowMs;
    flow.seenMs = nowMs;
  }

  #schedule(delayMs: number): void {
    this.#timer?.clear();
    this.#timer = this.#deps.clock.timer(delayMs, () => this.#step());
  }

  #step(): void {
    const nowMs = this.#deps.clock.monotonicMs();
    const elapsedMs = nowMs - this.#steppedMs;
    for (const [valve, transfer] of this.#transfers) {
      const flow = this.#flowOf(transfer);
      flow.valves.push(valve);
      flow.bytes += valve.takeMoved();
      this.#touch(flow, nowMs);
    }
    this.#steppedMs = nowMs;
    const active = [...this.#flows.values()].filter((flow) => isActive(flow, nowMs));
    for (const flow of active) flow.rate = smoothed(flow.rate, flow.bytes, elapsedMs);
    this.#isContended = false;
    for (const flow of active) {
      const ahead = this.#aheadOf(flow, active, elapsedMs);
      const bytes = flow.throttle.step(flow.bytes, Math.min(elapsedMs, nowMs - flow.sinceMs), ahead);
      this.#isContended ||= ahead !== undefined;
      flow.isLimited = Number.isFinite(bytes);
      for (const valve of flow.valves) {
        if (flow.isLimited || valve.isLimited) valve.allow(Math.max(stepBytesMin, bytes / flow.valves.length));
      }
    }
    for (const [key, flow] of this.#flows) {
      flow.valves = [];
      flow.bytes = 0;
      flow.isLimited &&= isActive(flow, nowMs);
      if (nowMs - flow.seenMs > rememberMs) this.#flows.delete(key);
    }
    this.#timer?.clear();
    this.#timer = undefined;
    if (active.length > 0) this.#schedule(this.#isContended ? throttleLimits.stepMs : throttleLimits.measureMs);
  }

  #aheadOf(flow: Flow, active: readonly Flow[], elapsedMs: number): Ahead | undefined {
    if (flow.kind === "free") return undefined;
    if (flow.kind === "start") {
      const later = active.filter(({ kind, sinceMs }) => kind === "start" && sinceMs > flow.sinceMs);
      if (later.length === 0) return undefined;
      const moving = later.filter(({ bytes }) => bytes > 0);
      const bytes = moving.reduce((sum, other) => sum + other.bytes, 0);
      return { bytes, share: 1 / Math.max(1, moving.length), rateBefore: undefined };
    }
    const awaited = active.filter(({ kind }) => kind !== "prefetch");
    const elsewhere = flow.store === undefined ? undefined : this.#deps.awaitedElsewhere?.(flow.store);
    if (awaited.length === 0 && elsewhere === undefined) return undefined;
    const bytes = awaited.reduce((sum, other) => sum + other.bytes, ((elsewhere ?? 0) * elapsedMs) / 1000);
    const rate = awaited.reduce((sum, other) => sum + other.rate, (elsewhere ?? 0) / 1000);
    const isNew = this.#steppedMs - flow.sinceMs < throttleLimits.measureMs;
    return { bytes, share: prefetchShare / (active.length - awaited.length), rateBefore: isNew ? rate : undefined };
  }
}

function isActive({ seenMs }: Flow, nowMs: number): boolean {
  return nowMs - seenMs <= lingerMs;
}
