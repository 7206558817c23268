/** Makes one request to another worker for consecutive blocks, and records what its outcome says about that worker. */

import { encodingName } from "../../base/codec/frames.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { encodingHeader } from "../../rpc/worker-service.ts";
import { type EgressDependencies } from "../egress/read-admission.ts";
import { type EncodedRead, type EncodedReads, UnusableBase } from "../encoding/encoded-reads.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillCapacity, FillResources } from "../fill/resources.ts";
import { type OnBlock, type ReceiveOptions, Run } from "../fill/run.ts";
import { type ManifestChecks } from "../origin/differing-blocks.ts";
import { admissionOf, announce } from "../origin/reader.ts";
import type { PeerBandwidth } from "../peers/bandwidth.ts";
import type { Members } from "../peers/members.ts";
import type { ThroughputMonitor } from "../peers/throughput-monitor.ts";
import type { BlockResponse, PeerClient } from "./peer-client.ts";
import type { PeerSource } from "./source.ts";

/** How long a holder that failed to deliver a cached block is not asked for it again. */
const stuckMs = 60_000;

const faults = {
  short: "is incomplete",
  long: "is followed by more bytes than were requested",
  mismatch: "is damaged",
  "no-checksum": "came without its checksum",
} as const;

export type PeerReaderDependencies = EgressDependencies & {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly peers: PeerClient;
  readonly throughput: ThroughputMonitor;
  readonly bandwidth: PeerBandwidth;
  readonly encodedReads: EncodedReads;
  readonly manifests?: Pick<ManifestChecks, "recheck">;
  readonly events: {
    /** `domain` is set if the block came from another region. */
    readonly onPeerBlock: (fill: Fill, worker: WorkerId, domain?: PriceLocation) => void;
    readonly onChecksumMismatch: (fill: Fill, worker: WorkerId) => void;
  };
};

export class PeerReader {
  readonly #deps: PeerReaderDependencies;
  readonly #capacity: FillCapacity;
  readonly #stuckUntilMs = new Map<WorkerId, number>();

  constructor(dependencies: PeerReaderDependencies, capacity: FillCapacity) {
    this.#deps = dependencies;
    this.#capacity = capacity;
  }

  /** The peer may send fewer blocks than were requested, but at least one. */
  async read(blocks: readonly FillResources[], source: PeerSource, onBlock: OnBlock): Promise<void> {
    if (source.elsewhere === undefined) return this.#read(blocks, source, onBlock, undefined);
    const [first] = blocks as readonly [FillResources];
    // Each unusable base is left out of the next offer, and the bytes received so far stay.
    for (;;) {
      const encoded = await this.#deps.encodedReads.begin(first.fill.file, {
        from: source.elsewhere.domain,
        store: false,
      });
      try {
        return await this.#read(encoded === undefined ? blocks : [first], source, onBlock, encoded);
      } catch (error) {
        if (!(error instanceof UnusableBase)) throw error;
      } finally {
        encoded?.release();
      }
    }
  }

  async #read(
    blocks: readonly FillResources[],
    source: PeerSource,
    onBlock: OnBlock,
    encoded: EncodedRead | undefined,
  ): Promise<void> {
    const { members, events, clock } = this.#deps;
    const { worker, elsewhere } = source;
    const fills = blocks.map(({ fill }) => fill);
    const [first] = fills as [Fill];
    const address = members.blockAddress(worker, first.block);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the worker list`);
    if (source.heldOnly === true && (this.#stuckUntilMs.get(worker) ?? 0) > clock.monotonicMs()) {
      throw new HeadpondError("unavailable", `worker ${worker} did not deliver a block that it has cached`);
    }
    const begin = async (run: Run): Promise<void> => {
      run.awaitsResources = true;
      await run.begin(source.isOwn === true ? this.#capacity.ownReads : this.#capacity.peerReads).finally(() => {
        run.awaitsResources = false;
      });
    };
    const onVerified: OnBlock = (resources, stored) => {
      resources.fill.asking = undefined;
      const counted = stored.then(() => events.onPeerBlock(resources.fill, worker, elsewhere?.domain));
      onBlock(resources, counted);
    };
    using admission =
      elsewhere &&
      admissionOf(this.#deps, first, { from: elsewhere.domain, store: false, signal: elsewhere.budgetSignal });
    if (admission !== undefined) await admission.reserve();
    // A peer that may itself be waiting for the blocks is given no resources until its head arrives.
    const mayWait = source.claimant !== undefined || elsewhere !== undefined || blocks.length > 1;
    if (!mayWait) await begin(new Run(blocks, onVerified));
    first.keepLastByteMissing();
    await this.#request(fills, address, source, encoded, async (response) => {
      const run = new Run(blocks.slice(0, response.blockCount), onVerified);
      if (admission !== undefined) await announce(admission, first);
      try {
        await begin(run);
        await this.#receive(run, response, worker, encoded);
      } finally {
        run.end();
      }
    });
  }

  async #receive(run: Run, blocks: BlockResponse, worker: WorkerId, encoded: EncodedRead | undefined): Promise<void> {
    const { response, checksums, signal, onBytes } = blocks;
    const { events, logger, bandwidth, members, peers } = this.#deps;
    const limitRate = (bytes: number): Promise<void> | undefined => {
      const paced = bandwidth.receiving.take(bytes, () => run.priority, signal, run.team);
      if (paced !== undefined) run.awaitsResources = true;
      return paced?.finally(() => (run.awaitsResources = false));
    };
    const options: ReceiveOptions = {
      checksums,
      endsBody: true,
      stepBytes: bandwidth.receiving.stepBytes,
      signal,
      onBytes: (bytes) => {
        onBytes(bytes);
        return limitRate(bytes);
      },
    };
    const isEncoded = encoded !== undefined && response.headers[encodingHeader] === encodingName;
    const outcome = await (isEncoded ? encoded.receive(run, response, options) : run.receive(response, options));
    if (outcome === "complete") return;
    const { block, file } = run.current;
    // The peer may have learned earlier that the file has changed since its manifest.
    const wasPublished = outcome === "mismatch" && file.published !== undefined;
    const hasChanged = wasPublished && (await this.#deps.manifests?.recheck(file))?.state === "none";
    if (outcome === "mismatch" && !hasChanged) {
      const what = { id: file.id, block, worker };
      logger.error("a peer sent a block that does not match its checksum: fetching it from another source", what);
      events.onChecksumMismatch(run.current, worker);
      const address = members.address(worker);
      // Before the next attempt, which may go to the same peer.
      if (address !== undefined) await peers.reportDamage(address, run.current);
    }
    throw new HeadpondError("corrupt", `block ${block} of ${file.id} from ${worker} ${faults[outcome]}`);
  }

  async #request(
    fills: readonly Fill[],
    address: string,
    source: PeerSource,
    encoded: EncodedRead | undefined,
    receive: (response: BlockResponse) => Promise<void>,
  ): Promise<void> {
    const { members, peers, throughput, egress, clock } = this.#deps;
    const { worker, elsewhere } = source;
    const [first] = fills as readonly [Fill];
    const { signal: closing } = this.#capacity;
    const signal = source.signal === undefined ? closing : AbortSignal.any([closing, source.signal]);
    const onBytes = (bytes: number): void => {
      if (elsewhere === undefined) return;
      egress.moved({ file: first.file.descriptor, from: elsewhere.domain, store: false, bytes, read: first });
    };
    for (const fill of fills) fill.asking = worker;
    const endWait = throughput.wait(first.file.id);
    try {
      const request = {
        ...source,
        address,
        workersVersion: members.version,
        by: members.self,
        isSlow: throughput.isSlow,
        bases: encoded?.bases.map(({ id }) => id),
        isWatched: source.claimant !== undefined && source.claimant !== worker,
        ...(elsewhere === undefined ? {} : { waiting: elsewhere.waiting, together: elsewhere.together, onBytes }),
      };
      await peers.readBlocks(request, fills, signal, receive);
      members.trust(worker);
    } catch (error) {
      const isStuck = source.heldOnly === true && isHeadpondError(error, "timeout");
      if (isStuck) this.#stuckUntilMs.set(worker, clock.monotonicMs() + stuckMs);
      const broken = fills.find(({ phase }) => phase === "filling");
      // Discard all bytes: it is unknown where corruption starts, and a hanging disk may have sent bad ones.
      if (isStuck || isHeadpondError(error, "corrupt")) broken?.rewind(0);
      // A broken stream may concern one block only: skip the peer for all blocks only if it fails a liveness probe.
      const isBroken = broken !== undefined && isHeadpondError(error, "unavailable", "timeout");
      if (isBroken && !(await peers.isAlive(address, worker)) && !members.skipInterface(worker, address))
        members.suspect(worker);
      throw error;
    } finally {
      endWait();
      for (const fill of fills) if (fill.asking === worker) fill.asking = undefined;
    }
  }
}
