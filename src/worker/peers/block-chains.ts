/**
 * Chains the workers that request one block at the same time. The owner serves the first and redirects each later one
 * to its predecessor, which forwards the block as it arrives; no uplink carries it more than twice. A slow owner hands
 * the fetch over to the first requester. Slow requesters form their own chain and delay no others.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";

/** A longer chain would delay its end; a second chain then starts at the worker nearest to the owner. */
const depthMax = 16;
const copiesMax = 2;
/** How long a handover is remembered. */
const handedMs = 60_000;

type Place = {
  /** Undefined: the worker that fetches the block. */
  readonly worker: WorkerId | undefined;
  readonly depth: number;
  copies: number;
  /** The requester came back, because its upstream peer did not deliver. */
  isBack: boolean;
};

type Chain = {
  active: number;
  readonly places: Place[];
  /** Undefined: this worker fetches or has the block. */
  fetchedBy: WorkerId | undefined;
};

export type Requester = {
  readonly worker: WorkerId;
  /** It receives blocks much more slowly than others. */
  readonly isSlow: boolean;
};

export type ChainLink = {
  /** The requester's source: undefined for this worker; the requester itself if it should take over the fetch. */
  readonly from: WorkerId | undefined;
  /** Call when the transfer from this worker has finished or failed. */
  readonly end: () => void;
};

export class BlockChains {
  readonly #nowMs: () => number;
  /** Blocks that are being sent from here, or were handed over. */
  readonly #chains = new Map<string, Chain>();
  /** Handover times, oldest first. */
  readonly #handedMs = new Map<string, number>();

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
  }

  /** `gives` is false if this worker is slow and the requester already has all bytes that arrived. */
  join(file: FileVersionId, block: BlockIndex, requester: Requester, gives: boolean): ChainLink {
    this.#forgetHanded();
    const { worker, isSlow } = requester;
    const key = `${file}/${block}${isSlow ? "/slow" : ""}`;
    const known = this.#chains.get(key);
    const chain = known ?? { active: 0, places: [newPlace(undefined, 0)], fetchedBy: undefined };
    this.#chains.set(key, chain);
    const { places, fetchedBy } = chain;
    const place = places.find((other) => other.worker === worker);
    const isFirst = fetchedBy === undefined && (known === undefined || place !== undefined);
    const hasFailed = fetchedBy === worker || (fetchedBy !== undefined && place?.isBack === true);
    if (!gives && !isSlow && (isFirst || hasFailed)) {
      chain.fetchedBy = worker;
      this.#handedMs.delete(key);
      this.#handedMs.set(key, this.#nowMs());
      return { from: worker, end: () => {} };
    }
    // A repeated request means that the chain failed, and its members may be waiting for this requester.
    if (place !== undefined) place.isBack = true;
    const before = place === undefined ? placeBefore(places) : undefined;
    if (before !== undefined) {
      before.copies++;
      places.push(newPlace(worker, before.depth + 1));
    }
    const from = before?.worker ?? (gives && place !== undefined ? undefined : fetchedBy);
    if (from !== undefined) return { from, end: () => {} };
    chain.active++;
    let isOver = false;
    const end = (): void => {
      if (isOver) return;
      isOver = true;
      chain.active--;
      const isOurs = this.#chains.get(key) === chain;
      if (isOurs && chain.active === 0 && chain.fetchedBy === undefined) this.#chains.delete(key);
    };
    return { from, end };
  }

  /** The worker that took over the fetch of a block that this worker owns, if any. */
  fetchedBy(file: FileVersionId, block: BlockIndex): WorkerId | undefined {
    return this.#chains.get(`${file}/${block}`)?.fetchedBy;
  }

  #forgetHanded(): void {
    const beforeMs = this.#nowMs() - handedMs;
    for (const [key, atMs] of this.#handedMs) {
      if (atMs > beforeMs) return;
      this.#handedMs.delete(key);
      this.#chains.delete(key);
    }
  }
}

function newPlace(worker: WorkerId | undefined, depth: number): Place {
  return { worker, depth, copies: 0, isBack: false };
}

/**
 * The end of the newest chain, unless it is too long; else the worker nearest to the owner that can send another copy.
 */
function placeBefore(places: readonly Place[]): Place | undefined {
  const last = places.at(-1);
  if (last !== undefined && last.depth < depthMax) return last;
  let nearest: Place | undefined;
  for (const place of places) {
    if (place.copies < copiesMax && place.depth < (nearest?.depth ?? depthMax)) nearest = place;
  }
  return nearest;
}

/** Redirects a requester to `upstream`. */
export function sentOn(file: FileVersionId, block: BlockIndex, upstream: WorkerId): HeadpondError {
  return new HeadpondError(
    "overloaded",
    `this worker is already sending block ${block} of ${file} to peers: ask ${upstream}`,
    {
      details: { giver: upstream },
    },
  );
}

/** The target of a redirect. */
export function upstreamOf(error: HeadpondError): WorkerId | undefined {
  const upstream = error.details?.["giver"];
  return error.code === "overloaded" && typeof upstream === "string" ? (upstream as WorkerId) : undefined;
}
