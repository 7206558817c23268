/**
 * Chooses the path through which a shared content is fetched, and so its manifest, store, credentials and bill.
 *
 * Every load, read and request of a peer wants the content at its own path, and `CachedFile.descriptor` is one of the
 * wanted paths. A run that fails or stalls continues through another, so it fails only when all have failed. Each caller
 * then gets the error of its own path. What nothing waits for, such as a repair, uses the path that was wanted last.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { Release } from "../../base/slots.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { DamageRecords } from "../cache/damage-records.ts";
import type { Fill } from "../fill/fill.ts";

type Dependencies = {
  readonly clock: Clock;
  /** How long a path that delivers nothing holds up the others. Doubles until one delivers, so that a slow one can. */
  readonly stallMs: number;
  readonly damage: Pick<DamageRecords, "note" | "failedPath">;
  readonly fillsOf: (file: CachedFile) => readonly Fill[];
  readonly onMoved: (file: CachedFile) => void;
};

type Want = { readonly descriptor: FileDescriptor; count: number; failure?: HeadpondError };

type Choice = {
  /** `CachedFile.descriptor` has this path, or one that stands in for it (origin/alternate-paths.ts). */
  path: Path;
  /** When the last caller that wanted `path` left. */
  leftMs: number;
  last: FileDescriptor;
  /** The path that has failed last comes last. */
  readonly wants: Map<Path, Want>;
  readonly attempts: Map<AbortController, Path>;
  /** Since a run last succeeded. */
  stalls: number;
  timer?: Timer | undefined;
};

const stalled = new HeadpondError("unavailable", "the under store has sent nothing: try again");

export class OwnPaths {
  readonly #deps: Dependencies;
  readonly #choices = new WeakMap<CachedFile, Choice>();
  readonly #failedPaths = new WeakMap<HeadpondError, Path>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The caller needs the file as `descriptor` names it, until the release. */
  want(file: CachedFile, descriptor: FileDescriptor): Release {
    const { path } = descriptor;
    if (file.isFull && path === file.descriptor.path && !this.#choices.has(file)) return () => {};
    const choice = this.#choiceOf(file);
    const want = choice.wants.getOrInsertComputed(path, () => ({ descriptor, count: 0 }));
    want.count++;
    choice.last = descriptor;
    this.choose(file);
    this.#watch(file, choice);
    return () => {
      if (--want.count > 0) return;
      choice.wants.delete(path);
      if (path === choice.path) choice.leftMs = this.#deps.clock.monotonicMs();
    };
  }

  /** Wants the file for the time of `work`, and rejects as `errorFor` says. */
  async during(file: CachedFile, descriptor: FileDescriptor, work: () => Promise<void>): Promise<void> {
    const release = this.want(file, descriptor);
    try {
      await work();
    } catch (error) {
      throw this.errorFor(file, descriptor, error);
    } finally {
      release();
    }
  }

  /** Leaves a path that is no longer wanted, or whose bytes are wrong or gone. Call before a fetch begins. */
  choose(file: CachedFile): void {
    const { clock, damage, stallMs } = this.#deps;
    const choice = this.#choices.get(file);
    if (choice === undefined || file.isFull) return;
    const isDamaged = damage.failedPath(file.id) === choice.path;
    if (choice.wants.has(choice.path) && !isDamaged && !file.isStale) return;
    const next = otherThan(choice, [choice.path]);
    // Readers and peers pause between their requests.
    if (next?.failure !== undefined && clock.monotonicMs() - choice.leftMs < stallMs) return;
    const descriptor = next?.descriptor ?? (choice.wants.size === 0 ? choice.last : undefined);
    if (descriptor === undefined || descriptor.path === choice.path) return;
    this.#move(file, choice, descriptor);
    if (isDamaged) endFormerAttempts(choice);
  }

  /** Repeats `attempt` through the wanted paths until it succeeds. `mayRepeat` is false after a failure that no path can avoid. */
  async fetch(
    file: CachedFile,
    attempt: (signal: AbortSignal, isRepeated: boolean) => Promise<void>,
    mayRepeat: () => boolean,
  ): Promise<void> {
    const choice = this.#choiceOf(file);
    const tried: Path[] = [];
    for (let isRepeated = false; ; isRepeated = true) {
      const { path } = choice;
      const controller = new AbortController();
      choice.attempts.set(controller, path);
      this.#watch(file, choice);
      try {
        await attempt(controller.signal, isRepeated);
        choice.stalls = 0;
        return;
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        if (!mayRepeat()) throw error;
        if (controller.signal.aborted || choice.path !== path) continue;
        this.#failedPaths.set(error, path);
        tried.push(path);
        if (!this.#leave(file, choice, error, tried)) throw error;
      } finally {
        choice.attempts.delete(controller);
        if (choice.attempts.size === 0) {
          choice.timer?.clear();
          choice.timer = undefined;
        }
      }
    }
  }

  /** The error for a caller that still wants the file. It names no other path or store. */
  errorFor(file: CachedFile, { path }: FileDescriptor, error: unknown): unknown {
    if (!isHeadpondError(error)) return error;
    if ((this.#failedPaths.get(error) ?? path) !== path) {
      const own = this.#choices.get(file)?.wants.get(path)?.failure;
      return own ?? new HeadpondError("unavailable", `${path}: a transfer has failed: try again`);
    }
    const other = file.descriptor.path;
    if (other === path || !error.message.startsWith(other) || error.message.startsWith(path)) return error;
    const { code, message, retryable, details } = error;
    return new HeadpondError(
      code,
      message.replaceAll(other, () => path),
      { retryable, details },
    );
  }

  #choiceOf(file: CachedFile): Choice {
    return this.#choices.getOrInsertComputed(file, () => {
      const { id, descriptor: last } = file;
      // The record may be of an earlier copy.
      this.#deps.damage.note(id, { kind: "moved", path: last.path });
      return {
        path: last.path,
        leftMs: Number.NEGATIVE_INFINITY,
        last,
        wants: new Map(),
        attempts: new Map(),
        stalls: 0,
      };
    });
  }

  /** False if no other path is left. */
  #leave(file: CachedFile, choice: Choice, failure: HeadpondError, tried: readonly Path[]): boolean {
    const want = choice.wants.get(choice.path);
    if (want !== undefined) {
      want.failure = failure;
      choice.wants.delete(choice.path);
      choice.wants.set(choice.path, want);
    }
    const next = otherThan(choice, tried);
    if (next !== undefined) this.#move(file, choice, next.descriptor);
    return next !== undefined;
  }

  #move(file: CachedFile, choice: Choice, descriptor: FileDescriptor): void {
    choice.path = descriptor.path;
    file.readFrom(descriptor);
    this.#deps.damage.note(file.id, { kind: "moved", path: descriptor.path });
    this.#deps.onMoved(file);
  }

  /** Runs only while a caller waits for a transfer through another path. */
  #watch(file: CachedFile, choice: Choice): void {
    if (choice.timer !== undefined || !isContested(choice)) return;
    const { clock, fillsOf, stallMs } = this.#deps;
    const waitMs = stallMs * 2 ** choice.stalls;
    const progress = (): number =>
      fillsOf(file).reduce(
        (sum, fill) => sum + fill.filledBytes + fill.encodedBytes + fill.approachedShare,
        file.heldBytes,
      );
    const before = progress();
    // The worker that reads the origin knows the paths of its peers, so it acts first.
    const asksPeers = !fillsOf(file).some(({ readsOrigin }) => readsOrigin);
    choice.timer = clock.timer(asksPeers ? 1.5 * waitMs : waitMs, () => {
      choice.timer = undefined;
      if (progress() !== before || !isContested(choice)) return this.#watch(file, choice);
      if ([...choice.attempts.values()].every((path) => path === choice.path))
        this.#leave(file, choice, stalled, [choice.path]);
      choice.stalls++;
      endFormerAttempts(choice);
      this.#watch(file, choice);
    });
  }
}

function otherThan({ wants }: Choice, paths: readonly Path[]): Want | undefined {
  return [...wants.values()].find(({ descriptor }) => !paths.includes(descriptor.path));
}

function isContested({ wants, attempts }: Choice): boolean {
  return wants.size > 0 && [...attempts.values()].some((path) => wants.size > 1 || !wants.has(path));
}

function endFormerAttempts(choice: Choice): void {
  for (const [controller, path] of choice.attempts) if (path !== choice.path) controller.abort(stalled);
}
