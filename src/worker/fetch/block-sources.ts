/**
 * Single fetch attempts from each kind of source: a peer, a holder, or the under store. The caller handles failures.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { type CachedFile, equalBytes } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillCapacity, FillResources } from "../fill/resources.ts";
import { absentBlock, type CutOffDependencies, type Whereabouts, watchCutOff } from "../origin/cut-off.ts";
import {
  askAgainForTheLastByte,
  beginEgress,
  enterBudget,
  OriginReader,
  type OriginReaderDependencies,
} from "../origin/reader.ts";
import type { Holders } from "../peers/holders.ts";
import type { Members } from "../peers/members.ts";
import type { Pace } from "../peers/pace.ts";
import { SourcePace } from "../peers/source-pace.ts";
import type { Slots } from "../slots.ts";
import { fetchFromOutside } from "./cross-region-fetch.ts";
import type { CrossRegionSources } from "./cross-region-sources.ts";
import { fromHolders } from "./from-holders.ts";
import type { PeerBlockRequest, PeerClient } from "./peer-client.ts";
import type { PeerRequest } from "./peer-request.ts";

/** How long a holder that failed to deliver a cached block is not asked for it again. */
const stuckMs = 60_000;
/** For a file without an under store: how long busy holders are retried, and the delay between rounds. */
const busyTimeoutMs = 15_000;
const busyPauseMs = 200;

export type SourceEvents = {
  readonly onOriginBlock: (fill: Fill) => void;
  /** `domain`: the other region that it came from. */
  readonly onPeerBlock: (fill: Fill, worker: WorkerId, domain?: PriceLocation) => void;
  /** A peer's bytes did not match its checksum. */
  readonly onLie: (fill: Fill, worker: WorkerId) => void;
};

export type SourceDependencies = OriginReaderDependencies & {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly peers: PeerClient;
  readonly pace: Pace;
  readonly outside: Pick<CrossRegionSources, "of" | "together">;
  readonly holders: Pick<Holders, "find" | "areSilent">;
  /** Whether the file has no store, so that only other workers can give it. */
  readonly isNowhereElse: (file: CachedFile) => boolean;
  readonly room: FillCapacity;
  readonly events: SourceEvents;
};

export class BlockSources {
  readonly #deps: SourceDependencies;
  readonly #origin: OriginReader;
  readonly #stuckUntilMs = new Map<WorkerId, number>();
  readonly #outsidePace = new SourcePace();
  readonly #cutOff: CutOffDependencies;

  constructor(dependencies: SourceDependencies) {
    const { clock, origin } = dependencies;
    this.#deps = dependencies;
    this.#origin = new OriginReader(dependencies);
    this.#cutOff = {
      clock,
      hasMaster: origin.hasMaster,
      heardMs: () => this.#origin.receivedMs,
      cutOffMs: origin.limits.cutOffMs,
    };
  }

  /** Takes the block, or what is missing of it, from a peer. */
  async fromPeer(resources: FillResources, question: PeerRequest): Promise<void> {
    const { members, events, peers } = this.#deps;
    const { fill } = resources;
    const { worker } = question;
    const address = members.blockAddress(worker, fill.block);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the list`);
    if (question.heldOnly && (this.#stuckUntilMs.get(worker) ?? 0) > this.#deps.clock.monotonicMs()) {
      throw new HeadpondError("unavailable", `worker ${worker} did not give what it holds`);
    }
    const mayWait = question.claimant !== undefined || question.elsewhere !== undefined;
    const slots = question.isOwn === true ? this.#deps.room.ownReads : this.#deps.room.peerReads;
    if (!mayWait) await this.#makeRoom(resources, slots);
    askAgainForTheLastByte(fill);
    const domain = question.elsewhere?.domain;
    let end: (() => void) | undefined;
    // Until the head arrives, the peer may itself be waiting for a long time.
    const onHead = async (): Promise<void> => {
      if (domain !== undefined) end = await beginEgress(this.#deps, fill, domain, false);
      await this.#makeRoom(resources, slots);
    };
    let checksum: Uint8Array = new Uint8Array(0);
    await this.#ask([fill], address, question, async (request, signal) => {
      const waiting = mayWait ? { onHead } : {};
      checksum = this.#checked(fill, worker, await peers.readBlock({ ...request, ...waiting }, fill, signal));
    }).finally(() => end?.());
    await resources.store(checksum);
    events.onPeerBlock(fill, worker, domain);
  }

  /** Takes claimed blocks that follow each other from a peer. `onBlock` is told of each that is whole and right, and when it is stored. Rejects if not all came. */
  async runFromPeer(
    runResources: readonly FillResources[],
    question: PeerRequest,
    onBlock: (resources: FillResources, stored: Promise<void>) => void,
  ): Promise<void> {
    const { members, peers, events } = this.#deps;
    const { worker } = question;
    const fills: readonly Fill[] = runResources.map(({ fill }) => fill);
    const [first] = fills as readonly [Fill];
    const address = members.blockAddress(worker, first.block);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the list`);
    await this.#ask(fills, address, question, (request, signal) =>
      peers.readRun(request, fills, signal, {
        onComing: (at) => this.#makeRoom(runResources[at] as FillResources, this.#deps.room.peerReads),
        onBlock: (at, claimed) => {
          const resources = runResources[at] as FillResources;
          const { fill } = resources;
          const stored = resources.store(this.#checked(fill, worker, claimed));
          fill.asking = undefined;
          onBlock(
            resources,
            stored.then(() => events.onPeerBlock(fill, worker)),
          );
        },
      }),
    );
  }

  async #makeRoom(resources: FillResources, slots: Slots): Promise<void> {
    const { fill } = resources;
    fill.awaitsResources = true;
    try {
      await resources.takeSlot(slots);
      await resources.takeBuffer();
    } finally {
      fill.awaitsResources = false;
    }
  }

  /**
   * Fetches the block into this region, from its under store or a cheaper region. `signal` aborts the attempt; received
   * bytes stay.
   */
  async fromOutside(resources: FillResources, signal?: AbortSignal): Promise<void> {
    const { fill } = resources;
    const { signal: end } = this.#deps.room;
    const attempt = new AbortController();
    const watchdog = watchCutOff(fill, this.#cutOff, attempt);
    try {
      await this.#fromSources(
        resources,
        AbortSignal.any([end, attempt.signal, ...(signal === undefined ? [] : [signal])]),
      );
    } catch (error) {
      if (end.aborted || signal?.aborted === true || fill.phase !== "filling") throw error;
      throw absentBlock(fill, error, this.#whereabouts(fill));
    } finally {
      watchdog.stop();
    }
  }

  async #fromSources(resources: FillResources, signal: AbortSignal): Promise<void> {
    const { fill } = resources;
    if (this.#deps.isNowhereElse(fill.file) && (await this.#fromBusyHolder(resources, signal))) return;
    const sources = await this.#deps.outside.of(fill.file, fill.block);
    if (sources.length === 1) return this.#fromOrigin(resources, signal);
    return fetchFromOutside(resources, {
      ...this.#deps,
      pace: this.#outsidePace,
      sources,
      together: this.#deps.outside.together(fill.file),
      signal,
      fromPeer: async (question) => {
        const domain = question.elsewhere?.domain;
        const leave = domain === undefined ? undefined : await enterBudget(this.#deps, fill, domain, signal);
        await this.fromPeer(resources, question).finally(leave);
      },
      fromOrigin: (ending) => this.#fromOrigin(resources, ending),
    });
  }

  /**
   * Retries holders that may only have been busy, for a file without an under store. False if the masters know no
   * holder in this region, or all failed for too long.
   */
  async #fromBusyHolder(resources: FillResources, signal: AbortSignal): Promise<boolean> {
    const { clock, holders } = this.#deps;
    const { fill } = resources;
    for (const endMs = clock.monotonicMs() + busyTimeoutMs; clock.monotonicMs() < endMs; ) {
      const workers = await holders.find(fill.file, fill.block, true);
      if (workers.length === 0 && !(await holders.areSilent(fill.file))) return false;
      if (await fromHolders(resources, workers, { sources: this, signal, request: { isOwn: true, signal } }))
        return true;
      await clock.sleep(busyPauseMs, signal);
    }
    return false;
  }

  #whereabouts({ file }: Fill): Whereabouts {
    const { members, origin, clock } = this.#deps;
    const away = this.#outsidePace.passedOver(clock.monotonicMs()).filter((source) => source !== "origin");
    const store = origin.nameOf(file.descriptor.mountId);
    return { domain: members.domain, away, hasMaster: origin.hasMaster(), store };
  }

  async #fromOrigin(resources: FillResources, signal: AbortSignal): Promise<void> {
    await this.#origin.read(resources, signal);
    this.#deps.events.onOriginBlock(resources.fill);
  }

  /** How long the file's under store may send nothing before a read fails. */
  silenceMs({ fill }: FillResources): Promise<number> {
    return this.#origin.silenceMs(fill.file.descriptor.mountId);
  }

  async #ask(
    fills: readonly Fill[],
    address: string,
    question: PeerRequest,
    read: (request: PeerBlockRequest, signal: AbortSignal) => Promise<void>,
  ): Promise<void> {
    const { members, peers, pace, room, egress } = this.#deps;
    const { worker, elsewhere } = question;
    const [first] = fills as readonly [Fill];
    for (const fill of fills) fill.asking = worker;
    const end = pace.wait(first.file.id);
    const onBytes = (bytes: number): void => {
      if (elsewhere !== undefined)
        egress.moved({ file: first.file.descriptor, from: elsewhere.domain, store: false, bytes, read: first });
    };
    try {
      const isWatched = question.claimant !== undefined && question.claimant !== worker;
      const request = {
        ...question,
        address,
        workersVersion: members.version,
        by: members.self,
        isSlow: pace.isSlow,
        isWatched,
        ...(elsewhere === undefined ? {} : { waiting: elsewhere.waiting, together: elsewhere.together, onBytes }),
      };
      await read(request, question.signal ? AbortSignal.any([room.signal, question.signal]) : room.signal);
      members.trust(worker);
    } catch (error) {
      const isStuck = question.heldOnly && isHeadpondError(error, "timeout");
      if (isStuck) this.#stuckUntilMs.set(worker, this.#deps.clock.monotonicMs() + stuckMs);
      const broken = fills.find(({ phase }) => phase === "filling");
      // Discard all bytes: it is unknown where corruption starts, and a hanging disk may have sent bad ones.
      if (isStuck || isHeadpondError(error, "corrupt")) broken?.rewind(0);
      // A broken stream may concern one block only: skip the peer for all blocks only if it fails a liveness probe.
      const isBroken = broken !== undefined && isHeadpondError(error, "unavailable", "timeout");
      if (isBroken && !(await peers.isAlive(address)) && !members.skipInterface(worker, address))
        members.suspect(worker);
      throw error;
    } finally {
      end();
      for (const fill of fills) if (fill.asking === worker) fill.asking = undefined;
    }
  }

  /** The checksum of the block as it is here, if it is the one that the peer claims. */
  #checked(fill: Fill, worker: WorkerId, claimed: Uint8Array): Uint8Array {
    const { events, logger } = this.#deps;
    const checksum = fill.digest();
    if (equalBytes(checksum, claimed)) return checksum;
    const { id } = fill.file;
    const what = { id, block: fill.block, worker };
    logger.error("a peer sent a block that does not match its checksum: fetching it from another source", what);
    events.onLie(fill, worker);
    throw new HeadpondError("corrupt", `block ${fill.block} of ${id} from ${worker} is damaged`);
  }
}
