/** Removes the note on a path that is no longer a link, for example because a file has replaced it. */

import { type Path, parentPath } from "../../base/path.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { isFileSystem } from "../state/change-times.ts";
import type { BaseParts } from "../state/make-state.ts";
import type { Term } from "../state/term.ts";
import type { MetadataSync } from "./sync.ts";

type Dependencies = Pick<BaseParts, "namespace" | "storeLinks" | "linkNotes" | "slices" | "clock" | "logger"> & {
  readonly sync: Pick<MetadataSync, "refreshPath" | "sync">;
  readonly leadership: { mountOf(path: Path): MountRow | undefined };
};

const intervalMs = 2000;
const pageSize = 1000;
/** A link that nobody may follow has no entry, so the namespace does not show its removal. */
const lostCheckedMs = 60_000;

/** Runs only after changes, and asks the store only about paths whose entries may have changed. */
export function forgetStaleLinkNotes(term: Term, dependencies: Dependencies): void {
  const { namespace, linkNotes, slices, logger } = dependencies;
  let seen = new Map<Path, string>();
  let seenIndex = -1;
  const asking = new Set<Path>();
  const isDue = (): boolean => namespace.policy.index.links.size > 0 && namespace.applied.index !== seenIndex;
  term.loop("link-notes", { everyMs: intervalMs, isDue }, async (signal) => {
    seenIndex = namespace.applied.index;
    const before = seen;
    seen = new Map();
    for (const path of [...namespace.policy.index.links.keys()]) {
      await slices.pauseIfDue();
      signal.throwIfAborted();
      if (asking.has(path)) continue;
      if (linkNotes.isExpected(path)) {
        // Its file may be about to arrive, so the next pass asks again.
        seenIndex = -1;
        continue;
      }
      const state = stateOf(path, dependencies);
      seen.set(path, state);
      if (before.get(path) === state) continue;
      // A file system may hang, and must not hold up the links of others.
      asking.add(path);
      void forgetIfStale(path, term.signal, dependencies)
        .catch((error: unknown) => logger.debug("could not check a noted link", { path, error }))
        .finally(() => asking.delete(path));
    }
  });
}

function stateOf(path: Path, { namespace, clock }: Dependencies): string {
  const isLost = namespace.policy.index.links.get(path)?.targets.length === 0;
  const period = isLost ? Math.floor(clock.monotonicMs() / lostCheckedMs) : 0;
  const directory = namespace.find(parentPath(path) ?? path);
  const { inodeId, etag } = namespace.find(path) ?? {};
  const commits = directory === undefined ? [] : namespace.revisions(directory.inodeId).map(({ commit }) => commit);
  return JSON.stringify([period, inodeId, etag, directory?.inodeId, directory?.childCount, commits]);
}

async function forgetIfStale(path: Path, signal: AbortSignal, dependencies: Dependencies): Promise<void> {
  const { namespace, leadership, storeLinks, linkNotes, sync } = dependencies;
  const note = namespace.policy.index.links.get(path);
  const mount = leadership.mountOf(path);
  if (mount !== undefined && isFileSystem(mount)) {
    if (note?.uncheckedSinceMs !== undefined || (await storeLinks.kindOf(mount, path)) !== "plain") return;
    // The entries may still be those that were listed through the link.
    if (namespace.find(path) !== undefined) await sync.refreshPath(path, mount);
    if (namespace.find(path)?.kind === "directory") for await (const _ of sync.sync(path, mount, true, signal));
    if ((await storeLinks.kindOf(mount, path)) !== "plain") return;
  }
  if (await isRetained(path, dependencies)) return;
  if (!linkNotes.isExpected(path) && namespace.policy.index.links.get(path) === note) await linkNotes.forget(path);
}

/** Whether an earlier commit has a file at or below the path that the namespace no longer has. */
async function isRetained(path: Path, { namespace, slices }: Dependencies): Promise<boolean> {
  const hasEarlier = (at: Path): boolean =>
    namespace.retainedAround(at).some((file) => namespace.find(file.path as Path)?.etag !== file.etag);
  for (const page of namespace.find(path)?.kind === "directory" ? namespace.walk(path, pageSize) : []) {
    if (page.some((status) => status.kind === "directory" && hasEarlier(status.path))) return true;
    await slices.pauseIfDue();
  }
  return hasEarlier(path);
}
