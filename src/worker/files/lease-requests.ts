/**
 * Grants leases on exported trees. A request is answered within a few seconds: with its lease, or with the progress of
 * the verification or sync that it waits for. Its work goes on meanwhile, and the client's next request joins it.
 */

import { distinctBytes } from "../../base/auth/quotas.ts";
import { exponentialMs } from "../../base/backoff.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { exportError, syncingProblem } from "../../base/models/export-problems.ts";
import { workerLeasesMax } from "../../base/models/leases.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { Tree } from "./export-checks.ts";
import type { ExportedTrees } from "./exported-trees.ts";
import type { LeaseQuotas } from "./lease-quotas.ts";
import type { Lease, LeaseRequest, LeaseStore } from "./lease-store.ts";

/** A timed lease up to this long is that of a start. A longer one may outlast a reboot, so it waits for durable files. */
const startLeaseMsMax = 10 * 60_000;
/** How long a result is kept for the client's next request. */
const resultKeptMs = 60_000;
const durablePollMs = 50;
/** An attempt that takes longer is waiting for its drive. Clients wait 10 s for an answer. */
const attemptWaitMs = 4000;

type Dependencies = {
  readonly cache: Pick<BlockCache, "clusterId">;
  readonly clock: Clock;
  readonly limits: { readonly leaseWaitMs: number };
  readonly exports: ExportedTrees;
  readonly leases: LeaseStore;
  readonly isClosed: () => boolean;
};

/** An error as the outcome means that the tree is not available yet. */
type Attempt = { readonly terms: string; readonly outcome: Promise<Lease | HeadpondError> };

export class LeaseRequests {
  readonly #deps: Dependencies;
  /** Attempts whose outcome no client has received, by key. */
  readonly #attempts: BoundedMap<string, Attempt>;
  /** The leases of teams must not grow while the leader decides about one. */
  readonly #admitting = new Mutex();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: resultKeptMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#attempts = new BoundedMap({ entriesMax: workerLeasesMax, expiry });
  }

  async lease(request: LeaseRequest, quotas: LeaseQuotas | undefined): Promise<Lease> {
    const { clock, limits, leases, isClosed } = this.#deps;
    const untilMs = clock.monotonicMs() + limits.leaseWaitMs;
    const terms = JSON.stringify(request);
    for (let failures = 0; ; failures++) {
      const known = this.#attempts.get(request.key);
      const attempt = known?.terms === terms ? known : { terms, outcome: this.#attempt(request, quotas) };
      this.#attempts.set(request.key, attempt);
      if (!(await this.#endsSoon(attempt))) throw this.#waitingError(request);
      this.#attempts.delete(request.key);
      const outcome = await attempt.outcome;
      if (!(outcome instanceof HeadpondError)) {
        // It may have ended while its result was kept.
        if (attempt !== known || leases.has(outcome)) return outcome;
      } else if (isClosed() || clock.monotonicMs() >= untilMs) throw outcome;
      else await clock.sleep(exponentialMs(failures, 10, untilMs - clock.monotonicMs()));
    }
  }

  #endsSoon({ outcome }: Attempt): Promise<boolean> {
    const { clock } = this.#deps;
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const timer = clock.timer(attemptWaitMs, () => resolve(false));
    const end = (): void => {
      timer.clear();
      resolve(true);
    };
    outcome.then(end, end);
    return promise;
  }

  #waitingError(request: LeaseRequest): HeadpondError {
    const directory = this.#deps.exports.at(request.directory)?.drive.directory;
    if (directory === undefined) return notExported(request);
    return exportError(syncingProblem(request.path, directory.path, directory.watchdog.progress));
  }

  async #attempt(request: LeaseRequest, quotas: LeaseQuotas | undefined): Promise<Lease | HeadpondError> {
    const { exports } = this.#deps;
    const { path, directory, key, kind, durationMs } = request;
    const tree = exports.at(directory);
    if (tree?.roots.has(path) !== true || exports.checks === undefined) throw notExported(request);
    exports.noteAwaited(tree.record.root);
    await exports.checks.refresh(tree);
    const refusal = exports.checks.refusal(tree, key);
    if (refusal === "lost") throw notExported(request);
    if (refusal !== undefined) return refusal;
    const { stored } = await this.#add(request, tree, quotas);
    const lease = await stored.catch((error: unknown) => {
      throw tree.drive.directory.state === "failed" ? notExported(request) : error;
    });
    if (kind === "timed" && durationMs > startLeaseMsMax) await this.#untilDurable(request, tree);
    return lease;
  }

  /** Resolves when the tree is protected. */
  async #add(request: LeaseRequest, tree: Tree, quotas: LeaseQuotas | undefined): Promise<{ stored: Promise<Lease> }> {
    const { cache, exports, leases } = this.#deps;
    const { team, path, directory } = request;
    const files = Array.from(tree.held, ([id, { descriptor }]) => ({ id, sizeBytes: descriptor.sizeBytes }));
    const add = (): { stored: Promise<Lease> } => {
      if (exports.at(directory) !== tree || tree.isRemoving) throw notExported(request);
      const stored = leases.add(request, {
        cacheDirectory: tree.drive.directory.path,
        tree: tree.record,
        bytes: distinctBytes(files),
        clusterId: cache.clusterId,
        ...(team === undefined ? {} : { files }),
      });
      stored.catch(() => {});
      return { stored };
    };
    if (team === undefined || quotas === undefined) return add();
    return this.#admitting.run(() => quotas.admit({ team, path, files }, leases.ofTeams()).then(add));
  }

  async #untilDurable(request: LeaseRequest, tree: Tree): Promise<void> {
    const { clock, exports, leases, isClosed } = this.#deps;
    while (!tree.isDurable) {
      if (isClosed()) throw new HeadpondError("unavailable", "the worker is stopping");
      if (exports.at(request.directory) !== tree || !exports.isIntact(tree)) {
        await leases.release(request.key);
        throw notExported(request);
      }
      await clock.sleep(durablePollMs);
    }
  }
}

function notExported({ path }: LeaseRequest): HeadpondError {
  return new HeadpondError("not-found", `${path} is not exported in that directory (any more): load it again`);
}
