/**
 * Connects a worker to the claim protocol: a session for each file that it loads, the tables of the files
 * that it coordinates, and the transport to other coordinators.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { loadPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { Logger } from "../../io/logger.ts";
import { descriptorHeader } from "../../rpc/worker-service.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { ForeignLoads, foreignLoadsLimits } from "../claims/foreign-loads.ts";
import { ClaimService, type ClaimServiceLimits } from "../claims/service.ts";
import {
  ClaimSession,
  type ClaimSessionDependencies,
  type ClaimSessionLimits,
  type SessionUser,
} from "../claims/session.ts";
import {
  type ClaimReply,
  type ClaimRequest,
  claimBodyBytesMax,
  parseClaimRequest,
  parseRelayRequest,
} from "../claims/wire.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { PeerClient } from "../fetch/peer-client.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import { Liveness, livenessLimits } from "../peers/liveness.ts";
import type { Members } from "../peers/members.ts";

/** The load starts the block with its own priority, which applies if it is higher. */
const claimPriority = loadPriority(0);

export type ClaimsLimits = {
  /** If off, loads fetch blocks from their owners, as readers do. */
  readonly isOn: boolean;
  readonly service: ClaimServiceLimits;
  readonly session: ClaimSessionLimits;
  /** Files with fewer blocks come from their blocks' owners. */
  readonly blocksMin: number;
};

export type ClaimsDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly peers: PeerClient;
  readonly descriptors: Descriptors;
  readonly incarnation: string;
  readonly limits: ClaimsLimits;
  /** Workers of this region that have blocks of the file. */
  readonly holders: (file: CachedFile) => Promise<ReadonlyMap<WorkerId, BlockBitmap>>;
};

export class Claims {
  readonly service: ClaimService;
  readonly #deps: ClaimsDependencies;
  readonly #liveness: Liveness;
  readonly #foreign: ForeignLoads;
  readonly #sessions = new Map<CachedFile, ClaimSession>();
  readonly #endings = new Set<Promise<void>>();
  #begun = 0;
  #closed = false;

  constructor(dependencies: ClaimsDependencies) {
    this.#deps = dependencies;
    const { clock, members, incarnation, limits } = dependencies;
    this.#liveness = new Liveness({
      clock,
      limits: livenessLimits,
      probe: async (worker) => {
        const address = members.address(worker);
        return address === undefined ? "refuses" : dependencies.peers.probe(address, worker);
      },
    });
    this.#foreign = new ForeignLoads({
      clock,
      limits: foreignLoadsLimits,
      begin: (file) => this.#session(file, { asks: true, inFlight: () => [], isStarted: () => true, start: () => {} }),
    });
    this.service = new ClaimService({
      clock,
      members,
      incarnation,
      limits: limits.service,
      liveness: this.#liveness,
    });
  }

  /** Whether a load of the file uses claims. */
  areFor(file: Pick<CachedFile, "blockCount">): boolean {
    const { limits } = this.#deps;
    return limits.isOn && !this.#closed && file.blockCount >= limits.blocksMin;
  }

  /** Whether other workers of the region could take part in such a load. */
  canShare(file: CachedFile): boolean {
    return this.areFor(file) && this.#deps.members.peers().length > 0;
  }

  /** The session of a file that this worker loads. */
  of(file: CachedFile): ClaimSession | undefined {
    return this.#sessions.get(file);
  }

  /** Fetches the file's blocks by claims until `end`. */
  begin(
    file: CachedFile,
    user: SessionUser,
    fetcher: Pick<Fetcher, "inFlight" | "isClaimInFlight" | "startRun">,
  ): ClaimSession {
    const session = this.#session(file, {
      ...user,
      inFlight: () => fetcher.inFlight(file),
      isStarted: (block) => fetcher.isClaimInFlight(file, block),
      start: (blocks) => void fetcher.startRun(file, blocks, { priority: claimPriority, waiter: "load" }),
    });
    this.#sessions.set(file, session);
    return session;
  }

  async end(file: CachedFile): Promise<void> {
    const session = this.#sessions.get(file);
    this.#sessions.delete(file);
    if (session === undefined) return;
    const ending = session.close().finally(() => this.#endings.delete(ending));
    this.#endings.add(ending);
    await ending;
  }

  /** A session that observes a load of the file by other workers, if there is one. */
  async elsewhere(file: CachedFile): Promise<ClaimSession | undefined> {
    return this.canShare(file) ? this.#foreign.find(file) : undefined;
  }

  /** `POST /v1/claims/<fileVersionId>`. */
  async serve(request: HttpRequest, response: HttpResponse, idText: string): Promise<void> {
    const { id } = parseFileVersionId(idText);
    const file = await this.#deps.descriptors.find(id, request.headers[descriptorHeader]);
    const asked = parseClaimRequest(await request.json(claimBodyBytesMax));
    response.json(200, await this.service.report(file, asked, request.signal));
  }

  /** `GET /v1/claims/<fileVersionId>`. */
  async serveRelay(request: HttpRequest, response: HttpResponse, idText: string): Promise<void> {
    const { id } = parseFileVersionId(idText);
    const asked = parseRelayRequest(request.query);
    const [, session] = [...this.#sessions].find(([file]) => file.id === id) ?? [];
    if (session === undefined) throw new HeadpondError("not-found", `${id} is not being loaded on this worker`);
    response.json(200, await session.relay.serve(asked, request.signal));
  }

  async close(): Promise<void> {
    this.#closed = true;
    const sessions = [...this.#sessions.values()];
    this.#sessions.clear();
    await this.#foreign.close();
    await Promise.all([this.service.close(), ...this.#endings, ...sessions.map((session) => session.close())]);
  }

  #session(
    file: CachedFile,
    part: Pick<ClaimSessionDependencies, "asks" | "inFlight" | "isStarted" | "start" | keyof SessionUser>,
  ): ClaimSession {
    const { members, clock, logger, limits, holders, peers } = this.#deps;
    return new ClaimSession({
      name: `${this.#deps.incarnation.slice(0, 40)}/${++this.#begun}`,
      file,
      members,
      clock,
      logger,
      limits: limits.session,
      ask: (worker, request, signal) => this.#ask(worker, file, request, signal),
      askNeighbour: async (worker, request, signal) =>
        peers.relayedClaims(this.#address(worker), file, request, signal),
      liveness: this.#liveness,
      holders: () => holders(file),
      ...part,
    });
  }

  async #ask(worker: WorkerId, file: CachedFile, request: ClaimRequest, signal: AbortSignal): Promise<ClaimReply> {
    const { members, peers } = this.#deps;
    if (worker === members.self) return this.service.report(file.descriptor, request, signal);
    return peers.claim(this.#address(worker), file, request, signal);
  }

  #address(worker: WorkerId): string {
    const address = this.#deps.members.address(worker);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the worker list`);
    return address;
  }
}
