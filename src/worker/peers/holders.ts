/**
 * Finds the workers that already have a block. An owner checks before it reads the origin, because others may have
 * fetched the block under an earlier worker list or before an owner died. Responses are cached briefly. Under a stable
 * list, a cold file costs one request to a master and none to peers.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { hashText } from "../../base/rendezvous.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Members } from "./members.ts";

/** Peers queried per file. */
const peersMax = 16;
/** Cache lifetime while ownership is changing, just after an owner died or returned. */
const freshMs = 50;
/**
 * How long after a list change others may still fetch blocks that they owned before: a stand-in finishes its fetches,
 * and workers that have not seen an owner return still skip it (members.ts).
 */
const handoverMs = 10_000;
/** Cache lifetime otherwise, while the entry is in continuous use. */
const cachedMs = 60_000;
/** After this long without use the process may have been paused, and others may have stood in without a list change. */
const restMs = 1000;
const filesMax = 1000;
/** Cache lifetime for other regions' holdings, and how many workers are queried per region and in total. */
const elsewhereMs = 10_000;
const elsewherePerDomainMax = 4;

export type HoldersDependencies = {
  readonly self: WorkerId;
  readonly members: Members;
  readonly clock: Clock;
  /** Workers that have any block of it, according to a master; undefined if no master answered. */
  readonly ask: (id: FileVersionId) => Promise<readonly WorkerId[] | undefined>;
  readonly holdings: (
    worker: WorkerId,
    file: Pick<CachedFile, "id" | "blockCount">,
  ) => Promise<BlockBitmap | undefined>;
};

type HeldFile = Pick<CachedFile, "id" | "blockCount">;
type Answer = {
  readonly listVersion: number;
  readonly askedMs: number;
  usedMs: number;
  /** Holders in all regions; undefined if no master answered. */
  readonly named: Promise<readonly WorkerId[] | undefined>;
  readonly maps: Promise<Held>;
};
type Held = ReadonlyMap<WorkerId, BlockBitmap>;
type Elsewhere = { held: Promise<Held>; readonly named: Promise<readonly WorkerId[]>; readonly askedMs: number };

export class Holders {
  readonly #deps: HoldersDependencies;
  readonly #answers = new BoundedMap<FileVersionId, Answer>({ entriesMax: filesMax });
  readonly #elsewhere = new BoundedMap<FileVersionId, Elsewhere>({ entriesMax: filesMax });

  constructor(dependencies: HoldersDependencies) {
    this.#deps = dependencies;
  }

  /** Workers of this region that have the block. `urgent`: an owner is dead, so only fresh responses count. */
  async find(file: HeldFile, block: BlockIndex, urgent: boolean): Promise<readonly WorkerId[]> {
    const maps = await this.#answer(file, urgent).maps;
    return [...maps].filter(([, map]) => map.has(block)).map(([worker]) => worker);
  }

  /** Whether a holder in this region that the masters named did not respond; it may only be busy. */
  async areSilent(file: HeldFile): Promise<boolean> {
    const { self, members } = this.#deps;
    const { named, maps } = this.#answer(file, true);
    const replies = await maps;
    return ((await named) ?? []).some(
      (worker) => worker !== self && members.isInDomain(worker) && !replies.has(worker),
    );
  }

  /** Fresh holdings in this region: a load asks only once, and readers may have fetched much since the last query. */
  all(file: HeldFile): Promise<ReadonlyMap<WorkerId, BlockBitmap>> {
    return this.#answer(file, true).maps;
  }

  /** Holdings in other regions, up to a few seconds old. */
  elsewhere(file: Pick<CachedFile, "id" | "blockCount">): Promise<Held> {
    const nowMs = this.#deps.clock.monotonicMs();
    const known = this.#elsewhere.get(file.id);
    if (known !== undefined && nowMs - known.askedMs < elsewhereMs) return known.held;
    const named = this.#namedElsewhere(file.id, known);
    const asked = named.then((workers) => this.#askElsewhere(file, workers));
    const answer = { held: known?.held ?? asked, named, askedMs: nowMs };
    // An unreachable region takes a while to time out; use the previous result meanwhile.
    void asked.then(() => (answer.held = asked));
    this.#elsewhere.set(file.id, answer);
    return answer.held;
  }

  /** Without a master, reuses the previously named workers. */
  async #namedElsewhere(id: FileVersionId, known: Elsewhere | undefined): Promise<readonly WorkerId[]> {
    const { ask, clock } = this.#deps;
    const answer = this.#answers.get(id);
    const isFresh = answer !== undefined && clock.monotonicMs() - answer.askedMs < elsewhereMs;
    return (await (isFresh ? answer.named : ask(id))) ?? (await known?.named) ?? [];
  }

  #askElsewhere(file: Pick<CachedFile, "id" | "blockCount">, named: readonly WorkerId[]): Promise<Held> {
    const { members } = this.#deps;
    const others = named.filter((worker) => !members.isInDomain(worker) && members.domainOf(worker) !== undefined);
    // Spread the queries of different workers over the holders.
    const rank = new Map(others.map((worker) => [worker, hashText(`${members.self} ${worker}`, 0)]));
    others.sort((a, b) => (rank.get(a) ?? 0) - (rank.get(b) ?? 0));
    const domains = [...Map.groupBy(others, (worker) => members.domainOf(worker)).values()];
    // One worker of each region first, because the number of queries is limited.
    const chosen = Array.from({ length: elsewherePerDomainMax }, (_, i) =>
      domains.flatMap((workers) => workers[i] ?? []),
    );
    return this.#ask(chosen.flat(), file);
  }

  #answer(file: HeldFile, urgent: boolean): Answer {
    const { members, clock } = this.#deps;
    const now = clock.monotonicMs();
    const known = this.#answers.get(file.id);
    if (known !== undefined && known.listVersion === members.version && now - known.usedMs < restMs) {
      const isMoving = urgent || members.unchangedForMs < handoverMs;
      known.usedMs = now;
      if (now - known.askedMs < (isMoving ? freshMs : cachedMs)) return known;
    }
    const named = this.#deps.ask(file.id);
    const answer = { listVersion: members.version, askedMs: now, usedMs: now, named, maps: this.#askAll(file, named) };
    this.#answers.set(file.id, answer);
    return answer;
  }

  async #askAll(file: HeldFile, named: Answer["named"]): Promise<Held> {
    const { self, members } = this.#deps;
    const peers = ((await named) ?? members.peers()).filter((worker) => worker !== self && members.isInDomain(worker));
    return this.#ask(peers, file);
  }

  async #ask(workers: readonly WorkerId[], file: Pick<CachedFile, "id" | "blockCount">): Promise<Held> {
    const { members, holdings } = this.#deps;
    const asked = workers.filter((worker) => !members.isSuspected(worker)).slice(0, peersMax);
    const maps = new Map<WorkerId, BlockBitmap>();
    await Promise.all(
      asked.map(async (worker) => {
        const map = await holdings(worker, file);
        if (map !== undefined) maps.set(worker, map);
      }),
    );
    return maps;
  }
}
