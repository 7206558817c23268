/**
 * Verifies the digest of a whole file, if its under store provides one, and records a match in the index. The worker
 * computes the digest while the file arrives (`local-digest.ts`), or relies on the one worker of its region that does
 * (`peer-digests.ts`). Only its own result counts as a mismatch. Then all blocks are dropped, and
 * `cache/damage-records.ts` decides what follows. A mismatch is noted once per transfer, however many readers wait.
 *
 * A file whose blocks have matched a manifest needs no digest, if the manifest covers it (`ManifestEntries.covers`).
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type BlockIndex, type FileVersionId, parseFileVersionId } from "../../base/ids.ts";
import { addToCount } from "../../base/maps.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { aheadOfReaderPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { CrcAlgorithm } from "../../io/hash/crc-combine.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { DamageRecords } from "../cache/damage-records.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { ManifestEntries } from "../fetch/manifest-entries.ts";
import { type BlockCrc, LocalDigest } from "./local-digest.ts";
import { checksumText, PassThroughDigest } from "./pass-through-digest.ts";
import type { PeerDigests } from "./peer-digests.ts";

/** Failed reads of the cache after which a check ends with `unavailable`. */
const readFailuresMax = 3;
/** Pass-through files whose digest and block checksums are remembered. */
const passThroughFilesMax = 1024;

/** How a file was found to match: by computing its digest, or by comparing block checksums with a peer or a manifest. */
export type DigestMethod = "computed" | "peer" | "manifest";

export type FileDigestDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly cache: Pick<BlockCache, "get">;
  readonly threads: IoThreads;
  readonly fetcher: Fetcher;
  readonly damage: DamageRecords;
  readonly peers: PeerDigests;
  readonly manifests: Pick<
    ManifestEntries,
    "covers" | "learn" | "askAgain" | "isUnchecked" | "compareUnchecked" | "compareRecovered"
  >;
  readonly onVerified: (file: CachedFile, method: DigestMethod) => void;
  readonly readsThroughCache: (file: CachedFile) => boolean;
  readonly onReadBack: (bytes: number) => void;
  readonly onMismatch: (file: CachedFile) => void;
  /** Whether the file has no under store, so that only peers can supply it. */
  readonly hasNoUnderStore: (file: CachedFile) => boolean;
};

type Outcome = { readonly value: string | undefined; readonly method: DigestMethod };

type Task = {
  readonly file: CachedFile;
  readonly done: Promise<void>;
  /** A caller is waiting, so missing blocks are fetched. */
  demanded: boolean;
  /** Incremented when a block is dropped, which invalidates the hash so far. */
  generation: number;
  wake: () => void;
};

export class FileDigests {
  readonly #deps: FileDigestDependencies;
  readonly #tasks = new Map<CachedFile, Task>();
  readonly #passThrough = new BoundedMap<FileVersionId, PassThroughDigest>({ entriesMax: passThroughFilesMax });
  /** Files of one block pass by the thousand, and must not displace the digest of a long read. */
  readonly #smallPassThrough = new BoundedMap<FileVersionId, PassThroughDigest>({ entriesMax: passThroughFilesMax });
  /** Changes with each mismatch, which tells a read that its earlier bytes are of another transfer. */
  readonly #dropCounts = new WeakMap<CachedFile, number>();
  /** CRCs that were computed as the blocks arrived. */
  readonly #crcs = new WeakMap<CachedFile, Map<BlockIndex, BlockCrc>>();
  /** Callers of `verify`. */
  readonly #waiters = new Map<FileVersionId, number>();
  readonly #closing = new AbortController();

  constructor(dependencies: FileDigestDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the file has a digest that it has not matched yet, or may have a manifest that it was not compared with. */
  isPending(file: CachedFile): boolean {
    const { digest } = file.descriptor;
    if (digest === undefined) return this.#deps.manifests.isUnchecked(file);
    return file.isPassThrough ? this.#passThroughFor(file).get(file.id)?.value !== digest.value : !file.digestVerified;
  }

  /** Whether a caller of `verify` waits for this version. */
  isAwaited(id: FileVersionId): boolean {
    return this.#waiters.has(id);
  }

  /** The checksum that the digest covers, or will cover. */
  checksumOf(file: CachedFile, block: BlockIndex): string | undefined {
    if (file.isPassThrough) return this.#passThroughFor(file).get(file.id)?.checksums[block];
    return file.has(block) ? checksumText(file.checksum(block)) : undefined;
  }

  /**
   * Returns a check that throws `corrupt` if the file has failed its digest since this call. The file may be fetched
   * again and verified meanwhile, but bytes that were read before the mismatch can be wrong.
   */
  watch(file: CachedFile): () => void {
    const dropCount = this.#dropCounts.get(file);
    const passThrough = file.isPassThrough ? this.#passThroughFor(file).get(file.id) : undefined;
    return () => {
      const isForgotten = passThrough !== undefined && this.#passThroughFor(file).get(file.id) !== passThrough;
      if (isForgotten || this.#dropCounts.get(file) !== dropCount) throw digestMismatch(file, readAgain);
    };
  }

  /** Whether the last check of this file failed, here or on a peer. */
  hasFailed(file: CachedFile): boolean {
    return this.#deps.damage.hasFailed(file.id) && this.isPending(file);
  }

  /**
   * A peer's copy has failed its digest, and this one may have the same blocks. An unused part of a file is dropped:
   * it might never be verified here, and would give the damage to every further peer.
   */
  notePeerMismatch(file: CachedFile): void {
    if (!this.isPending(file)) return;
    this.#deps.damage.note(file.id, { kind: "peer-mismatch" });
    if (file.isFull || file.wasComplete || file.isOpen || file.isProtected || this.#deps.hasNoUnderStore(file)) return;
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) this.#deps.fetcher.discard(file, block);
  }

  /** Whether two transfers in a row have recently failed the digest, so that the under store's copy must be wrong. */
  isRefused(file: CachedFile): boolean {
    return this.#deps.damage.nextSource(file.id).kind === "none";
  }

  throwIfRefused(file: CachedFile): void {
    if (this.isRefused(file)) throw this.#mismatch(file);
  }

  /** The CRC to compute for the file's blocks as they arrive, if this worker needs one. */
  crcFor(file: CachedFile): CrcAlgorithm | undefined {
    const algorithm = file.descriptor.digest?.algorithm;
    if (algorithm === "sha256" || file.isPassThrough || !this.isPending(file)) return undefined;
    return !this.#deps.manifests.covers(file) && this.#deps.peers.verifierOf(file) === undefined
      ? algorithm
      : undefined;
  }

  /** Records the CRC of an arriving block, whose xxh64 is `checksum`. */
  onCrc(file: CachedFile, block: BlockIndex, crc: string, checksum: Uint8Array): void {
    this.#crcs.getOrInsertComputed(file, () => new Map()).set(block, { crc, checksum: Uint8Array.from(checksum) });
  }

  /** `GET /v1/digests/<fileVersionId>`. */
  async serve(request: HttpRequest, response: HttpResponse, idText: string): Promise<void> {
    const { id } = parseFileVersionId(idText);
    const file = this.#deps.cache.get(id);
    if (file?.descriptor.digest === undefined) throw new HeadpondError("not-found", `no digest of ${id} is known here`);
    // A complete file from before a restart may still be waiting in `catchUp`.
    if (file.isFull) this.noteChange(file, false);
    response.json(200, await this.#deps.peers.answer(file, this.#tasks.get(file)?.done, request.signal));
  }

  /** A block was added or removed. */
  noteChange(file: CachedFile, removed: boolean): void {
    const awaitsBlocks = this.#tasks.has(file) || (file.published !== undefined && !file.digestVerified);
    if (this.#closing.signal.aborted || !(awaitsBlocks || this.isPending(file))) return;
    // Asked here because the list of participants is gone once the last block has arrived.
    this.#deps.peers.verifierOf(file);
    const task = this.#tasks.get(file);
    if (task === undefined) {
      if (!removed) this.#start(file, false);
      return;
    }
    if (removed) task.generation++;
    task.wake();
  }

  /** Resolves when the digest has matched and the index records it. Fetches missing blocks. Throws `corrupt`. */
  async verify(file: CachedFile, signal?: AbortSignal): Promise<void> {
    if (!this.isPending(file)) await this.#deps.manifests.askAgain([file]);
    if (!this.isPending(file)) return;
    this.throwIfRefused(file);
    const { id } = file;
    addToCount(this.#waiters, id, 1);
    try {
      if (file.isPassThrough) return await this.#verifyPassThrough(file, signal);
      const task = this.#tasks.get(file) ?? this.#start(file, true);
      task.demanded = true;
      task.wake();
      await untilAborted(task.done, signal);
    } finally {
      addToCount(this.#waiters, id, -1);
    }
  }

  /** Verifies, one at a time, the complete but unverified files of a previous run. Never rejects. */
  async catchUp(files: readonly CachedFile[]): Promise<void> {
    await this.#verifyEach(files);
    // A manifest can bring a digest.
    await this.#verifyEach(await this.#deps.manifests.compareRecovered(files, this.#closing.signal).catch(() => []));
  }

  async #verifyEach(files: readonly CachedFile[]): Promise<void> {
    for (const file of files) {
      if (this.#closing.signal.aborted) return;
      // `verify` logs and drops a bad file itself.
      if (file.isComplete && !file.isGone) await this.verify(file).catch(() => {});
    }
  }

  /**
   * Call before bytes of a pass-through file are served, with their block's checksum. False if that block differs from
   * the one that the digest covers. It is then discarded, and must be fetched again.
   */
  notePassThrough(file: CachedFile, block: BlockIndex, checksum: string): boolean {
    const digest = this.#passThroughOf(file);
    const wasFinished = digest.value !== undefined;
    digest.advance(file, block);
    if ((digest.checksums[block] ?? checksum) !== checksum) {
      // Before a match, either transfer may be the damaged one.
      if (wasFinished) {
        this.#deps.damage.note(file.id, { kind: "copy-differs" });
        this.#deps.fetcher.discard(file, block);
      } else this.#refuse(file, undefined);
      return false;
    }
    return wasFinished || digest.value === undefined || this.#concludePassThrough(file, digest);
  }

  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("unavailable", "the worker is stopping"));
    const tasks = [...this.#tasks.values()];
    for (const task of tasks) task.wake();
    await Promise.all(tasks.map((task) => task.done.catch(() => {})));
  }

  #start(file: CachedFile, demanded: boolean): Task {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const task: Task = { file, done: promise, demanded, generation: 0, wake: () => {} };
    promise.catch(() => {});
    this.#tasks.set(file, task);
    this.#run(task)
      .finally(() => {
        this.#tasks.delete(file);
        this.#crcs.delete(file);
      })
      .then(resolve, reject);
    return task;
  }

  async #run(task: Task): Promise<void> {
    const { file } = task;
    const learning = file.isFull ? undefined : this.#deps.manifests.learn([file]);
    if (learning !== undefined) await learning;
    for (let readFailures = 0; readFailures < readFailuresMax;) {
      const { generation } = task;
      const expected = file.descriptor.digest?.value;
      const isHashed = expected !== undefined && !this.#deps.manifests.covers(file);
      const outcome = await (isHashed ? this.#check(task) : this.#awaitAll(task));
      if (outcome?.value === file.descriptor.digest?.value) await file.flush();
      // A manifest can bring another digest.
      if (generation !== task.generation || expected !== file.descriptor.digest?.value) continue;
      if (outcome === undefined) {
        readFailures++;
        continue;
      }
      if (outcome.value !== file.descriptor.digest?.value) {
        this.#refuse(file, outcome.value);
        throw this.#mismatch(file);
      }
      await file.setDigestVerified();
      if (generation !== task.generation) continue;
      this.#deps.damage.note(file.id, { kind: "intact" });
      if (isHashed || file.published !== undefined) this.#deps.onVerified(file, outcome.method);
      return;
    }
    throw new HeadpondError("unavailable", `${file.descriptor.path}: could not read the file to verify its digest`);
  }

  /** For a file whose blocks are verified as they arrive. Undefined if a block was dropped. */
  async #awaitAll(task: Task): Promise<Outcome | undefined> {
    const { file, generation } = task;
    const { signal } = this.#closing;
    await this.#deps.manifests.compareUnchecked(file, signal);
    for (let block = 0 as BlockIndex; task.generation === generation;) {
      block = this.#firstMissing(file, block);
      if (block < file.blockCount) await this.#awaitBlock(task, block);
      else {
        const value = file.descriptor.digest?.value;
        // The manifest may have been removed meanwhile.
        return value === undefined || this.#deps.manifests.covers(file) ? { value, method: "manifest" } : undefined;
      }
    }
    return undefined;
  }

  /** The block count if there is none. Throws if no further block will arrive. */
  #firstMissing(file: CachedFile, from: BlockIndex): BlockIndex {
    this.#closing.signal.throwIfAborted();
    if (file.isGone) throw new HeadpondError("unavailable", `${file.descriptor.path} was dropped from the cache`);
    let block = from;
    while (block < file.blockCount && file.has(block)) block++;
    return block;
  }

  /** One attempt. Undefined if a block was dropped or could not be read. */
  async #check(task: Task): Promise<Outcome | undefined> {
    const { file, generation } = task;
    const { peers } = this.#deps;
    const { signal } = this.#closing;
    const local = new LocalDigest(file, { ...this.#deps, crcOf: (block) => this.#crcs.get(file)?.get(block) });
    try {
      for (let firstMissing = 0 as BlockIndex; task.generation === generation;) {
        if (this.#deps.manifests.covers(file)) return await this.#awaitAll(task);
        firstMissing = this.#firstMissing(file, firstMissing);
        if (local.nextBlock === file.blockCount) {
          const value = await local.finish();
          return value === undefined ? undefined : { value, method: "computed" };
        }
        const isMine = peers.verifierOf(file) === undefined;
        if (isMine && local.nextBlock < firstMissing) {
          if (!(await local.advance(firstMissing))) return undefined;
        } else if (firstMissing < file.blockCount) await this.#awaitBlock(task, firstMissing);
        else if (await peers.confirm(file, signal)) return { value: local.expected, method: "peer" };
      }
      return undefined;
    } finally {
      await local.close();
    }
  }

  #passThroughFor({ blockCount }: CachedFile): BoundedMap<FileVersionId, PassThroughDigest> {
    return blockCount > 1 ? this.#passThrough : this.#smallPassThrough;
  }

  #passThroughOf(file: CachedFile): PassThroughDigest {
    const known = this.#passThroughFor(file).touch(file.id);
    const isUsable = known !== undefined && known.algorithm === file.descriptor.digest?.algorithm;
    const digest = isUsable ? known : new PassThroughDigest(file, this.#deps.fetcher);
    this.#passThroughFor(file).set(file.id, digest);
    return digest;
  }

  async #verifyPassThrough(file: CachedFile, signal: AbortSignal | undefined): Promise<void> {
    await this.#deps.manifests.learn([file]);
    if (!this.isPending(file)) return;
    const digest = this.#passThroughOf(file);
    await digest.finish(file, signal);
    if (!this.#concludePassThrough(file, digest)) throw this.#mismatch(file);
  }

  /** Whether a finished digest has matched. Only its first caller acts on the result. */
  #concludePassThrough(file: CachedFile, digest: PassThroughDigest): boolean {
    const isMatch = digest.value === file.descriptor.digest?.value;
    if (this.#passThroughFor(file).get(file.id) !== digest || digest.isConcluded) return isMatch;
    digest.isConcluded = true;
    if (isMatch) {
      this.#deps.damage.note(file.id, { kind: "intact" });
      this.#deps.onVerified(file, "computed");
    } else this.#refuse(file, digest.value);
    return isMatch;
  }

  #mismatch(file: CachedFile): HeadpondError {
    return digestMismatch(file, this.isRefused(file) ? uploadAgain : readAgain);
  }

  #refuse(file: CachedFile, value: string | undefined): void {
    this.#passThroughFor(file).delete(file.id);
    this.#deps.damage.note(file.id, { kind: "digest-mismatch", path: file.descriptor.path });
    this.#dropCounts.set(file, (this.#dropCounts.get(file) ?? 0) + 1);
    const { digest, path } = file.descriptor;
    this.#deps.logger.error("a file does not match the digest from its under store: dropping its blocks", {
      id: file.id,
      path,
      algorithm: digest?.algorithm,
      expected: digest?.value,
      computed: value,
      nextSource: this.#deps.damage.nextSource(file.id).kind,
    });
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) this.#deps.fetcher.discard(file, block);
    // Its checksums are wrong, so a repair in place could not check what it writes for programs that read the file.
    if (file.wasExported || file.knownChecksum(0 as BlockIndex) !== undefined) file.discard(this.#mismatch(file));
    this.#deps.onMismatch(file);
  }

  /** Resolves when the block has arrived or anything else has changed. */
  #awaitBlock(task: Task, block: BlockIndex): Promise<void> {
    if (task.demanded) return this.#deps.fetcher.start(task.file, block, { priority: aheadOfReaderPriority }).stored;
    return new Promise<void>((resolve) => (task.wake = resolve));
  }
}

const readAgain = "a transfer was damaged: read the file again from its start";
const uploadAgain = "two transfers in a row were wrong: upload the file again";

/** Clients do not continue a read elsewhere after this error (`isDigestMismatch`). */
export function digestMismatch(file: CachedFile, remedy: string): HeadpondError {
  const { path, digest } = file.descriptor;
  return new HeadpondError(
    "corrupt",
    `${path} (${file.id}): its bytes do not have the ${digest?.algorithm} ${digest?.value} of the under store: ${remedy}`,
    { details: { digestMismatch: true } },
  );
}
