/**
 * Metadata sync for mounts whose under store has a current root (`UnderStore.currentRoot`). Contents below a root are
 * immutable and never refreshed; the root itself is polled at the mount's interval. When it moves, `move-root` switches
 * atomically, previously known directories are listed again, and lookups in progress restart.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { isInProgress } from "../../base/in-progress.ts";
import type { Path } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { SyncProgress } from "../../rpc/master/namespace-reads.ts";
import { type SyncPolicy, syncPolicy } from "../state/mount-options.ts";
import { MetadataSync, type MetadataSyncDependencies, type TreeAge } from "./sync.ts";
import type { TreeChoice } from "./tree-sync.ts";
import type { SyncedInode, SyncedMount } from "./view.ts";

/** Root changes tolerated during one lookup. */
const movesMax = 10;

export type RootedSyncDependencies = MetadataSyncDependencies & {
  /** Whether a directory was known below the mount's previous root. */
  readonly wasKnown: (mountId: MountId, relative: string) => boolean;
};

export class RootedSync extends MetadataSync {
  readonly #deps: RootedSyncDependencies;
  readonly #rootChecks = new SingleFlight<MountId, void>();
  /** Mounts that move as soon as their new root is indexed. */
  readonly #indexing = new Set<MountId>();
  /** Per mount row: the variant that is passed to `MetadataSync`. */
  readonly #below = new WeakMap<SyncedMount, SyncedMount>();
  #onMoved: (mount: SyncedMount) => void = () => {};

  constructor(dependencies: RootedSyncDependencies) {
    super(dependencies);
    this.#deps = dependencies;
  }

  /** The listener is called after a mount's root has moved and its directories are listed again. */
  onMoved(listener: (mount: SyncedMount) => void): void {
    this.#onMoved = listener;
  }

  /** Polls the roots that are due, in the background. The leader calls this periodically. */
  followRoots(mounts: readonly SyncedMount[]): void {
    const { silence } = this;
    for (const mount of mounts) {
      if (mount.root === undefined) continue;
      const isMoving = wasChanged(mount) || this.#indexing.has(mount.id);
      if (!isMoving && (policyOf(mount).kind !== "interval" || this.#isSeen(mount))) continue;
      if (
        this.#rootChecks.has(mount.id) ||
        silence.isPaused(mount.id, "root") ||
        silence.isPaused(mount.id, "indexing")
      )
        continue;
      this.#checkRoot(mount).catch((error: unknown) => {
        const isIndexing = isInProgress(error);
        silence.pause(mount.id, isIndexing ? "indexing" : "root");
        if (isIndexing || isHeadpondError(error, "cancelled", "not-leader")) return;
        this.#deps.logger.warn("could not get the under store's current root; using cached metadata", {
          mount: mount.path,
          error,
        });
      });
    }
  }

  override beforeRead(
    path: Path,
    mount: SyncedMount,
    inode: Pick<SyncedInode, "kind" | "complete"> | undefined = this.#deps.view.inode(path),
  ): Promise<void> | undefined {
    if (mount.root === undefined) return super.beforeRead(path, mount, inode);
    if (policyOf(mount).kind !== "always" && inode !== undefined) return undefined;
    return this.#atStableRoot(mount, async (at) => super.beforeRead(path, at));
  }

  override isFresh(path: Path, mount: SyncedMount, inode: Pick<SyncedInode, "kind" | "complete"> | undefined): boolean {
    if (mount.root === undefined) return super.isFresh(path, mount, inode);
    return this.#isSeen(mount) && super.isFresh(path, this.#belowRoot(mount), inode);
  }

  override isListingFresh(path: Path, mount: SyncedMount): boolean {
    if (mount.root === undefined) return super.isListingFresh(path, mount);
    return this.#isSeen(mount) && super.isListingFresh(path, this.#belowRoot(mount));
  }

  override async beforeList(path: Path, mount: SyncedMount, signal?: AbortSignal): Promise<void> {
    if (mount.root === undefined) return super.beforeList(path, mount, signal);
    return this.#atStableRoot(mount, (at) => super.beforeList(path, at, signal));
  }

  /** Checks the root first, regardless of the mount's sync option. */
  override async *sync(
    path: Path,
    mount: SyncedMount,
    recursive: boolean,
    signal: AbortSignal,
    choice: TreeChoice = {},
  ): AsyncGenerator<SyncProgress> {
    const isForStart = choice.startedMs !== undefined;
    if (mount.root !== undefined) await untilAborted(this.#checkRoot(mount, { isForStart }), signal);
    for (let moves = 0; ; moves++) {
      const { root } = this.#now(mount);
      try {
        yield* super.sync(path, this.#belowRoot(this.#now(mount)), recursive, signal, choice);
        if (this.#now(mount).root === root) return;
      } catch (error) {
        if (this.#now(mount).root === root || signal.aborted || moves >= movesMax) throw error;
      }
    }
  }

  override async ensureTree(
    path: Path,
    mount: SyncedMount,
    signal: AbortSignal,
    age: { readonly sinceMs?: number } & TreeChoice = {},
  ): Promise<number> {
    if (mount.root === undefined) return super.ensureTree(path, mount, signal, age);
    const { proposer } = this.#deps;
    const beganMs = proposer.nowMs();
    await this.#atStableRoot(mount, (at) => super.ensureTree(path, at, signal, age));
    if (policyOf(mount).kind === "always") return beganMs;
    // Contents are as fresh as their root.
    return proposer.nowMs() - proposer.ageMs(this.#now(mount).rootMs ?? 0);
  }

  override async followTree(
    path: Path,
    mount: SyncedMount,
    signal: AbortSignal,
    age: TreeAge = {},
  ): Promise<number | undefined> {
    if (mount.root === undefined) return super.followTree(path, mount, signal, age);
    const { isWanted } = age;
    return this.ensureTree(path, mount, signal, isWanted === undefined ? {} : { isWanted });
  }

  /** Runs `work` below the mount's current root, and repeats it if the root moved meanwhile. */
  async #atStableRoot<T>(mount: SyncedMount, work: (below: SyncedMount) => Promise<T>): Promise<T> {
    if (policyOf(mount).kind === "always") {
      await this.#checkRoot(mount).catch((error: unknown) => {
        if (!isInProgress(error)) throw error;
      });
    }
    for (let moves = 0; ; moves++) {
      const now = this.#now(mount);
      try {
        const done = await work(this.#belowRoot(now));
        if (this.#now(mount).root === now.root) return done;
        if (moves >= movesMax)
          throw new HeadpondError("unavailable", `${mount.path}: the root keeps changing; try again`);
      } catch (error) {
        if (this.#now(mount).root === now.root || moves >= movesMax) throw error;
      }
    }
  }

  /** Single-flight. Rejects with the under store's error. */
  #checkRoot(mount: SyncedMount, { isForStart = false } = {}): Promise<void> {
    return this.#rootChecks.runAfterCurrent(mount.id, () =>
      untilAborted(this.#followRoot(mount, isForStart), this.#deps.terms.current.signal),
    );
  }

  async #followRoot({ id: mountId, path, uri }: SyncedMount, isForStart: boolean): Promise<void> {
    const { view, storeOf, proposer } = this.#deps;
    const { signal } = this.#deps.terms.current;
    const mount = view.mount(mountId);
    if (mount?.root === undefined) return;
    const store = await storeOf(mount);
    const asking = this.ask(mount, async (own) => store.currentRoot?.(own), signal);
    const root = await this.unlisted.watch(path, this.maxAgeMs(mount), asking);
    if (root === undefined) return;
    this.#indexing.delete(mountId);
    if (root !== mount.root) {
      try {
        await this.ask(mount, (own) => store.list(root, { limit: 1, signal: own }), signal);
      } catch (thrown) {
        if (isInProgress(thrown)) {
          this.#indexing.add(mountId);
          throw thrown;
        }
        const { code, message, retryable } = toHeadpondError(thrown);
        const what = `${path} goes on showing ${mount.root}: its store ${uri} has moved to ${root}, which cannot be listed`;
        throw new HeadpondError(code, `${what}: ${message}`, {
          cause: thrown,
          retryable,
          details: { withdrawn: true },
        });
      }
    } else if (!wasChanged(mount)) {
      // Only the time of this check is left to record. A start leaves that to the next poll.
      if (isForStart || policyOf(mount).kind !== "interval") return;
    }
    // The answer is for the previous tag.
    if (view.mount(mountId)?.uri !== mount.uri) return;
    const { moved } = await proposer.propose({ kind: "move-root", mountId, root, timeMs: proposer.nowMs() });
    if (!moved) return;
    this.forgetAbsent();
    this.#deps.logger.info("mount moved to a new root", { mount: path, from: mount.root, to: root });
    void this.#relistKnown(this.#now(mount), signal);
  }

  /** Lists the directories known below the previous root, so that their cached data stays valid. Never rejects. */
  async #relistKnown(mount: SyncedMount, signal: AbortSignal): Promise<void> {
    const isWanted = (relative: string): boolean => this.#deps.wasKnown(mount.id, relative);
    try {
      if (isWanted("")) await this.ensureTree(mount.path, mount, signal, { isWanted });
    } catch (error) {
      if (signal.aborted) return;
      this.#deps.logger.warn("could not list the new root; it will be listed on demand", {
        mount: mount.path,
        error,
      });
    }
    this.#onMoved(mount);
  }

  #now(mount: SyncedMount): SyncedMount {
    return this.#deps.view.mount(mount.id) ?? mount;
  }

  /** Below a root nothing changes. */
  #belowRoot(mount: SyncedMount): SyncedMount {
    if (mount.root === undefined) return mount;
    return this.#below.getOrInsertComputed(mount, () => {
      const { id, path, uri, readOnly, options } = mount;
      return { id, path, uri, readOnly, options: { ...options, sync: "never" } };
    });
  }

  /** Whether the root was confirmed recently enough. */
  #isSeen(mount: SyncedMount): boolean {
    const policy = policyOf(mount);
    if (policy.kind !== "interval") return policy.kind === "never";
    return this.#deps.proposer.ageMs(mount.rootMs ?? 0) < policy.intervalMs;
  }
}

/** Whether its URI or its options now mean another root. */
function wasChanged({ rootMs }: SyncedMount): boolean {
  return rootMs === 0;
}

function policyOf({ options }: SyncedMount): SyncPolicy {
  return syncPolicy(options);
}
