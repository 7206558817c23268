/**
 * Names the cause for which a read waits, from the state of the block that it needs. A block that is late from a peer
 * may be late at that peer too, so the peer is asked for its own cause (`GET /v1/waits`, docs/formats/blocks.md): a
 * slow origin is then not reported as a slow peer.
 */

import { Compile } from "typebox/schema";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { WorkerLimit } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type BlockIndex, type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import {
  errorCauses,
  type FailedRead,
  isKnownCause,
  limitCauses,
  ReadCause,
  waitLimits,
} from "../../base/status/waits.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { PendingRead } from "../../io/read-waits.ts";
import { pathParameter, pathQuery } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { Fill } from "../fill/fill.ts";
import type { OriginShares } from "../origin/shares.ts";
import type { Members } from "../peers/members.ts";
import type { FileDigests } from "../verify/file-digest.ts";

export const readCauseLimits = {
  /** A read that has no file yet counts as waiting after this long. */
  metadataMs: 1000,
  /** A block is late, and its source slow, once a read has waited this long for it. */
  lateMs: 200,
  /** A peer is asked for its cause at most this often per file, and must respond within it. */
  askPeerMs: 1000,
  /** How long a late block, or a peer's response, also explains the following blocks of its file. */
  verdictMs: 3000,
  /** How long a failed attempt explains a wait in which no bytes arrive. */
  failureMs: 10_000,
  /** Files of loads that are examined per heartbeat. */
  loadFilesMax: 2,
  /** Files whose failures and verdicts are remembered. */
  filesMax: 1000,
} as const;

export type ReadCausesDependencies = {
  readonly clock: Clock;
  readonly cache: Pick<BlockCache, "get" | "passThrough">;
  readonly fetcher: Pick<Fetcher, "current" | "isReady" | "inFlight" | "waitsForDisk">;
  readonly digests: Pick<FileDigests, "isPending" | "isAwaited">;
  readonly origins: Pick<OriginShares, "of">;
  readonly failures: Pick<ReadFailures, "get" | "ofOrigin">;
  readonly members: Pick<Members, "address">;
  readonly http: Pick<HttpClient, "request">;
  readonly hasLeader: () => boolean;
  /** The resource of this worker that is saturated. */
  readonly limit: () => WorkerLimit | undefined;
};

/** A failure concerns one of the paths of a content. */
type Named = { readonly id: FileVersionId; readonly path: string | undefined };

const checkCause = Compile(ReadCause);
const replyBytesMax = 16 * 1024;

/** The last failed attempt to fetch each file, which a read may be waiting out. */
export class ReadFailures {
  readonly #causes: BoundedMap<string, ReadCause>;

  constructor(clock: Clock) {
    this.#causes = expiring(clock, readCauseLimits.failureMs);
  }

  note(file: Named & { readonly path: Path }, error: unknown): void {
    const cause = causeOfError(error);
    if (cause !== undefined) this.#causes.set(keyOf(file), cause);
  }

  get(file: Named): ReadCause | undefined {
    return this.#causes.get(keyOf(file));
  }

  /** The latest last. */
  ofOrigin(): FailedRead[] {
    return [...this.#causes].flatMap(([key, { cause, detail: error = "" }]) =>
      cause === "origin-error" ? { path: key.slice(key.indexOf(" ") + 1) as Path, error } : [],
    );
  }
}

export class ReadCauses {
  readonly #deps: ReadCausesDependencies;
  /** When a sample first found a read waiting for each block. */
  readonly #seenMs = new WeakMap<Fill, number>();
  /** By file: the cause of its last late block, from the origin and from peers. */
  readonly #verdicts: Readonly<Record<"origin" | "peer", BoundedMap<string, ReadCause>>>;
  readonly #asked: BoundedMap<string, true>;

  constructor(dependencies: ReadCausesDependencies) {
    const { clock } = dependencies;
    const { verdictMs, askPeerMs } = readCauseLimits;
    this.#deps = dependencies;
    this.#verdicts = { origin: expiring(clock, verdictMs), peer: expiring(clock, verdictMs) };
    this.#asked = expiring(clock, askPeerMs);
  }

  explain({ file, position, startMs, error }: PendingRead): ReadCause | undefined {
    const { clock, hasLeader } = this.#deps;
    if (file !== undefined) {
      const block = position === undefined ? undefined : Math.floor(position / file.blockSizeBytes);
      return this.ofFile(file.id, block as BlockIndex | undefined, file.path);
    }
    if (clock.monotonicMs() - startMs < readCauseLimits.metadataMs) return undefined;
    return hasLeader() ? (causeOfError(error) ?? { cause: "metadata-slow" }) : { cause: "no-leader" };
  }

  /** Undefined if the failure is the client's own, such as a request for a missing file. */
  explainFailure({ file, error }: PendingRead): ReadCause | undefined {
    const found = causeOfError(error);
    const cause = file !== undefined || found?.cause === "origin-error" ? found : undefined;
    // Metadata and a budget's allowances come from the leader.
    const needsLeader = file === undefined || cause?.cause === "budget";
    return needsLeader && !this.#deps.hasLeader() ? { cause: "no-leader" } : cause;
  }

  /** The peer that holds back one of the first of these files, which are being loaded. */
  slowPeer(files: readonly FileVersionId[]): WorkerId | undefined {
    return files
      .slice(0, readCauseLimits.loadFilesMax)
      .map((id) => this.ofFile(id)?.peer)
      .find((peer) => peer !== undefined);
  }

  failedReads(): FailedRead[] {
    return this.#deps.failures.ofOrigin().slice(-waitLimits.failedReadsReportedMax);
  }

  /** Without `block`: of the first block that is being fetched. */
  ofFile(id: FileVersionId, block?: BlockIndex, path?: string): ReadCause | undefined {
    const { cache, fetcher, digests, failures } = this.#deps;
    const file = cache.get(id) ?? cache.passThrough(id);
    const named = { id, path: path ?? file?.descriptor.path };
    if (file === undefined) return failures.get(named);
    const needed = block ?? firstInFlight(fetcher, file);
    if (needed === undefined || needed >= file.blockCount || fetcher.isReady(file, needed)) {
      const isWithheld = needed === undefined ? file.isFull : digests.isAwaited(id);
      return isWithheld && digests.isPending(file) ? { cause: "verifying" } : undefined;
    }
    const fill = fetcher.current(file, needed);
    const failure = file.has(needed) || (fill?.filledBytes ?? 0) > 0 ? undefined : failures.get(named);
    if (fill?.phase !== "filling") return failure;
    return file.has(needed) ? { cause: "verifying" } : this.#ofFill(fill, named, failure);
  }

  /** Responds with this worker's cause for a block, or with 204 if it is not waiting for it. */
  serve(request: HttpRequest, response: HttpResponse, idText: string): void {
    const block = request.query.get("block") ?? "";
    if (!/^\d{1,9}$/.test(block)) throw new HeadpondError("invalid", "the parameter block must be a block number");
    const cause = this.ofFile(
      parseFileVersionId(idText).id,
      Number(block) as BlockIndex,
      request.query.get(pathParameter) ?? undefined,
    );
    if (cause === undefined) response.empty(204);
    else response.json(200, cause);
  }

  #ofFill(fill: Fill, named: Named, failure: ReadCause | undefined): ReadCause {
    const { clock, fetcher, origins, hasLeader, limit } = this.#deps;
    const { file, asking: peer } = fill;
    const nowMs = clock.monotonicMs();
    const seenMs = this.#seenMs.get(fill) ?? nowMs;
    this.#seenMs.set(fill, seenMs);
    const isLate = nowMs - seenMs >= readCauseLimits.lateMs;
    const share = peer === undefined ? origins.of(file.descriptor.mountId) : undefined;
    if (share?.isThrottled === true) return { cause: "origin-throttled" };
    if (failure !== undefined) return failure;
    // Rate limits are leased from the leader.
    if (share?.limits.requests === 0 && !hasLeader()) return { cause: "no-leader" };
    if (fill.isOvertaken) return { cause: "queued" };
    const saturated = limit();
    if (saturated !== undefined && saturated !== "origin") return { cause: limitCauses[saturated] };
    // A fill without a ring has no read slot yet. Blocks keep their slots until they are written.
    if (isLate && (fill.awaitsResources || fill.ring === undefined) && fetcher.waitsForDisk) return { cause: "disk" };
    if (isLate && fill.awaitsResources) return { cause: "queued" };
    if (peer !== undefined) {
      if (isLate && !this.#asked.has(keyOf(named))) void this.#askPeer(peer, fill, named);
      return this.#verdicts.peer.get(keyOf(named)) ?? { cause: "transferring" };
    }
    if (!fill.readsOrigin) return { cause: isLate ? "queued" : "transferring" };
    if (isLate || saturated === "origin") this.#verdicts.origin.set(file.id, { cause: "origin-slow" });
    return this.#verdicts.origin.get(file.id) ?? { cause: "transferring" };
  }

  async #askPeer(peer: WorkerId, fill: Fill, named: Named): Promise<void> {
    const { members, http } = this.#deps;
    const { file, block } = fill;
    const timeoutMs = readCauseLimits.askPeerMs;
    this.#asked.set(keyOf(named), true);
    let verdict: ReadCause = { cause: "peer-slow", peer };
    try {
      const url = `http://${members.address(peer)}/v1/waits/${file.id}?${new URLSearchParams({ block: String(block), ...pathQuery(named.path) })}`;
      const response = await http.request({
        method: "GET",
        url,
        connectTimeoutMs: timeoutMs,
        idleTimeoutMs: timeoutMs,
      });
      const text = await response.text(replyBytesMax);
      const own: unknown = response.status === 200 ? JSON.parse(text) : undefined;
      if (checkCause.Check(own) && isKnownCause(own)) verdict = isOfWorker(own) ? verdict : own;
      // The peer may have received the block only after the request was sent.
      else if (fill.phase !== "filling") return;
    } catch {
      // A peer that does not respond is slow.
    }
    this.#verdicts.peer.set(keyOf(named), verdict);
  }
}

function keyOf({ id, path }: Named): string {
  return `${id} ${path}`;
}

/** Whether the cause lies in the worker that reports it, which for other workers makes it a slow peer. */
function isOfWorker({ cause }: ReadCause): boolean {
  return cause === "disk" || cause === "cpu" || cause === "network" || cause === "verifying";
}

function firstInFlight(fetcher: Pick<Fetcher, "inFlight" | "isReady">, file: CachedFile): BlockIndex | undefined {
  const missing = fetcher.inFlight(file).filter(({ block }) => !fetcher.isReady(file, block));
  return missing.length === 0 ? undefined : (Math.min(...missing.map(({ block }) => block)) as BlockIndex);
}

function causeOfError(thrown: unknown): ReadCause | undefined {
  if (thrown === undefined) return undefined;
  const { code, message, details } = toHeadpondError(thrown);
  const detail = message.slice(0, waitLimits.detailCharactersMax);
  const budget = details?.["budget"];
  if (typeof budget === "string") return { cause: "budget", detail, budget };
  const cause = code === "compacted" ? "changed" : errorCauses[code];
  return cause === undefined ? undefined : { cause, detail, ...defined({ problem: details?.problem }) };
}

function expiring<Value>(clock: Clock, afterMs: number): BoundedMap<string, Value> {
  return new BoundedMap({
    entriesMax: readCauseLimits.filesMax,
    expiry: { afterMs, nowMs: () => clock.monotonicMs() },
  });
}
