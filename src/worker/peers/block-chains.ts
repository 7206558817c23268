/**
 * Who gets a block from whom when many workers want it at once. Its owner gives it to the first of them, and names each to the next that
 * asks: they pass it on while it arrives, so that no uplink carries it more than twice, however many there are. An owner that is slow has
 * the first of them bring the block in. Askers that are slow themselves stand behind each other, and hold up nobody else.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";

/** A longer way would keep the last ones waiting: then a second chain begins at whoever is nearest to the owner. */
const depthMax = 16;
const copiesMax = 2;
/** How long it is known who brings a block in for this worker. */
const handedMs = 60_000;

type Place = {
  /** Undefined: whoever brings the block in. */
  readonly worker: WorkerId | undefined;
  readonly depth: number;
  copies: number;
  /** He came back: whom he was sent to did not give it. */
  isBack: boolean;
};

type Chain = {
  active: number;
  readonly places: Place[];
  /** Undefined: this worker, or it holds the block. */
  broughtInBy: WorkerId | undefined;
};

export type Requester = {
  readonly worker: WorkerId;
  /** Others get blocks much faster than he does. */
  readonly isSlow: boolean;
};

export type Turn = {
  /** Who gives the block to the asker; undefined: this worker. The asker himself: he is to bring it in. */
  readonly from: WorkerId | undefined;
  /** The asker has the block from here, or gets it no more. */
  readonly end: () => void;
};

export class BlockChains {
  readonly #nowMs: () => number;
  /** Of the blocks that leave from here now, or that others bring in for this worker. */
  readonly #chains = new Map<string, Chain>();
  /** When they were handed over, the oldest first. */
  readonly #handedMs = new Map<string, number>();

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
  }

  /** `gives` false: this worker is slow, and the asker has all that there is of the block. */
  join(file: FileVersionId, block: BlockIndex, requester: Requester, gives: boolean): Turn {
    this.#forgetHanded();
    const { worker, isSlow } = requester;
    const key = `${file}/${block}${isSlow ? "/slow" : ""}`;
    const known = this.#chains.get(key);
    const chain = known ?? { active: 0, places: [newPlace(undefined, 0)], broughtInBy: undefined };
    this.#chains.set(key, chain);
    const { places, broughtInBy } = chain;
    const place = places.find((other) => other.worker === worker);
    const isFirst = broughtInBy === undefined && (known === undefined || place !== undefined);
    const hasFailed = broughtInBy === worker || (broughtInBy !== undefined && place?.isBack === true);
    if (!gives && !isSlow && (isFirst || hasFailed)) {
      chain.broughtInBy = worker;
      this.#handedMs.delete(key);
      this.#handedMs.set(key, this.#nowMs());
      return { from: worker, end: () => {} };
    }
    // Who asks again failed to get it from the others, who may wait for him.
    if (place !== undefined) place.isBack = true;
    const before = place === undefined ? placeBefore(places) : undefined;
    if (before !== undefined) {
      before.copies++;
      places.push(newPlace(worker, before.depth + 1));
    }
    const from = before?.worker ?? (gives && place !== undefined ? undefined : broughtInBy);
    if (from !== undefined) return { from, end: () => {} };
    chain.active++;
    let isOver = false;
    const end = (): void => {
      if (isOver) return;
      isOver = true;
      chain.active--;
      const isOurs = this.#chains.get(key) === chain;
      if (isOurs && chain.active === 0 && chain.broughtInBy === undefined) this.#chains.delete(key);
    };
    return { from, end };
  }

  /** Who brings the block in for this worker, which owns it; undefined: nobody. */
  broughtInBy(file: FileVersionId, block: BlockIndex): WorkerId | undefined {
    return this.#chains.get(`${file}/${block}`)?.broughtInBy;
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

/** The end of the newest chain, if it is not too long; else whoever is nearest to the owner and may give another copy. */
function placeBefore(places: readonly Place[]): Place | undefined {
  const last = places.at(-1);
  if (last !== undefined && last.depth < depthMax) return last;
  let nearest: Place | undefined;
  for (const place of places) {
    if (place.copies < copiesMax && place.depth < (nearest?.depth ?? depthMax)) nearest = place;
  }
  return nearest;
}

/** Tells an asker to go to `giver`. */
export function sentOn(file: FileVersionId, block: BlockIndex, upstream: WorkerId): HeadpondError {
  return new HeadpondError("overloaded", `others get block ${block} of ${file} from here already: ask ${upstream}`, {
    details: { giver: upstream },
  });
}

/** Where a refusal sends the asker. */
export function upstreamOf(error: HeadpondError): WorkerId | undefined {
  const upstream = error.details?.["giver"];
  return error.code === "overloaded" && typeof upstream === "string" ? (upstream as WorkerId) : undefined;
}
