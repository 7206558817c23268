/**
 * Verifies the digest of a whole file, if its under store provides one. Hashes blocks as they arrive and records a
 * match in the index. On a mismatch all blocks are dropped and fetched once more, directly from the under store if
 * there is one. A second mismatch makes the version `corrupt` for a while.
 */

import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { DigestThreads, type ThreadedDigest } from "../../io/hash/digest-threads.ts";
import { streamingDigest } from "../../io/hash/streaming-digest.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import { loadPriority } from "../slots.ts";

/** How long a version that failed twice is refused before it is tried again. */
const corruptMs = 60_000;
/** One piece is hashed while the next is read. */
const pieceBytes = MiB;

export type FileDigestDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  /** Files hashed concurrently, one thread each. */
  readonly threadsMax: number;
  readonly fetcher: Fetcher;
  readonly onMismatch: (file: CachedFile) => void;
  /** Whether the file has no under store, so that only peers can supply it. */
  readonly isNowhereElse: (file: CachedFile) => boolean;
};

export type PassingDigest = {
  update(bytes: Uint8Array): void;
  /** Call after the last byte. Throws `corrupt`. */
  verify(): void;
};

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
  readonly #threads: DigestThreads;
  readonly #tasks = new Map<CachedFile, Task>();
  readonly #mismatches = new Map<FileVersionId, { count: number; atMs: number }>();
  /** Unlike `#mismatches`, this count is not reset when the file is repaired. */
  readonly #dropCounts = new WeakMap<CachedFile, number>();
  #closed = false;

  constructor(dependencies: FileDigestDependencies) {
    this.#deps = dependencies;
    this.#threads = new DigestThreads(dependencies);
  }

  /** Whether readers of the whole file must wait for the digest. */
  isPending(file: CachedFile): boolean {
    return file.descriptor.digest !== undefined && !file.digestVerified;
  }

  /**
   * Returns a check that throws `corrupt` if the file has failed its digest since this call. The file may be fetched
   * again and verified meanwhile, but bytes that were read before the mismatch can be wrong.
   */
  watch(file: CachedFile): () => void {
    const dropCount = this.#dropCounts.get(file);
    return () => {
      if (this.#dropCounts.get(file) !== dropCount) throw mismatch(file);
    };
  }

  /** A block was added or removed. */
  noteChange(file: CachedFile, removed: boolean): void {
    if (this.#closed || !this.isPending(file)) return;
    const task = this.#tasks.get(file);
    if (task === undefined) {
      if (!removed) this.#start(file, false);
      return;
    }
    if (removed) task.generation++;
    task.wake();
  }

  /** Resolves when the digest matched and the index says so. Fetches what is missing. Throws `corrupt`. */
  async verify(file: CachedFile, signal?: AbortSignal): Promise<void> {
    if (!this.isPending(file)) return;
    this.#throwIfRefused(file);
    const task = this.#tasks.get(file) ?? this.#start(file, true);
    task.demanded = true;
    task.wake();
    await untilAborted(task.done, signal);
  }

  /** Verifies, one at a time, the complete but unverified files of a previous run. Never rejects. */
  async catchUp(files: readonly CachedFile[]): Promise<void> {
    for (const file of files) {
      if (this.#closed) return;
      // `verify` logs and drops a bad file itself.
      if (file.isComplete && !file.isGone) await this.verify(file).catch(() => {});
    }
  }

  /** Hashes a pass-through file, which must be fed completely and in order. Undefined if it has no digest. */
  follow(file: CachedFile): PassingDigest | undefined {
    const { digest } = file.descriptor;
    if (digest === undefined || !this.isPending(file)) return undefined;
    this.#throwIfRefused(file);
    const hash = streamingDigest(digest.algorithm);
    return {
      update: (bytes) => hash.update(bytes),
      verify: () => {
        const value = hash.hex();
        if (value === digest.value) {
          this.#mismatches.delete(file.id);
          return;
        }
        this.#refuse(file, value);
        throw mismatch(file);
      },
    };
  }

  async close(): Promise<void> {
    this.#closed = true;
    const tasks = [...this.#tasks.values()];
    for (const task of tasks) task.wake();
    await Promise.all(tasks.map((task) => task.done.catch(() => {})));
    await this.#threads.close();
  }

  #start(file: CachedFile, demanded: boolean): Task {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const task: Task = { file, done: promise, demanded, generation: 0, wake: () => {} };
    promise.catch(() => {});
    this.#tasks.set(file, task);
    this.#run(task)
      .finally(() => this.#tasks.delete(file))
      .then(resolve, reject);
    return task;
  }

  async #run(task: Task): Promise<void> {
    const { file } = task;
    for (;;) {
      const generation = task.generation;
      const value = await this.#compute(task);
      if (generation !== task.generation || value === undefined) continue;
      if (value === file.descriptor.digest?.value) {
        await file.flush();
        await file.setDigestVerified();
        this.#mismatches.delete(file.id);
        this.#deps.fetcher.forgetFile(file);
        return;
      }
      this.#refuse(file, value);
      throw mismatch(file);
    }
  }

  #throwIfRefused(file: CachedFile): void {
    const refused = this.#mismatches.get(file.id);
    if (refused === undefined || refused.count < 2) return;
    if (this.#deps.clock.monotonicMs() - refused.atMs < corruptMs) throw mismatch(file);
    this.#mismatches.delete(file.id);
  }

  #refuse(file: CachedFile, value: string): void {
    const count = (this.#mismatches.get(file.id)?.count ?? 0) + 1;
    this.#mismatches.set(file.id, { count, atMs: this.#deps.clock.monotonicMs() });
    this.#dropCounts.set(file, (this.#dropCounts.get(file) ?? 0) + 1);
    const { digest, path } = file.descriptor;
    this.#deps.logger.error("a file does not match the digest from its under store: dropping its blocks", {
      id: file.id,
      path,
      algorithm: digest?.algorithm,
      expected: digest?.value,
      computed: value,
      mismatches: count,
    });
    // A pass-through file is forgotten with its last reader, so this state would be lost.
    if (!file.isPassing && !this.#deps.isNowhereElse(file)) this.#deps.fetcher.distrustPeers(file);
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) this.#deps.fetcher.discard(file, block);
    this.#deps.onMismatch(file);
  }

  /** Undefined: start over. */
  async #compute(task: Task): Promise<string | undefined> {
    const { digest } = task.file.descriptor;
    const growing = this.#threads.begin(present(digest, "a digest to compare with").algorithm);
    try {
      return (await this.#sum(task, growing)) ? await growing.hex() : undefined;
    } finally {
      growing.drop();
    }
  }

  /** Hashes the whole file in order. False: start over. */
  async #sum(task: Task, digest: ThreadedDigest): Promise<boolean> {
    const { file, generation } = task;
    const { fetcher } = this.#deps;
    const bytes = Math.min(pieceBytes, file.descriptor.blockSizeBytes);
    let piece = new Uint8Array(bytes);
    let summed = Promise.resolve(new Uint8Array(bytes));
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
      await this.#awaitBlock(task, block);
      const length = file.blockLength(block);
      for (let at = 0; at < length; ) {
        if (task.generation !== generation) return false;
        const count = Math.min(bytes, length - at);
        await fetcher.readPiece(file, block, at, piece.subarray(0, count), { priority: loadPriority(9) });
        const before = summed;
        summed = digest.update(piece, count);
        summed.catch(() => {});
        piece = await before;
        at += count;
      }
    }
    return true;
  }

  async #awaitBlock(task: Task, block: BlockIndex): Promise<void> {
    const { file } = task;
    while (!file.has(block)) {
      if (this.#closed) throw new HeadpondError("unavailable", "the worker is stopping");
      if (file.isGone) throw new HeadpondError("unavailable", `${file.descriptor.path} was dropped from the cache`);
      if (task.demanded) {
        await this.#deps.fetcher.start(file, block, { priority: loadPriority(9) }).stored;
        continue;
      }
      await new Promise<void>((resolve) => (task.wake = resolve));
    }
  }
}

function mismatch(file: CachedFile): HeadpondError {
  const { path, digest } = file.descriptor;
  return new HeadpondError(
    "corrupt",
    `${path} (${file.id}): its bytes do not have the ${digest?.algorithm} ${digest?.value} of the under store`,
  );
}
