/**
 * Single fetch attempts from each kind of source: a peer, a holder, or the under store. The caller handles failures.
 */

import { present } from "../../base/assert.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { isOverBudget } from "../egress/allowances.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillCapacity, FillResources } from "../fill/resources.ts";
import { type OnBlock, Run } from "../fill/run.ts";
import { absentBlock, type CutOffDependencies, type Whereabouts, watchCutOff } from "../origin/cut-off.ts";
import { beginEgress, enterBudget, OriginReader, type OriginReaderDependencies } from "../origin/reader.ts";
import type { PeerBandwidth } from "../peers/bandwidth.ts";
import type { Holders } from "../peers/holders.ts";
import type { Members } from "../peers/members.ts";
import type { Pace } from "../peers/pace.ts";
import { SourcePace } from "../peers/source-pace.ts";
import { fetchFromOutside } from "./cross-region-fetch.ts";
import type { CrossRegionSources } from "./cross-region-sources.ts";
import { fromHolders } from "./from-holders.ts";
import type { BlockResponse, PeerBlockRequest, PeerClient } from "./peer-client.ts";
import type { PeerRequest } from "./peer-request.ts";

/** How long a holder that failed to deliver a cached block is not asked for it again. */
const stuckMs = 60_000;
/** For a file without an under store: how long busy holders are retried, and the delay between rounds. */
const busyTimeoutMs = 15_000;
const busyPauseMs = 200;

const faults = {
  short: "is incomplete",
  long: "is followed by more bytes than were requested",
  mismatch: "is damaged",
  "no-checksum": "came without its checksum",
} as const;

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
  readonly bandwidth: PeerBandwidth;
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
    await runOfOne((onBlock) => this.runFromPeer([resources], question, onBlock));
  }

  /** Takes consecutive blocks from a peer, by one request. Rejects if not all came. */
  async runFromPeer(blocks: readonly FillResources[], question: PeerRequest, onBlock: OnBlock): Promise<void> {
    const { members, events, peers, room, clock } = this.#deps;
    const { worker } = question;
    const fills = blocks.map(({ fill }) => fill);
    const [first] = fills as [Fill];
    const address = members.blockAddress(worker, first.block);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the list`);
    if (question.heldOnly && (this.#stuckUntilMs.get(worker) ?? 0) > clock.monotonicMs()) {
      throw new HeadpondError("unavailable", `worker ${worker} did not give what it holds`);
    }
    const domain = question.elsewhere?.domain;
    const begin = async (run: Run): Promise<void> => {
      run.awaitsResources = true;
      await run.begin(question.isOwn === true ? room.ownReads : room.peerReads).finally(() => {
        run.awaitsResources = false;
      });
    };
    const onVerified: OnBlock = (resources, stored) => {
      resources.fill.asking = undefined;
      onBlock(
        resources,
        stored.then(() => events.onPeerBlock(resources.fill, worker, domain)),
      );
    };
    // A peer that may itself be waiting for the blocks is given no resources until its head arrives.
    const mayWait = question.claimant !== undefined || domain !== undefined || blocks.length > 1;
    if (!mayWait) await begin(new Run(blocks, onVerified));
    first.keepLastByteMissing();
    await this.#ask(fills, address, question, (request, signal) =>
      peers.readBlocks(request, fills, signal, async (answer) => {
        const run = new Run(blocks.slice(0, answer.blockCount), onVerified);
        const endEgress = domain === undefined ? undefined : await beginEgress(this.#deps, first, domain, false);
        try {
          await begin(run);
          await this.#receive(run, answer, worker);
        } finally {
          run.end();
          endEgress?.();
        }
        if (answer.blockCount === blocks.length) return;
        throw new HeadpondError("not-found", `${worker} gave ${answer.blockCount} of ${blocks.length} blocks`);
      }),
    );
  }

  async #receive(run: Run, { response, checksums, signal, onBytes }: BlockResponse, worker: WorkerId): Promise<void> {
    const { events, logger, bandwidth, members, peers } = this.#deps;
    const outcome = await run.receive(response, {
      checksums,
      endsBody: true,
      stepBytes: bandwidth.receiving.stepBytes,
      signal,
      onBytes: (bytes) => {
        onBytes(bytes);
        const paced = bandwidth.receiving.take(bytes, () => run.priority, signal);
        if (paced !== undefined) run.awaitsResources = true;
        return paced?.finally(() => (run.awaitsResources = false));
      },
    });
    if (outcome === "complete") return;
    const { block, file } = run.current;
    if (outcome === "mismatch") {
      const what = { id: file.id, block, worker };
      logger.error("a peer sent a block that does not match its checksum: fetching it from another source", what);
      events.onLie(run.current, worker);
      const address = members.address(worker);
      // Before the next attempt, which may go to the same peer.
      if (address !== undefined) await peers.reportDamage(address, run.current);
    }
    throw new HeadpondError("corrupt", `block ${block} of ${file.id} from ${worker} ${faults[outcome]}`);
  }

  /**
   * Fetches the block into this region, from its under store or a cheaper region. `signal` aborts the attempt; received
   * bytes stay.
   */
  fromOutside(resources: FillResources, signal?: AbortSignal): Promise<void> {
    const { fill } = resources;
    return this.#untilCutOff(
      fill,
      () => fill.phase === "filling",
      signal,
      (both) => this.#fromSources(resources, both),
    );
  }

  /**
   * Reads consecutive blocks from their under store, by one request. Rejects if the store fails. Resolves without all of
   * them if they must be fetched one by one: other regions may have them, or a budget or the disk refuses the run.
   */
  async runFromOrigin(blocks: readonly FillResources[], signal: AbortSignal, onBlock: OnBlock): Promise<void> {
    const { isNowhereElse, outside } = this.#deps;
    const run = this.#originRun(blocks, onBlock);
    if (isNowhereElse(run.file)) return;
    const sources = await Promise.all(blocks.map(({ fill }) => outside.of(fill.file, fill.block)));
    if (sources.some(({ length }) => length > 1)) return;
    try {
      await this.#untilCutOff(
        run,
        () => !run.isComplete,
        signal,
        (both) => this.#origin.read(run, both),
      );
    } catch (error) {
      if (!run.isComplete && !run.hasDiskFailed && !isOverBudget(toHeadpondError(error))) throw error;
    } finally {
      run.end();
    }
  }

  /** Ends `read` early if the region is cut off, and adds what else is unreachable to its error. */
  async #untilCutOff(
    transfer: Fill | Run,
    isMissing: () => boolean,
    signal: AbortSignal | undefined,
    read: (signal: AbortSignal) => Promise<void>,
  ): Promise<void> {
    const { signal: end } = this.#deps.room;
    const attempt = new AbortController();
    const watchdog = watchCutOff(transfer, this.#cutOff, attempt);
    try {
      await read(AbortSignal.any([end, attempt.signal, ...(signal === undefined ? [] : [signal])]));
    } catch (error) {
      if (end.aborted || signal?.aborted === true || !isMissing()) throw error;
      throw absentBlock(transfer, error, this.#whereabouts(transfer.file));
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

  #whereabouts(file: CachedFile): Whereabouts {
    const { members, origin, clock } = this.#deps;
    const away = this.#outsidePace.passedOver(clock.monotonicMs()).filter((source) => source !== "origin");
    const store = origin.nameOf(file.descriptor.mountId);
    return { domain: members.domain, away, hasMaster: origin.hasMaster(), store };
  }

  #fromOrigin(resources: FillResources, signal: AbortSignal): Promise<void> {
    return runOfOne((onBlock) => this.#origin.read(this.#originRun([resources], onBlock), signal));
  }

  #originRun(blocks: readonly FillResources[], onBlock: OnBlock): Run {
    return new Run(blocks, (resources, stored) =>
      onBlock(
        resources,
        stored.then(() => this.#deps.events.onOriginBlock(resources.fill)),
      ),
    );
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
}

/** Resolves when the block of `transfer` is stored. An error after the block was verified does not matter. */
async function runOfOne(transfer: (onBlock: OnBlock) => Promise<void>): Promise<void> {
  let result: Promise<void> | undefined;
  try {
    await transfer((_resources, stored) => {
      stored.catch(() => {});
      result = stored;
    });
  } catch (error) {
    if (result === undefined) throw error;
  }
  await present(result, "a block of a complete run");
}
