/**
 * Shares the work of expensive file digests within a region. Of the workers that fetch a file together, the best ranked
 * one is its *verifier* and computes the digest. The others then compare their block checksums with the verifier's
 * (`GET /v1/digests`, docs/formats/blocks.md).
 *
 * No agreement is needed: workers with different views only duplicate work. A peer can confirm a file but never condemn
 * it. If the verifier disagrees, fails or is slow, the worker computes the digest itself.
 */

import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { hashText } from "../../base/rendezvous.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Members } from "../peers/members.ts";

export type PeerDigestLimits = {
  /** Each worker verifies smaller files itself. */
  readonly sharedBytesMin: number;
  /** How long a verifier holds a request for a file that it has not verified yet. */
  readonly pollMs: number;
  /** Further time after which a silent verifier counts as dead. */
  readonly responseTimeoutMs: number;
  /** How long to wait for a verifier that still lacks blocks, plus one `waitBytesPerSecond` time for the file. */
  readonly fetchWaitMs: number;
  /** How long to wait for a verifier in all, plus three `waitBytesPerSecond` times for the file. */
  readonly totalWaitMs: number;
  /** A pessimistic rate of computing a digest, which scales the waits with the size of the file. */
  readonly waitBytesPerSecond: number;
};

export const peerDigestLimits: PeerDigestLimits = {
  sharedBytesMin: 32 * MiB,
  pollMs: 500,
  responseTimeoutMs: 3000,
  fetchWaitMs: 1000,
  totalWaitMs: 10_000,
  waitBytesPerSecond: 512 * MiB,
};

/** Workers asked in turn when each relies on another. */
const referralsMax = 3;
const responseBytesMax = 4096;
/** How often the verifier of an arriving file is chosen again. */
const reviewMs = 100;

/** The response to `GET /v1/digests/<fileVersionId>`. */
export type DigestState =
  | { readonly state: "verified"; readonly fingerprint: string }
  | { readonly state: "fetching" | "computing" }
  | { readonly state: "deferred"; readonly verifier: WorkerId };

export type PeerDigestDependencies = {
  readonly clock: Clock;
  readonly members: Members;
  /** Not the client for control requests, whose few connections must not be held by waiting. */
  readonly http: Pick<HttpClient, "request">;
  readonly limits: PeerDigestLimits;
  /** Workers of this region that are known to fetch or cache the file. None: this worker verifies it. */
  readonly participants: (file: CachedFile) => readonly WorkerId[];
};

type Choice = {
  /** Outranks all others. */
  readonly preferred: WorkerId | undefined;
  /** The best ranked worker seen so far, so the final verifier has taken itself for the verifier from the start. */
  verifier: WorkerId;
  reviewedMs: number;
  /** A peer has failed to confirm the file. */
  isFinal: boolean;
};

export class PeerDigests {
  readonly #deps: PeerDigestDependencies;
  readonly #choices = new WeakMap<CachedFile, Choice>();

  constructor(dependencies: PeerDigestDependencies) {
    this.#deps = dependencies;
  }

  /** The peer that computes the file's digest. Undefined if this worker must. */
  verifierOf(file: CachedFile): WorkerId | undefined {
    const { clock, members, limits, participants } = this.#deps;
    if (file.descriptor.sizeBytes < limits.sharedBytesMin || isCheap(file)) return undefined;
    const choice = this.#choiceOf(file);
    const nowMs = clock.monotonicMs();
    if (!choice.isFinal && (file.isFull || nowMs - choice.reviewedMs >= reviewMs)) {
      choice.reviewedMs = nowMs;
      const seed = hashText(file.id, 0);
      const rank = (worker: WorkerId): number => (worker === choice.preferred ? 2 ** 32 : hashText(worker, seed));
      for (const worker of participants(file)) if (rank(worker) > rank(choice.verifier)) choice.verifier = worker;
    }
    return choice.verifier === members.self ? undefined : choice.verifier;
  }

  /**
   * Whether the verifier has verified a file with the same block checksums. All blocks must be present. After false,
   * this worker is the file's verifier.
   */
  async confirm(file: CachedFile, signal: AbortSignal): Promise<boolean> {
    const choice = this.#choiceOf(file);
    const theirs = await this.#awaitFingerprint(file, choice.verifier, signal);
    if (theirs !== undefined && file.isFull && theirs === fingerprint(file)) return true;
    choice.verifier = this.#deps.members.self;
    choice.isFinal = true;
    return false;
  }

  /** The response to a peer. Waits briefly for `check`, this worker's running check of the file. */
  async answer(file: CachedFile, check: Promise<void> | undefined, signal: AbortSignal): Promise<DigestState> {
    const { clock, limits } = this.#deps;
    const verifier = file.digestVerified ? undefined : this.verifierOf(file);
    if (verifier !== undefined) return { state: "deferred", verifier };
    if (!isVerified(file)) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = clock.timer(limits.pollMs, resolve);
      check?.then(resolve, resolve);
      await untilAborted(promise, signal).finally(() => timer.clear());
    }
    if (isVerified(file)) return { state: "verified", fingerprint: fingerprint(file) };
    return { state: file.isFull ? "computing" : "fetching" };
  }

  #choiceOf(file: CachedFile): Choice {
    return this.#choices.getOrInsertComputed(file, () => {
      const { members } = this.#deps;
      // The shards of a model have consecutive inode ids, so a load onto all workers spreads them evenly.
      const region = [members.self, ...members.peers()].sort();
      const preferred = region[file.descriptor.inodeId % region.length];
      return { preferred, verifier: members.self, reviewedMs: Number.NEGATIVE_INFINITY, isFinal: false };
    });
  }

  async #awaitFingerprint(file: CachedFile, first: WorkerId, signal: AbortSignal): Promise<string | undefined> {
    const { clock, members, limits } = this.#deps;
    const beganMs = clock.monotonicMs();
    const computeMs = (file.descriptor.sizeBytes / limits.waitBytesPerSecond) * 1000;
    for (let worker = first, referrals = 0; worker !== members.self && referrals <= referralsMax;) {
      const reply = await this.#ask(worker, file, signal);
      if (reply?.state === "verified") return reply.fingerprint;
      if (reply?.state === "deferred") {
        worker = reply.verifier;
        referrals++;
        continue;
      }
      const waitedMs = clock.monotonicMs() - beganMs;
      const isFetching = reply?.state === "fetching" && waitedMs < limits.fetchWaitMs + computeMs;
      const isComputing = reply?.state === "computing" && waitedMs < limits.totalWaitMs + 3 * computeMs;
      if (!isFetching && !isComputing) break;
    }
    return undefined;
  }

  /** Undefined for any failure. Callers only compare the fields of the result, so a malformed one confirms nothing. */
  async #ask(worker: WorkerId, file: CachedFile, signal: AbortSignal): Promise<DigestState | undefined> {
    const { members, http, limits } = this.#deps;
    const address = members.isInDomain(worker) ? members.address(worker) : undefined;
    if (address === undefined) return undefined;
    try {
      const response = await http.request({
        method: "GET",
        url: `http://${address}/v1/digests/${file.id}`,
        signal,
        connectTimeoutMs: limits.responseTimeoutMs,
        idleTimeoutMs: limits.pollMs + limits.responseTimeoutMs,
      });
      const text = await response.text(responseBytesMax);
      return response.status === 200 ? (JSON.parse(text) as DigestState) : undefined;
    } catch {
      signal.throwIfAborted();
      return undefined;
    }
  }
}

/** Whether computing the digest on arrival costs so little that every worker does it. */
function isCheap({ descriptor: { digest } }: CachedFile): boolean {
  return digest?.algorithm === "crc32" || digest?.algorithm === "crc32c";
}

/** The flag alone can lag behind a dropped block. */
function isVerified(file: CachedFile): boolean {
  return file.digestVerified && file.isComplete && !file.isGone;
}

/** SHA-256 of the expected digest, the layout and the list of block checksums. */
function fingerprint(file: CachedFile): string {
  const { digest, sizeBytes, blockSizeBytes } = file.descriptor;
  const checksums = new Uint8Array(file.blockCount * 8);
  for (let block = 0 as BlockIndex; block < file.blockCount; block++) checksums.set(file.checksum(block), block * 8);
  const head = `${digest?.algorithm} ${digest?.value} ${sizeBytes} ${blockSizeBytes}\n`;
  return new Digest("sha256").update(head).update(checksums).hex();
}
