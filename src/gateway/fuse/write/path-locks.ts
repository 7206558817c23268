/**
 * Orders a mount's changes of the namespace. Changes of one path run in turn, and the rename of a directory excludes
 * all changes below it. Reads take no lock: one that a change has overtaken is repeated. Pure.
 */

import { isWithin, type Path } from "../../../base/path.ts";
import type { Clock } from "../../../io/clock.ts";

/** A `tree` also covers the paths below. */
export type Scope = "entry" | "tree";

type Claim = { readonly paths: readonly Path[]; readonly scope: Scope };
type Lock = Claim & { readonly released: Promise<void> };

export class PathLocks {
  /** Monotonic time at which the last change ended. */
  changedMs = Number.NEGATIVE_INFINITY;
  readonly #clock: Clock;
  /** Held and requested locks, oldest first. */
  readonly #locks = new Set<Lock>();
  readonly #reads = new Set<{ readonly path: Path; isOvertaken: boolean }>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** `pathsOf` is called again after waiting, because a directory above may have been renamed. */
  async change<const Paths extends readonly Path[], T>(
    scope: Scope,
    pathsOf: () => Paths,
    change: (...paths: Paths) => Promise<T>,
  ): Promise<T> {
    for (;;) {
      const paths = pathsOf();
      const { promise: released, resolve: release } = Promise.withResolvers<void>();
      const lock = { paths, scope, released };
      const earlier = [...this.#locks].filter((other) => overlap(lock, other));
      this.#locks.add(lock);
      try {
        for (const other of earlier) await other.released;
        if (pathsOf().every((path, i) => path === paths[i])) return await change(...paths);
      } finally {
        this.#locks.delete(lock);
        this.noteChange(lock);
        release();
      }
    }
  }

  async read<T>(pathOf: () => Path, read: (path: Path) => Promise<T>): Promise<T> {
    for (;;) {
      const reading = { path: pathOf(), isOvertaken: false };
      this.#reads.add(reading);
      try {
        const value = await read(reading.path);
        if (!reading.isOvertaken) return value;
      } catch (error) {
        // The cluster may have finished a rename that the mount's nodes do not show yet.
        const renames = [...this.#locks].filter((lock) => lock.scope === "tree" && covers(lock, reading.path));
        for (const { released } of renames) await released;
        if (!reading.isOvertaken) throw error;
      } finally {
        this.#reads.delete(reading);
      }
    }
  }

  /** Resolves when the changes that now hold or await this path have ended. Undefined if there are none. */
  changesOf(path: Path): Promise<unknown> | undefined {
    const locks = [...this.#locks].filter((lock) => covers(lock, path));
    return locks.length === 0 ? undefined : Promise.all(locks.map(({ released }) => released));
  }

  /** For a change that needs no lock. */
  noteChange(claim: Claim): void {
    this.changedMs = this.#clock.monotonicMs();
    for (const reading of this.#reads) reading.isOvertaken ||= covers(claim, reading.path);
  }

  /** Resolves when no lock is held or requested. */
  async drained(): Promise<void> {
    for (const { released } of this.#locks) await released;
  }
}

function covers({ paths, scope }: Claim, path: Path): boolean {
  return paths.some((locked) => (scope === "tree" ? isWithin(path, locked) : path === locked));
}

function overlap(a: Claim, b: Claim): boolean {
  return a.paths.some((path) => covers(b, path)) || b.paths.some((path) => covers(a, path));
}
