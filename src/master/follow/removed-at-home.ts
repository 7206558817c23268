/**
 * Learns which cached directories another cluster has deleted, such as a site's home. Nothing else would look them up
 * again, so their files would stay until they are evicted. It also journals which mount supplied them, for sync/removal-check.ts.
 */

import { ignoring } from "../../base/errors.ts";
import { isWithin, joinPath, type Path, relativePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { scopedPathsMax } from "../../rpc/master/locations.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { DeletedCopies } from "../pins/deleted-copies.ts";
import { restAfter } from "../state/loop.ts";
import type { Term } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { UnderStores } from "../state/under-stores.ts";
import { supplierAttribute } from "../sync/removal-check.ts";

const timeoutMs = 10_000;
/** The other cluster looks up each directory, and may have many sites. */
const restPerDirectoryMs = 10;

type Dependencies = {
  readonly leadership: Pick<Leadership, "mounts" | "mountOf" | "namespace" | "proposer" | "sync">;
  readonly stores: Pick<UnderStores, "of" | "silence">;
  readonly deleted: Pick<DeletedCopies, "directories">;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly everyMs: number;
  readonly clock: Clock;
  readonly logger: Logger;
};

export function followRemovals(term: Term, deps: Dependencies): void {
  const { leadership, deleted, clock, logger } = deps;
  const clusters = (): MountRow[] => leadership.mounts().filter(({ uri }) => uri.startsWith("headpond://"));
  let restMs = 0;
  const everyMs = (): number => Math.max(deps.everyMs, restMs);
  term.loop("removals", { everyMs, isDue: () => clusters().length > 0 }, async (signal) => {
    const beganMs = clock.monotonicMs();
    if (clusters().length === 0) return;
    const directories = new Set<Path>();
    const visit = (path: Path): void => {
      if (!directories.has(path) && leadership.namespace.find(path) !== undefined) directories.add(path);
    };
    await deps.slices.forEach(deleted.directories(), visit, signal);
    const cached = [...directories];
    restMs = Math.max(restAfter(clock.monotonicMs() - beganMs), cached.length * restPerDirectoryMs);
    for (const mount of clusters()) {
      const own = cached.filter((path) => isWithin(path, mount.path) && leadership.mountOf(path)?.id === mount.id);
      await check(deps, mount, own, signal).catch((error: unknown) => {
        signal.throwIfAborted();
        logger.debug("could not ask a cluster for deleted directories", { mount: mount.path, error });
      });
    }
  });
}

async function check(deps: Dependencies, mount: MountRow, paths: readonly Path[], signal: AbortSignal): Promise<void> {
  const { leadership, stores, clock } = deps;
  const { namespace, proposer } = leadership;
  const store = await stores.of(mount);
  for (const path of paths) {
    const key = store.supplierOf?.(relativePath(path, mount.path));
    const recorded = namespace.find(path)?.attributes[supplierAttribute] ?? "";
    if (key === undefined || key === recorded) continue;
    const change = { path, set: { [supplierAttribute]: key }, remove: [], timeMs: proposer.nowMs() };
    await proposer.propose({ kind: "set-attributes", ...change }).catch(ignoring("not-found", "invalid"));
  }
  if (stores.silence.isSilent(mount.id)) return;
  for (let at = 0; at < paths.length; at += scopedPathsMax) {
    using deadline = timeoutSignal(clock, timeoutMs, { signal });
    const keys = paths.slice(at, at + scopedPathsMax).map((path) => relativePath(path, mount.path));
    const unknown = await store.unknownKeys?.(keys, deadline.signal);
    // The other cluster may only have no record of it, so a lookup decides.
    for (const key of unknown ?? []) await leadership.sync.refreshPath(joinPath(mount.path, key), mount);
  }
}
