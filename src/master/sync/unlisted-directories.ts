/** The directories whose listings have been failing or hanging, for `why`, `doctor` and the status of rollouts. */

import { messageOf } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { PathMap } from "../../base/path-index.ts";
import { waitLimits } from "../../base/status/waits.ts";
import type { Clock } from "../../io/clock.ts";
import type { Terms } from "../state/term.ts";
import type { SyncView } from "./view.ts";

const directoriesMax = 10_000;
/** A failure is dropped if no listing has repeated it for two of the mount's intervals and this time. */
const expiryMs = 60_000;
export const silentReason = "its under store does not respond";

/** `sinceMs` is wall time. */
export type Unlisted = { readonly directory: Path; readonly reason: string; readonly sinceMs: number };

/** Times are monotonic. */
type Entry = {
  readonly directory: Path;
  readonly beganMs: number;
  /** The entry ends when this changes: the directory was confirmed by a recursive listing, or removed. */
  readonly syncedMs: number | undefined;
  readonly untilMs: number;
  readonly error?: string | undefined;
  /** Only one request has failed, and soon. Its repetition may be far off. */
  readonly isSingle?: boolean;
};

type Dependencies = {
  readonly terms: Terms;
  readonly view: Pick<SyncView, "inode">;
  readonly clock: Clock;
  readonly isStoreFault: (error: unknown) => boolean;
};

export class UnlistedDirectories {
  readonly #deps: Dependencies;
  readonly #entries: () => PathMap<Entry>;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#entries = dependencies.terms.local(() => new PathMap<Entry>());
  }

  /** Settles like `request`, which asks the store about a directory that is refreshed every `intervalMs`. */
  async watch<T>(directory: Path, intervalMs: number, request: Promise<T>): Promise<T> {
    const { view, clock, isStoreFault } = this.#deps;
    const entries = this.#entries();
    const before = this.#ifCurrent(entries.get(directory));
    if (!Number.isFinite(intervalMs) || (before === undefined && entries.size >= directoriesMax)) return request;
    const own = before ?? { directory, beganMs: clock.monotonicMs(), syncedMs: view.inode(directory)?.syncedMs };
    entries.set(directory, { ...own, untilMs: Number.POSITIVE_INFINITY, isSingle: false });
    try {
      const result = await request;
      entries.set(directory, undefined);
      return result;
    } catch (thrown) {
      const error = isStoreFault(thrown) ? messageOf(thrown) : before?.error;
      const untilMs = clock.monotonicMs() + 2 * intervalMs + expiryMs;
      const isSingle = before === undefined && clock.monotonicMs() - own.beganMs < waitLimits.stuckMs;
      entries.set(directory, error === undefined ? undefined : { ...own, error, untilMs, isSingle });
      throw thrown;
    }
  }

  /** Those at, above and below a path, unless their fault may be a brief one. */
  near(path: Path): Unlisted[] {
    const { clock } = this.#deps;
    const entries = this.#entries();
    return entries.paths.near(path).flatMap((directory) => {
      const entry = this.#ifCurrent(entries.get(directory));
      const ageMs = clock.monotonicMs() - (entry?.beganMs ?? Number.POSITIVE_INFINITY);
      if (ageMs < waitLimits.stuckMs || entry?.isSingle === true) return [];
      const reason = entry?.error ?? silentReason;
      return { directory, reason, sinceMs: Math.round(clock.wallMs() - ageMs) };
    });
  }

  /** Removes an entry that has ended. */
  #ifCurrent(entry: Entry | undefined): Entry | undefined {
    const { view, clock } = this.#deps;
    if (entry === undefined) return undefined;
    if (clock.monotonicMs() < entry.untilMs && view.inode(entry.directory)?.syncedMs === entry.syncedMs) return entry;
    this.#entries().set(entry.directory, undefined);
    return undefined;
  }
}
