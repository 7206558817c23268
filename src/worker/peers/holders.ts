/**
 * Who in this domain holds a block already. Asked by an owner before it reads the origin: after the list of workers has
 * changed, or when it stands in for a dead owner, others may have received the block. What peers answer is kept for a short
 * time; a cold file under a list that has not changed for a while costs one question to a master and none to peers.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { hashText } from "../../base/rendezvous.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Members } from "./members.ts";

/** Peers asked for what they hold of one file. */
const peersMax = 16;
/** How long an answer counts while blocks change hands quickly, i.e. when an owner has just died or come back. */
const freshMs = 50;
/**
 * So long after a change of the list others may still be at what was theirs before: who stood in for a dead owner fetches
 * some of its blocks, and whoever had not seen it return passes it over for a while (`members.ts`).
 */
const handoverMs = 10_000;
/** How long it counts otherwise, while it is asked for again and again. */
const keptMs = 60_000;
/** Whoever asked for nothing for so long may have been stopped: others have stood in for it, and the list has not changed. */
const restMs = 1000;
const filesMax = 1000;
/** How long it counts what workers of other domains hold; how many of each domain are asked, and of all together. */
const elsewhereMs = 10_000;
const elsewherePerDomainMax = 4;

export type HoldersDependencies = {
  readonly self: WorkerId;
  readonly members: Members;
  readonly clock: Clock;
  /** Workers that hold any of it, as a master knows; undefined: no master answered. */
  readonly ask: (id: FileVersionId) => Promise<readonly WorkerId[] | undefined>;
  readonly holdings: (
    worker: WorkerId,
    file: Pick<CachedFile, "id" | "blockCount">,
  ) => Promise<BlockBitmap | undefined>;
};

type Answer = {
  readonly listVersion: number;
  readonly askedMs: number;
  usedMs: number;
  /** Workers that hold any of it, of all domains; undefined: no master answered. */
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

  /** Workers of the domain that hold the block. `urgent`: an owner is dead, only fresh answers count. */
  async find(file: CachedFile, block: BlockIndex, urgent: boolean): Promise<readonly WorkerId[]> {
    const maps = await this.#answer(file, urgent).maps;
    return [...maps].filter(([, map]) => map.has(block)).map(([worker]) => worker);
  }

  /** Whether a worker of the domain is named by the masters and did not say what it holds: it may be too busy to answer just now. */
  async areSilent(file: CachedFile): Promise<boolean> {
    const { self, members } = this.#deps;
    const { named, maps } = this.#answer(file, true);
    const heard = await maps;
    return ((await named) ?? []).some((worker) => worker !== self && members.isInDomain(worker) && !heard.has(worker));
  }

  /** Workers of the domain that hold any of the file, and what, as of now: a load asks once, and readers may have brought in much since others asked. */
  all(file: CachedFile): Promise<ReadonlyMap<WorkerId, BlockBitmap>> {
    return this.#answer(file, true).maps;
  }

  /** Workers of other domains that hold any of the file, and what, as of some seconds ago. */
  elsewhere(file: Pick<CachedFile, "id" | "blockCount">): Promise<Held> {
    const nowMs = this.#deps.clock.monotonicMs();
    const known = this.#elsewhere.get(file.id);
    if (known !== undefined && nowMs - known.askedMs < elsewhereMs) return known.held;
    const named = this.#namedElsewhere(file.id, known);
    const asked = named.then((workers) => this.#askElsewhere(file, workers));
    const answer = { held: known?.held ?? asked, named, askedMs: nowMs };
    // A domain that is away answers nobody for a while: what was known counts meanwhile.
    void asked.then(() => (answer.held = asked));
    this.#elsewhere.set(file.id, answer);
    return answer.held;
  }

  /** Without masters those who were named before. */
  async #namedElsewhere(id: FileVersionId, known: Elsewhere | undefined): Promise<readonly WorkerId[]> {
    const { ask, clock } = this.#deps;
    const answer = this.#answers.get(id);
    const isFresh = answer !== undefined && clock.monotonicMs() - answer.askedMs < elsewhereMs;
    return (await (isFresh ? answer.named : ask(id))) ?? (await known?.named) ?? [];
  }

  #askElsewhere(file: Pick<CachedFile, "id" | "blockCount">, named: readonly WorkerId[]): Promise<Held> {
    const { members } = this.#deps;
    const others = named.filter((worker) => !members.isInDomain(worker) && members.domainOf(worker) !== undefined);
    // Not all who ask come to the same.
    const rank = new Map(others.map((worker) => [worker, hashText(`${members.self} ${worker}`, 0)]));
    others.sort((a, b) => (rank.get(a) ?? 0) - (rank.get(b) ?? 0));
    const domains = [...Map.groupBy(others, (worker) => members.domainOf(worker)).values()];
    // One of each domain before the second of any: there may be more than are asked.
    const chosen = Array.from({ length: elsewherePerDomainMax }, (_, i) =>
      domains.flatMap((workers) => workers[i] ?? []),
    );
    return this.#ask(chosen.flat(), file);
  }

  #answer(file: CachedFile, urgent: boolean): Answer {
    const { members, clock } = this.#deps;
    const now = clock.monotonicMs();
    const known = this.#answers.get(file.id);
    if (known !== undefined && known.listVersion === members.version && now - known.usedMs < restMs) {
      const isMoving = urgent || members.unchangedForMs < handoverMs;
      known.usedMs = now;
      if (now - known.askedMs < (isMoving ? freshMs : keptMs)) return known;
    }
    const named = this.#deps.ask(file.id);
    const answer = { listVersion: members.version, askedMs: now, usedMs: now, named, maps: this.#askAll(file, named) };
    this.#answers.set(file.id, answer);
    return answer;
  }

  async #askAll(file: CachedFile, named: Answer["named"]): Promise<Held> {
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
