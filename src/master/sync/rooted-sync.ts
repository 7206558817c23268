/**
 * Metadata sync of mounts whose store has a current root (`UnderStore.currentRoot`): what lies below one never changes, so nothing there is
 * looked at twice; the root itself is followed as often as the mount says. When it moves, `move-root` shows the new one at once and as a
 * whole, and directories that were known before are listed anew by themselves. Whoever was looking something up meanwhile looks again.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { SyncProgress } from "../../rpc/master-service.ts";
import { type SyncPolicy, syncPolicy } from "../state/mount-options.ts";
import { MetadataSync, type MetadataSyncDependencies, type TreeAge } from "./sync.ts";
import type { Tree } from "./tree-sync.ts";
import type { SyncedInode, SyncedMount } from "./view.ts";

/** Roots that may pass by while something is looked up. */
const movesMax = 10;
/** A store that did not tell its root is left alone for so long, unless somebody wants to know. */
const pauseMs = 30_000;

export type RootedSyncDependencies = MetadataSyncDependencies & {
  /** Whether a directory below the last root of a mount was known. */
  readonly wasKnown: (mountId: MountId, relative: string) => boolean;
};

export class RootedSync extends MetadataSync {
  readonly #deps: RootedSyncDependencies;
  readonly #looks = new Map<MountId, Promise<void>>();
  readonly #pausedUntilMs = new Map<MountId, number>();
  /** By row of the mount: what `MetadataSync` is told of it. */
  readonly #below = new WeakMap<SyncedMount, SyncedMount>();
  #onMoved: (mount: SyncedMount) => void = () => {};
  #leading = new AbortController();

  constructor(dependencies: RootedSyncDependencies) {
    super(dependencies);
    this.#deps = dependencies;
  }

  /** Hears of each mount that shows another root, once its directories are known again. */
  onMoved(listener: (mount: SyncedMount) => void): void {
    this.#onMoved = listener;
  }

  /** Looks in the background at the roots that are due. To be called now and then by a leader. */
  followRoots(mounts: readonly SyncedMount[]): void {
    const nowMs = this.#deps.clock.monotonicMs();
    for (const mount of mounts) {
      if (mount.root === undefined || policyOf(mount).kind !== "interval" || this.#isSeen(mount)) continue;
      if (this.#looks.has(mount.id) || (this.#pausedUntilMs.get(mount.id) ?? 0) > nowMs) continue;
      this.#look(mount).catch((error: unknown) => {
        this.#pausedUntilMs.set(mount.id, this.#deps.clock.monotonicMs() + pauseMs);
        if (isHeadpondError(error, "cancelled", "not-leader")) return;
        this.#deps.logger.warn("an under store did not tell its current root: what is known is served", {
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
    return this.#steadily(mount, async (at) => super.beforeRead(path, at));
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
    return this.#steadily(mount, (at) => super.beforeList(path, at, signal));
  }

  /** The root is looked at first, whatever the mount says. */
  override async *sync(
    path: Path,
    mount: SyncedMount,
    recursive: boolean,
    signal: AbortSignal,
    choice: Pick<Tree, "isWanted"> = {},
  ): AsyncGenerator<SyncProgress> {
    if (mount.root !== undefined) await untilAborted(this.#look(mount), signal);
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
    age: { readonly sinceMs?: number } & Pick<Tree, "isWanted"> = {},
  ): Promise<number> {
    if (mount.root === undefined) return super.ensureTree(path, mount, signal, age);
    const { proposer } = this.#deps;
    const beganMs = proposer.nowMs();
    await this.#steadily(mount, (at) => super.ensureTree(path, at, signal, age));
    if (policyOf(mount).kind === "always") return beganMs;
    // What is below a root is as new as the root.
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

  override close(): void {
    this.#leading.abort(new HeadpondError("cancelled", "this master leads no more, or is closing"));
    this.#leading = new AbortController();
    super.close();
  }

  /** `work` below the root that the mount shows; again when that has moved meanwhile. */
  async #steadily<T>(mount: SyncedMount, work: (below: SyncedMount) => Promise<T>): Promise<T> {
    if (policyOf(mount).kind === "always") await this.#look(mount);
    for (let moves = 0; ; moves++) {
      const now = this.#now(mount);
      try {
        const done = await work(this.#belowRoot(now));
        if (this.#now(mount).root === now.root) return done;
        if (moves >= movesMax) throw new HeadpondError("unavailable", `${mount.path} shows one root after the other`);
      } catch (error) {
        if (this.#now(mount).root === now.root || moves >= movesMax) throw error;
      }
    }
  }

  /** Single-flight. Rejects with what the store says. */
  #look(mount: SyncedMount): Promise<void> {
    const running = this.#looks.get(mount.id);
    if (running !== undefined) return running;
    const look = untilAborted(this.#followRoot(mount), this.#leading.signal).finally(() =>
      this.#looks.delete(mount.id),
    );
    this.#looks.set(mount.id, look);
    return look;
  }

  async #followRoot({ id: mountId, path, uri }: SyncedMount): Promise<void> {
    const { view, storeOf, proposer } = this.#deps;
    const { signal } = this.#leading;
    const mount = view.mount(mountId);
    if (mount?.root === undefined) return;
    const store = await storeOf(mount);
    const root = await store.currentRoot?.(signal);
    if (root === undefined) return;
    if (root !== mount.root) {
      try {
        await store.list(root, { limit: 1, signal });
      } catch (thrown) {
        const { code, message, retryable } = toHeadpondError(thrown);
        const what = `${path} goes on showing ${mount.root}: its store ${uri} has moved to ${root}, which cannot be listed`;
        throw new HeadpondError(code, `${what}: ${message}`, { cause: thrown, retryable });
      }
    } else if (policyOf(mount).kind !== "interval") return;
    const { moved } = await proposer.propose({ kind: "move-root", mountId, root, timeMs: proposer.nowMs() });
    if (!moved) return;
    this.forgetAbsent();
    this.#deps.logger.info("a mount shows another root of its store", { mount: path, from: mount.root, to: root });
    void this.#takeIn(this.#now(mount), signal);
  }

  /** Lists what was known below the last root, so that what the caches have of it stays. Never rejects. */
  async #takeIn(mount: SyncedMount, signal: AbortSignal): Promise<void> {
    const isWanted = (relative: string): boolean => this.#deps.wasKnown(mount.id, relative);
    try {
      if (isWanted("")) await this.ensureTree(mount.path, mount, signal, { isWanted });
    } catch (error) {
      if (signal.aborted) return;
      this.#deps.logger.warn("a new root could not be listed yet: it is, when somebody asks", {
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
    let below = this.#below.get(mount);
    if (below === undefined) {
      const { id, path, uri, readOnly, options } = mount;
      below = { id, path, uri, readOnly, options: { ...options, sync: "never" } };
      this.#below.set(mount, below);
    }
    return below;
  }

  /** Whether the root was found to be the current one lately enough. */
  #isSeen(mount: SyncedMount): boolean {
    const policy = policyOf(mount);
    if (policy.kind !== "interval") return policy.kind === "never";
    return this.#deps.proposer.ageMs(mount.rootMs ?? 0) < policy.intervalMs;
  }
}

function policyOf({ options }: SyncedMount): SyncPolicy {
  return syncPolicy(options);
}
