/**
 * Marks the replies that can never become stale, which clients may repeat while no master is reachable
 * (client/outage-cache.ts). It wraps alias resolution, because the requested name decides and not its target.
 *
 * Only a commit on the Hub qualifies. Any other store can change, also below a read-only mount.
 */

import { mayHaveAlias } from "../../base/models/aliases.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { isHubMount, parseHubUri } from "../../base/models/hub-uri.ts";
import { commitPattern } from "../../base/models/name.ts";
import { isWithin, parsePath, relativePath } from "../../base/path.ts";
import type { MountRow } from "../../namespace/registry.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";

export function markImmutable(
  handlers: Handlers<MasterMethods>,
  leadership: Pick<Leadership, "mountOf" | "mountOfStatus" | "mountById">,
): Handlers<MasterMethods> {
  return {
    ...handlers,
    stat: (request, context) =>
      markIf(handlers.stat(request, context), ({ status }) =>
        isImmutable(request.path, leadership.mountOfStatus(status), "entry"),
      ),
    open: (request, context) =>
      markIf(handlers.open(request, context), ({ file }) =>
        isImmutable(request.path, leadership.mountById(file.mountId), "contents"),
      ),
    revision: (request, context) =>
      markIf(
        handlers.revision(request, context),
        ({ path }) => request.revision === "main" && isImmutable(request.path, leadership.mountOf(path), "contents"),
      ),
  };
}

/** Stays synchronous if the handler is, because `stat` is a hot path. */
function markIf<Reply>(reply: Reply | Promise<Reply>, holds: (reply: Reply) => boolean): Reply | Promise<Reply> {
  const mark = (found: Reply): Reply => (holds(found) ? { ...found, isImmutable: true } : found);
  return reply instanceof Promise ? reply.then(mark) : mark(reply);
}

/** The directories that lead to the commits stay directories, although their contents change. */
type Subject = "entry" | "contents";

function isImmutable(requested: string, mount: MountRow | undefined, what: Subject): boolean {
  if (mount === undefined || !isHubMount(mount) || mayHaveAlias(requested)) return false;
  const path = parsePath(requested);
  if (!isWithin(path, mount.path)) return false;
  const { repository, revision = "main" } = parseHubUri(mount.uri);
  if (path === mount.path && what === "entry") return true;
  if (repository !== undefined) return commitPattern.test(revision);
  const [name = "", folder = "snapshots", commit] = relativePath(path, mount.path).split("/");
  if (repositoryOfDirectory(name) === undefined || folder !== "snapshots") return false;
  return commit === undefined ? what === "entry" : commitPattern.test(commit);
}
