/**
 * Grants leases on versions. A request is answered within a few seconds: with its lease, or with the progress of the
 * verification or the drive that it waits for. Its work goes on meanwhile, and the client's next request joins it.
 */

import { distinctBytes } from "../../base/auth/quotas.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { exportError, syncingProblem, verifyingProblem } from "../../base/models/export-problems.ts";
import { workerLeasesMax } from "../../base/models/leases.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { Catalogue } from "./catalogue.ts";
import type { Tree } from "./core/state.ts";
import type { FileLists } from "./file-lists.ts";
import { cachedFiles, isIntact } from "./findings.ts";
import type { LeaseQuotas } from "./lease-quotas.ts";
import { type Lease, type LeaseRequest, type LeaseStore, sizedFiles } from "./lease-store.ts";
import type { Reconciler } from "./reconciler.ts";
import { progressOf } from "./verification-passes.ts";

/** How long an attempt is kept for the client's next request. */
const attemptKeptMs = 60_000;
/** How much longer than `leaseWaitMs` a request waits for a drive. Clients wait 10 s for an answer. */
const driveWaitMs = 2000;

/** Names a directory, or a version with the id of a selection. */
export type StartRequest = Omit<LeaseRequest, "directory"> &
  Partial<Readonly<Record<"directory" | "version" | "subset", string | undefined>>>;

export type LeaseLimits = {
  /** How long a start's request waits before it is answered with the progress. */
  readonly leaseWaitMs: number;
  /** How long it waits for a read from its drives. A dead drive refuses at once, and a busy one must not delay it. */
  readonly probeWaitMs: number;
};

type Dependencies = {
  readonly cache: BlockCache;
  readonly clock: Clock;
  readonly limits: LeaseLimits;
  readonly reconciler: Reconciler;
  readonly leases: LeaseStore;
  readonly lists: Pick<FileLists, "isOutdated">;
  readonly catalogue: () => Catalogue | undefined;
};

/** With `verifyReads: always`, only a verification after `sinceMs` counts. */
type Attempt = {
  readonly terms: string;
  readonly sinceMs: number | undefined;
  /** Its key had no lease, so no running program depends on the one that it stores. */
  readonly isNew: boolean;
  /** Its holder has released the key meanwhile, so nobody would release a lease that is stored now. */
  isReleased?: true;
  refreshed?: Promise<void> | undefined;
  stored?: Promise<Lease | undefined> | undefined;
};

export class LeaseRequests {
  readonly #deps: Dependencies;
  /** Attempts whose outcome no client has received, by key. */
  readonly #attempts: BoundedMap<string, Attempt>;
  /** The attempts that a request waits for, with their keys. */
  readonly #running = new Map<Attempt, string>();
  /** The leases of teams must not grow while the leader decides about one. */
  readonly #admitting = new Mutex();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: attemptKeptMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#attempts = new BoundedMap({ entriesMax: workerLeasesMax, expiry });
    dependencies.leases.onRelease = (released) => {
      for (const [attempt, key] of this.#running) if (key === released) attempt.isReleased = true;
      const kept = this.#attempts.get(released);
      if (kept !== undefined) kept.isReleased = true;
      this.#attempts.delete(released);
    };
  }

  async lease(request: StartRequest, quotas: LeaseQuotas | undefined): Promise<Lease> {
    const { cache, catalogue, clock, limits, leases } = this.#deps;
    if (request.version !== undefined && !catalogue()) throw new HeadpondError("unavailable", "the worker is starting");
    // Each request of an attempt has a new ticket.
    const terms = JSON.stringify({ ...request, start: undefined });
    const known = this.#attempts.get(request.key);
    const sinceMs = cache.limits.verifyReads === "always" ? clock.monotonicMs() : undefined;
    const attempt: Attempt = known?.terms === terms ? known : { terms, sinceMs, isNew: !leases.withKey(request.key) };
    this.#attempts.delete(request.key);
    this.#running.set(attempt, request.key);
    using timeout = timeoutSignal(clock, limits.leaseWaitMs + driveWaitMs);
    try {
      const lease = await this.#grant(request, attempt, quotas, timeout.signal);
      if (lease !== undefined) return lease;
    } catch (error) {
      if (error !== timeout.signal.reason) throw error;
      if (!attempt.isReleased) this.#attempts.set(request.key, attempt);
      throw this.obstacle(request.path, this.#treeOf(request), attempt.sinceMs) ?? error;
    } finally {
      this.#running.delete(attempt);
    }
    if (attempt.isNew && !attempt.isReleased) await leases.release(request.key);
    // The load that follows must know which files have just left a hung drive.
    if (cache.hungDrives.displaced.length > 0) await catalogue()?.reported();
    throw new HeadpondError("not-found", `${request.path} is not exported there (any more): load it again`);
  }

  /** What a start of the model is waiting for, if that is known. */
  obstacle(path: Path, tree: Tree | undefined, sinceMs?: number): HeadpondError | undefined {
    const { cache, reconciler } = this.#deps;
    const problem = reconciler.verifier?.passes.problems().find((each) => each.path === path);
    if (problem !== undefined) return exportError(problem);
    const message = reconciler.problems.get(path);
    if (message !== undefined && tree?.isListed !== true) return exportError({ code: "export-failed", path, message });
    const files = [...((tree && cachedFiles(cache, tree.record))?.values() ?? [])];
    if (!files.every((file) => file.isFullyVerified(sinceMs)))
      return exportError(verifyingProblem(path, progressOf({ files, sinceMs })));
    const drive = tree ? reconciler.driveOf(tree) : [...reconciler.drives.values()].find(({ queue }) => queue.isBehind);
    // A client waits only while the message changes, and the tree's own drive may be idle.
    const unsynced = drive?.queue.isBehind ? undefined : files.find(({ hasUnsyncedBlocks }) => hasUnsyncedBlocks);
    const directory = (unsynced ?? drive)?.directory;
    return directory && exportError(syncingProblem(path, directory.path, directory.watchdog.progress));
  }

  /** Undefined if only a load can bring the version here. */
  async #grant(request: StartRequest, attempt: Attempt, quotas: LeaseQuotas | undefined, signal: AbortSignal) {
    const { leases, reconciler } = this.#deps;
    // Nothing tells the holder of a timed lease about a reboot, so it may open its path again before the worker runs.
    const needsDurable = request.kind === "timed";
    let probe: Promise<unknown> | undefined;
    for (let isStored = false; ;) {
      await untilAborted((attempt.refreshed ??= this.#refresh(request)), signal);
      const tree = this.#treeOf(request);
      const verdict = tree && this.#judge(tree, attempt.sinceMs);
      if (tree === undefined || verdict === "lost") return undefined;
      if (attempt.isReleased) throw new HeadpondError("cancelled", `the lease of ${request.path} was released`);
      // It may have ended while no request waited for it, or another request with its key may have replaced it.
      const lease = leases.withKey(request.key);
      if (verdict === "offered" && !(isStored && lease?.directory === tree.directory)) {
        if (isStored) attempt.stored = undefined;
        probe ??= this.#probeDrives(tree);
        attempt.stored ??= this.#add(request, attempt, tree, quotas);
        isStored = (await untilAborted(attempt.stored, signal)) !== undefined;
        if (!isStored) attempt.stored = undefined;
        await untilAborted(probe, signal);
      } else if (verdict === "offered" && (tree.stage === "durable" || !needsDurable)) return lease;
      else {
        if (verdict === "offered") for (const file of tree.held.values()) file.expediteSync();
        await untilAborted(reconciler.changed, signal).catch((error: unknown) => {
          attempt.refreshed = undefined;
          throw error;
        });
      }
    }
  }

  /** A drive that fails here has lost the tree by the next verdict. */
  #probeDrives(tree: Tree): Promise<unknown> {
    const { reconciler, limits } = this.#deps;
    const drives = new Set([reconciler.driveOf(tree), ...tree.held.values()].map(({ directory }) => directory));
    return Promise.all(Array.from(drives, ({ readProbe }) => readProbe.run(limits.probeWaitMs)));
  }

  #treeOf({ path, directory = "", version, subset }: StartRequest): Tree | undefined {
    if (version !== undefined) return this.#deps.catalogue()?.known(path, version, subset);
    const tree = this.#deps.reconciler.state.trees.get(directory);
    return tree?.roots.includes(path) === true ? tree : undefined;
  }

  /** Only a version without an intact tree needs a master. An intact tree does not wait for the changes of others. */
  async #refresh(request: StartRequest): Promise<void> {
    const { cache, catalogue, reconciler, lists } = this.#deps;
    const tree = this.#treeOf(request);
    if (tree !== undefined) await catalogue()?.confirm(tree, request.path, request.version);
    if (request.version !== undefined && (tree === undefined || lists.isOutdated(tree) || !isIntact(cache, tree))) {
      await catalogue()?.exportForStart(request.path, request.version);
    } else if (tree !== undefined && reconciler.driveOf(tree).directory.isUsable) {
      reconciler.note({ kind: "started", tree });
      const found = await reconciler.driveOf(tree).directory.whileUsable(reconciler.inspect(tree).catch(() => {}));
      if (found?.kind !== "linked" || !reconciler.state.isOffered(tree)) await reconciler.check(tree);
    }
  }

  /** Also starts what the tree lacks: a verification, or a move away from a hung drive or back to it. */
  #judge(tree: Tree, sinceMs: number | undefined): "offered" | "waiting" | "lost" {
    const { cache, reconciler } = this.#deps;
    const { state, verifier } = reconciler;
    reconciler.note({ kind: "started", tree });
    cache.hungDrives.displace([...(cachedFiles(cache, tree.record)?.values() ?? [])]);
    if (state.isCurrent(tree) && reconciler.homeOf(tree.record) === tree.drive) cache.hungDrives.recall(tree.held);
    const cached = cachedFiles(cache, tree.record);
    if (verifier === undefined || cached === undefined || !state.isCurrent(tree) || this.#deps.lists.isOutdated(tree))
      return "lost";
    const files = [...cached.values()];
    const hasMoved = !isIntact(cache, tree) && reconciler.homeOf(tree.record) !== tree.drive;
    if (hasMoved || files.some((file) => file.isStale && !file.isComplete)) return "lost";
    if (!reconciler.driveOf(tree).directory.isUsable) return "waiting";
    if (!files.every((file) => verifier.guard.mayExpose(file, sinceMs))) {
      verifier.passes.request(tree.directory, { root: tree.record.root, files, sinceMs });
      return "waiting";
    }
    return state.isOffered(tree) && isIntact(cache, tree) ? "offered" : "waiting";
  }

  /** Undefined if the tree is no longer offered, its drive has stopped, or the key was released. */
  async #add(
    { version: _version, subset: _subset, ...request }: StartRequest,
    attempt: Attempt,
    tree: Tree,
    quotas?: LeaseQuotas,
  ) {
    const { cache, reconciler, leases } = this.#deps;
    const { team, path } = request;
    const { directory } = reconciler.driveOf(tree);
    const files = sizedFiles(tree.held);
    const leased = {
      cacheDirectory: tree.drive,
      tree: tree.record,
      bytes: distinctBytes(files),
      clusterId: cache.clusterId,
    };
    const store = async (): Promise<Lease | undefined> => {
      if (attempt.isReleased || !reconciler.state.isOffered(tree)) return undefined;
      const terms = { ...request, directory: tree.directory };
      return directory.whileUsable(leases.add(terms, team === undefined ? leased : { ...leased, files }));
    };
    if (team === undefined || quotas === undefined) return store();
    // The next admission waits until the tree is protected, but not for the disk.
    const admit = () => quotas.admit({ team, path, files }, leases.ofTeams()).then(() => ({ stored: store() }));
    return (await this.#admitting.run(admit)).stored;
  }
}
