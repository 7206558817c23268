/** Lists the copies of deleted files that remain: on workers, on lost workers, and at sites. */

import { parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { protectsFiles } from "../../base/models/leases.ts";
import { isWithin, type Path, parentPath, pathsOverlap } from "../../base/path.ts";
import type { RemainingCopy, RemainingReason } from "../../base/status/remaining-copies.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { SiteTracker } from "../follow/site-tracker.ts";
import type { DeletedCopies } from "../pins/deleted-copies.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { AbsentWorkers } from "./absent-workers.ts";

type Dependencies = {
  readonly namespace: Pick<Namespace, "find">;
  readonly deleted: Pick<DeletedCopies, "all" | "refresh">;
  readonly absent: Pick<AbsentWorkers, "near">;
  readonly blockMap: Pick<BlockMap, "holders">;
  readonly registry: Pick<WorkerRegistry, "serving">;
  readonly sites: Pick<SiteTracker, "views">;
};

type Copy = RemainingCopy & { reason: RemainingReason };

/** At or below `path`, sorted by path. */
export async function remainingCopies(deps: Dependencies, path: Path, signal: AbortSignal): Promise<RemainingCopy[]> {
  await deps.deleted.refresh(signal);
  const copies = [...onWorkers(deps, path), ...onLostWorkers(deps, path), ...atSites(deps, path)];
  return copies.sort((a, b) => a.path.localeCompare(b.path, "en"));
}

function onWorkers({ deleted, blockMap, registry, namespace }: Dependencies, asked: Path): Copy[] {
  const copies = new Map<WorkerId, Map<Path, Copy>>();
  const on = (worker: WorkerId) => copies.getOrInsertComputed(worker, () => new Map<Path, Copy>());
  for (const [id, { path: file, keptBy, sizeBytes }] of deleted.all) {
    if (file === undefined || !isWithin(file, asked)) continue;
    const path = file === asked ? file : (parentPath(file) ?? file);
    // The earlier commits of a model that still exists are no deletion.
    if (keptBy === "commit" && (namespace.find(path)?.childCount ?? 0) > 0) continue;
    const { inodeId, contentVersion } = parseFileVersionId(id);
    for (const worker of blockMap.holders(inodeId, contentVersion)) {
      const copy = on(worker).getOrInsertComputed(path, (): Copy => ({ path, worker, reason: "freeing", bytes: 0 }));
      Object.assign(copy, { reason: keptBy ?? copy.reason, bytes: (copy.bytes ?? 0) + sizeBytes });
    }
  }
  // These also name the files whose paths a new leader has never seen.
  for (const { id: worker, leases = [], shown = [] } of registry.serving()) {
    const uses = [
      ...shown.map(({ path, inUse }) => [path, inUse === undefined ? undefined : "open"] as const),
      ...leases.filter(protectsFiles).map(({ path }) => [path, "lease"] as const),
    ];
    for (const [path, reason] of uses) {
      if (!isWithin(path, asked) && !isWithin(asked, path)) continue;
      const own = [...on(worker).values()].filter((copy) => isWithin(copy.path, path));
      for (const copy of own) copy.reason = reason ?? copy.reason;
      if (own.length === 0 && namespace.find(path) === undefined)
        on(worker).set(path, { path, worker, reason: reason ?? "freeing" });
    }
  }
  return [...copies.values()].flatMap((own) => [...own.values()]);
}

function onLostWorkers({ absent, namespace }: Dependencies, asked: Path): Copy[] {
  return absent.near(asked).flatMap(({ worker, directories = [] }): Copy[] => {
    const gone = directories.filter((path) => (namespace.find(path)?.childCount ?? 0) === 0);
    if (gone.length > 0) return gone.map((path) => ({ path, worker, reason: "lost" }));
    return namespace.find(asked) === undefined ? [{ path: asked, worker, reason: "unknown" }] : [];
  });
}

function atSites({ sites, namespace }: Dependencies, asked: Path): RemainingCopy[] {
  return sites.views(asked).flatMap(({ name: site, paths, state, health, versions }) => {
    if (!paths.some((path) => pathsOverlap(path, asked))) return [];
    const isAway = state === "silent" || state === "unknown";
    const reported = (health?.deleted ?? []).filter(({ path }) => isWithin(path, asked));
    // The site has not learned of these deletions yet.
    const unaware = versions
      .filter(({ path, readyWorkers }) => readyWorkers > 0 && namespace.find(path) === undefined)
      .filter(({ path }) => !reported.some((copy) => copy.path === path))
      .map(
        ({ path, aliases }): Copy => ({ path, reason: isAway ? "silent" : aliases.length > 0 ? "alias" : "freeing" }),
      );
    const copies = [...reported, ...unaware];
    if (copies.length === 0 && isAway && namespace.find(asked) === undefined)
      copies.push({ path: asked, reason: "unknown" });
    return copies.map((copy) => ({ ...copy, site }));
  });
}
