/** Finishes intents: changes under mounts that the under store has now applied, or never will. */

import type { ErrorDocument } from "../../base/errors.ts";
import { quote } from "../../base/quote.ts";
import type { CommandOf, CommandResult, Failed, ResultOf } from "../command.ts";
import { fail, isFailed } from "../failure.ts";
import { changeTimesLevel } from "../feature-level.ts";
import type { Inode } from "../inode.ts";
import { type Intent, undoneError } from "../registry.ts";
import { splitPath, type Tree } from "../tree.ts";
import { archiveRemoved, archiveRenamed } from "./archives.ts";
import { frozenAttributes, renamed, undoContent } from "./files.ts";
import { finishSymlink } from "./symlinks.ts";
import { finishPublish } from "./writes.ts";

/** Replaces a request's provisional result, which said that it waits, with the final one. */
export type Amend = (intent: Intent, result: CommandResult) => void;

export function applyFinishIntent(
  tree: Tree,
  command: CommandOf<"finish-intent">,
  amend: Amend,
): ResultOf<"finish-intent"> {
  const intent = tree.registry.intent(command.intentId);
  if (intent === undefined) return fail("not-found", `no change ${command.intentId} is under way: it ended already`);
  if (command.outcome === "undone") {
    giveUpIntent(tree, intent, command.error ?? undoneError, amend);
    return intent.inodeId === undefined ? { ok: true } : { ok: true, inodeId: intent.inodeId };
  }
  if (intent.kind === "create") {
    return fail("invalid", `the content of ${quote(intent.path)} ends with complete, which says what was written`);
  }
  if (intent.kind === "publish") {
    if (command.stored === undefined) return fail("invalid", `the publish of ${quote(intent.path)} names no object`);
    tree.registry.removeIntent(intent);
    const commit = finishPublish(tree, intent, command.stored);
    amend(intent, commit);
    return "inodeId" in commit ? { ok: true, inodeId: commit.inodeId, commit } : { ok: true, commit };
  }
  tree.registry.removeIntent(intent);
  const result = finishDone(tree, intent, command);
  amend(intent, result);
  return "inodeId" in result ? { ok: true, inodeId: result.inodeId } : { ok: true };
}

export function giveUpIntent(tree: Tree, intent: Intent, error: ErrorDocument, amend: Amend): void {
  tree.registry.removeIntent(intent);
  if (intent.publish !== undefined) tree.writes.abort(intent.publish.id);
  // A create returned its result when it began; the writer learns the outcome from `complete`.
  if (intent.kind === "create") undoContent(tree, intent);
  else amend(intent, { ok: false, error });
}

function finishDone(
  tree: Tree,
  intent: Intent,
  { stored }: CommandOf<"finish-intent">,
): ResultOf<"mkdir" | "symlink" | "remove" | "rename"> {
  switch (intent.kind) {
    case "mkdir":
      return finishMkdir(tree, intent);
    case "symlink":
      return finishSymlink(tree, intent, stored?.etag ?? "");
    case "remove":
      return finishRemove(tree, intent);
    default:
      return finishRename(tree, intent, stored?.etag);
  }
}

function finishMkdir(tree: Tree, intent: Intent): ResultOf<"mkdir"> {
  // A sync may have shown it already.
  const existing = tree.resolve(intent.path);
  if (existing !== undefined) {
    return existing.isDirectory
      ? { ok: true, inodeId: existing.id, version: existing.version, created: true }
      : fail("already-exists", `${quote(intent.path)} exists`);
  }
  const { parent: parentPath, name } = splitPath(intent.path);
  const like = intent.ownership ?? { mode: 0o755, owner: "root", group: "root" };
  const parent = tree.makeDirectories(parentPath, like);
  if (isFailed(parent)) return parent;
  const inode = tree.add(parent, name, true, like);
  inode.attributes = frozenAttributes(intent.attributes ?? {});
  return { ok: true, inodeId: inode.id, version: inode.version, created: true };
}

function finishRemove(tree: Tree, intent: Intent): ResultOf<"remove"> {
  const inode = stillThere(tree, intent);
  const { version } = tree.state.header;
  const done = {
    ok: true as const,
    inodeId: intent.inodeId as Inode["id"],
    version,
    removed: intent.isDirectory ? ("directory" as const) : ("file" as const),
  };
  // A sync may already have removed it, which also fulfills the request.
  if (inode === undefined) return done;
  archiveRemoved(tree, inode, intent.path);
  tree.detach(inode, false);
  return done;
}

/** `etag` is the store's new name for the unchanged content. */
function finishRename(tree: Tree, intent: Intent, etag: string | undefined): ResultOf<"rename"> {
  const to = intent.toPath ?? intent.path;
  const inode = stillThere(tree, intent);
  if (inode === undefined) return goneMeanwhile(intent);
  const { parent: parentPath, name } = splitPath(to);
  const parent = tree.directory(parentPath);
  if (parent === undefined) return tree.missing(parentPath);
  const target = tree.state.inodes.child(parent, name);
  archiveRenamed(tree, inode, intent.path, to, target);
  if (target !== undefined) tree.detach(target, false);
  tree.move(inode, parent, name);
  if (etag !== undefined && tree.state.header.featureLevel >= changeTimesLevel) {
    tree.state.inodes.touch(inode);
    inode.etag = etag;
  }
  return renamed(inode, tree.state.header.version, target);
}

function stillThere(tree: Tree, intent: Intent): Inode | undefined {
  const inode = tree.resolve(intent.path);
  return inode !== undefined && inode.id === intent.inodeId ? inode : undefined;
}

function goneMeanwhile(intent: Intent): Failed {
  return fail("not-found", `${quote(intent.path)} went while it was renamed`);
}
