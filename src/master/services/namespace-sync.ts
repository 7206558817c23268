/** The `sync` RPC: syncs the mounts at or below a path with their under stores, and streams the running totals. */

import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ItemOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { RemovalCheck } from "../sync/removal-check.ts";

type SyncProgress = ItemOf<MasterMethods["sync"]>;
type SyncTotals = Record<"directories" | "files" | "added" | "changed" | "removed" | "skipped", number>;

export async function* syncNamespace(
  { leadership, removals }: { readonly leadership: Leadership; readonly removals: Pick<RemovalCheck, "believe"> },
  request: RequestOf<MasterMethods["sync"]>,
  context: RequestContext,
): AsyncIterable<SyncProgress> {
  const path = parsePath(request.path);
  const recursive = request.recursive ?? false;
  const mount = leadership.mountOf(path);
  // A reader asks for a sync when the store has replaced its content. The sync would skip a path with an intent.
  await leadership.intents.idle(path, context.remainingMs());
  if (request.isLookup === true) {
    if (mount !== undefined) await leadership.sync.refreshPath(path, mount);
    yield { directories: 0, files: 0, added: 0, changed: 0, removed: 0, skipped: 0, done: true };
    return;
  }
  using _believed = request.isAutomatic === true ? undefined : removals.believe(path);
  if (mount !== undefined && !recursive) {
    yield* leadership.sync.sync(path, mount, false, context.signal);
    return;
  }
  if (mount === undefined) leadership.namespace.stat(path);
  const mounts = leadership.mountsWithin(path);
  if (mounts.length === 0) {
    throw new HeadpondError(
      "no-mount",
      `${path} is under no mount, and no mount is below it: there is nothing to sync`,
    );
  }
  const totals = { directories: 0, files: 0, added: 0, changed: 0, removed: 0, skipped: 0 };
  for (const each of mounts) {
    let last = { ...totals, done: false };
    const omits = (directory: typeof path) => leadership.sync.lacksIndex(directory, each.mount, context.signal);
    for await (const progress of leadership.sync.sync(each.path, each.mount, recursive, context.signal, { omits })) {
      last = { ...addUp(totals, progress), done: false };
      yield last;
    }
    Object.assign(totals, last);
  }
  yield { ...pick(totals), done: true };
}

function addUp(a: SyncTotals, b: SyncTotals): SyncTotals {
  return {
    directories: a.directories + b.directories,
    files: a.files + b.files,
    added: a.added + b.added,
    changed: a.changed + b.changed,
    removed: a.removed + b.removed,
    skipped: a.skipped + b.skipped,
  };
}

function pick({ directories, files, added, changed, removed, skipped }: SyncTotals): SyncTotals {
  return { directories, files, added, changed, removed, skipped };
}
