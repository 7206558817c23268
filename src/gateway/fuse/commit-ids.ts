/**
 * Keeps the ids of a mount's commits current. A commit never changes, but its files may get other ids
 * (io/hash/ids-digest.ts). A commit is also served without a master, and after the masters have dropped it.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { type FileDescriptor, isRenumbered } from "../../base/file.ts";
import { getOrRequest } from "../../base/maps.ts";
import { withCurrentIds } from "../../base/models/current-ids.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { Commit } from "./commit-tree.ts";
import type { Table } from "./mount-state.ts";
import type { MountAccess } from "./tree.ts";

const commitIdLimits = {
  /** How often the ids of a commit's files are checked, and how long an open or a read waits for that. */
  recheckMs: 30_000,
  recheckWaitMs: 500,
  /** Commits whose last check is remembered. */
  commitsMax: 10_000,
} as const;

type Parts = {
  /** By their path in the mount's state. */
  readonly commits: Table<Path, Commit>;
  readonly access: Pick<MountAccess, "client">;
  readonly clock: Clock;
};

export class CommitIds {
  readonly #parts: Parts;
  readonly #checks: BoundedMap<Path, Promise<void>>;

  constructor(parts: Parts) {
    this.#parts = parts;
    const { commitsMax: entriesMax, recheckMs: afterMs } = commitIdLimits;
    this.#checks = new BoundedMap({ entriesMax, expiry: { afterMs, nowMs: () => parts.clock.monotonicMs() } });
  }

  /** Asks the masters if that is due. Never rejects. */
  check(key: Path): Promise<void> {
    return getOrRequest(this.#checks, key, async () => {
      using timeout = timeoutSignal(this.#parts.clock, commitIdLimits.recheckWaitMs);
      // A late answer still counts.
      await untilAborted(this.#ask(key), timeout.signal).catch(() => {});
    });
  }

  /** Call with a listing that the masters have just given. */
  renew(key: Path, listed: Commit["files"]): void {
    const { commits } = this.#parts;
    this.#checks.set(key, Promise.resolve());
    const known = commits.rows.get(key);
    const files = known && withCurrentIds(known.files, listed);
    if (known !== undefined && files !== undefined) commits.set(key, { ...known, files });
  }

  /** One of the commit's files, with its present id. If a read under this one `isRefused`, asks the masters at once, and throws their errors. */
  async current(key: Path, file: FileDescriptor, isRefused: boolean): Promise<FileDescriptor> {
    if (!this.#parts.commits.rows.has(key)) return file;
    await (isRefused ? this.#ask(key) : this.check(key));
    const found = this.#parts.commits.rows.get(key)?.files.find((each) => isRenumbered(each.file, file));
    return found?.file ?? file;
  }

  async #ask(key: Path): Promise<void> {
    const { commits, access } = this.#parts;
    const known = commits.rows.get(key);
    if (known === undefined) return;
    const revision = snapshotOf(known.path) === undefined ? known.commit : "main";
    this.renew(key, (await access.client.revision(known.path, revision)).files);
  }
}
