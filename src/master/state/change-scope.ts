/** Determines the subtrees in which a command can change the result of `open`. Errs on the side of too much. */

import type { InodeId } from "../../base/ids.ts";
import { type Path, rootPath } from "../../base/path.ts";
import type { Command } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";

export type ScopeState = Pick<Namespace, "get" | "intent" | "mountWithSecrets" | "stagedWrite">;

const nothing: readonly Path[] = [];
const everything: readonly Path[] = [rootPath];

/** The result depends on the state, because some commands name an inode, an intent or a mount instead of a path. */
export function changeScope(command: Command, state: ScopeState): readonly Path[] {
  const ofInode = (id: InodeId): readonly Path[] => [state.get(id)?.path ?? rootPath];
  switch (command.kind) {
    case "create":
    case "commit-write":
    case "remove":
    case "set-attributes":
    case "pin":
    case "mount":
    case "unmount":
      return [command.path];
    case "rename":
      return [command.from, command.to];
    case "share-contents":
      return command.files.map(({ path }) => path);
    case "complete":
      return ofInode(command.inodeId);
    case "sync-rows":
    case "sync-end":
    case "record-revision":
      return ofInode(command.directoryInodeId);
    case "move-root":
      return [state.mountWithSecrets(command.mountId)?.path ?? rootPath];
    case "publish-archive":
      return [state.stagedWrite(command.id)?.path ?? rootPath];
    case "finish-intent": {
      const { path = rootPath, toPath = path } = state.intent(command.intentId) ?? {};
      return [path, toPath];
    }
    case "set-setting":
      return command.key.startsWith("alias/") ? everything : nothing;
    // Replies carry tickets once access control is on.
    case "change-access":
    case "separate-contents":
    case "expire-ttl":
      return everything;
    // These never change a complete file, or what a path resolves to.
    case "mkdir":
    case "symlink":
    case "begin-write":
    case "abort-write":
    case "drop-archive":
    case "ttl":
    case "replicas":
    case "seal-mount":
    case "open-session":
    case "renew-sessions":
    case "close-session":
    case "expire-sessions":
    case "reclaim":
    case "put-job":
    case "job-progress":
    case "remove-job":
    case "record-egress":
    case "set-feature-level":
    case "skip-ids":
      return nothing;
    default:
      return command satisfies never;
  }
}
