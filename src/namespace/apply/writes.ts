/**
 * The commands of staged writes (docs/internals/writes.md). A write changes nothing in the tree until its commit, which
 * evaluates the conditions and installs the content with its metadata. On `workers://` the commit is one command. On a
 * mount with an under store it opens a `publish` intent, which locks the path until the leader has published the object.
 */

import { etagMismatch, metadataAttributes, type WriteCondition } from "../../base/content-metadata.ts";
import { fileVersionId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { quote } from "../../base/quote.ts";
import type { CommandOf, Failed, ResultOf, StoredContent, WrittenContent } from "../command.ts";
import { attributesProblem, fail, isFailed, nameProblem, pathProblem } from "../failure.ts";
import type { Inode } from "../inode.ts";
import { type Intent, keyOf, type MountRow } from "../registry.ts";
import { type StagedWrite, stagedWritesMax } from "../staged-writes.ts";
import { splitPath, type Tree } from "../tree.ts";
import { archivePublished, archiveWritten } from "./archives.ts";
import { beginIntent, directoryInTheWay, frozenAttributes, noMount, refuseChange, undoContent } from "./files.ts";

type Target = WriteCondition & { readonly path: Path; readonly recursive: boolean };

const newFile = { mode: 0o644, owner: "root", group: "root" };
const newDirectory = { ...newFile, mode: 0o755 };

export function applyBeginWrite(tree: Tree, command: CommandOf<"begin-write">): ResultOf<"begin-write"> {
  const { path, mountId, handle } = command;
  const mount = checkTarget(tree, command, mountId);
  if (isFailed(mount)) return mount;
  if (tree.writes.size >= stagedWritesMax) {
    return fail("overloaded", `${stagedWritesMax} writes are in progress already: try again later`);
  }
  // Released gateways return metadata only if the id has the file's content version. This is the one it will likely get.
  const contentVersion = tree.state.nextContentVersion(tree.resolve(path));
  const id = fileVersionId(tree.state.newInodeId(), contentVersion);
  const key = keyOf(mount, path);
  tree.writes.set({ id, path, mountId, key, ...(handle === undefined ? {} : { handle }), state: "open" });
  return { ok: true, id, key };
}

export function applyCommitWrite(tree: Tree, command: CommandOf<"commit-write">): ResultOf<"commit-write"> {
  const { id, path, content, stored, receipt, exclusive, ifEtag } = command;
  const write = tree.writes.get(id);
  if (write?.state !== "open" || write.path !== path) {
    const { error } = fail("timeout", `${quote(path)}: write ${id} was aborted, or its lease expired: write it again`);
    return { ok: false, error: { ...error, retryable: false } };
  }
  const mount = checkTarget(tree, command, write.mountId);
  if (isFailed(mount)) return aborted(tree, write, mount);
  const problem = contentProblem(tree, tree.resolve(path), content);
  if (problem !== undefined) return aborted(tree, write, fail("invalid", `${quote(path)}: ${problem}`));
  // A direct write (`create`) is superseded. Any other intent ends soon, and the client commits again.
  const open = tree.registry.intentAt(path);
  const direct = open?.kind === "create" ? open : undefined;
  const busy = refuseChange(tree, mount, path, true, direct?.id);
  if (busy !== undefined) return busy;
  if (direct !== undefined) {
    tree.registry.removeIntent(direct);
    undoContent(tree, direct);
  }
  if (write.handle === undefined) return install(tree, write, content, stored, command.writer);
  tree.writes.set({ ...write, state: "publishing" });
  const replaced = ifEtag === undefined || ifEtag === "*" ? undefined : tree.resolve(path)?.etag;
  const intentId = beginIntent(tree, command, {
    kind: "publish",
    mountId: mount.id,
    path,
    key: write.key,
    isDirectory: false,
    publish: {
      id,
      content,
      receipt: receipt ?? "",
      ...(exclusive === true ? { ifAbsent: true } : {}),
      ...(replaced === undefined ? {} : { ifEtag: replaced }),
    },
  });
  return { ok: true, intentId };
}

/** The under store has published the object. */
export function finishPublish(tree: Tree, { publish }: Intent, stored: StoredContent): ResultOf<"commit-write"> {
  const write = publish === undefined ? undefined : tree.writes.get(publish.id);
  if (publish === undefined || write === undefined) return fail("internal", "a publish intent has no staged write");
  return install(tree, write, publish.content, stored);
}

/** Has no effect on a write that is committed or being published. */
export function applyAbortWrite(tree: Tree, { id, isDiscarded }: CommandOf<"abort-write">): ResultOf<"abort-write"> {
  const state = tree.writes.get(id)?.state;
  if (state === "open") tree.writes.abort(id);
  if (state === "aborted" && isDiscarded === true) tree.writes.delete(id);
  return { ok: true, aborted: state === "open" };
}

function aborted(tree: Tree, { id }: StagedWrite, failure: Failed): Failed {
  tree.writes.abort(id);
  return failure;
}

/** Checks that a file can be written at the path now. `begin-write` fails early by it; the commit decides by it. */
function checkTarget(tree: Tree, target: Target, mountId: number): MountRow | Failed {
  const { path, recursive, within, exclusive, ifEtag } = target;
  const existing = tree.resolve(path);
  if (existing?.isDirectory === true) return directoryInTheWay(path, exclusive === true);
  const { parent, name } = splitPath(path);
  const problem = nameProblem(name) ?? pathProblem(path);
  if (problem !== undefined) return fail("invalid", problem);
  if (within !== undefined) {
    if (!isWithin(parent, within)) return fail("invalid", `${quote(path)} is not below ${quote(within)}`);
    if (tree.directory(within) === undefined) return tree.missing(within);
  }
  if (tree.directory(parent) === undefined) {
    const missing = tree.missing(parent);
    if (!recursive || missing.error.code !== "not-found") return missing;
  }
  const mount = tree.registry.mountHolding(path);
  if (mount?.id !== mountId) return noMount(path);
  if (mount.readOnly) return fail("read-only", `${quote(path)} is under the read-only mount ${quote(mount.path)}`);
  const file = existing?.complete === true ? existing : undefined;
  if (exclusive === true && file !== undefined) {
    return fail("already-exists", `${quote(path)} exists`, { isConditionFailed: true });
  }
  const mismatch = ifEtag === undefined ? undefined : etagMismatch(path, file, ifEtag);
  if (mismatch === undefined) return mount;
  return fail(mismatch.code, mismatch.message, { ...mismatch.details, isConditionFailed: true });
}

function contentProblem(
  tree: Tree,
  inode: Inode | undefined,
  { sha256, metadata }: WrittenContent,
): string | undefined {
  if (!/^[0-9a-f]{64}$/.test(sha256)) return `${quote(sha256)} is not a SHA-256`;
  const version = tree.state.nextContentVersion(inode);
  return attributesProblem({ ...inode?.attributes, ...metadataAttributes(metadata, version) });
}

/** Makes the content that of the path, in one step with its metadata. */
function install(
  tree: Tree,
  { id, path }: StagedWrite,
  { sha256, metadata }: WrittenContent,
  { sizeBytes, etag, modifiedMs }: StoredContent,
  writer = "",
): ResultOf<"commit-write"> {
  const { header, inodes } = tree.state;
  tree.writes.delete(id);
  const { parent: parentPath, name } = splitPath(path);
  const parent = tree.makeDirectories(parentPath, newDirectory);
  if (isFailed(parent)) return parent;
  const existing = inodes.child(parent, name);
  if (existing?.isDirectory === true) return directoryInTheWay(path, false);
  const inode = existing ?? tree.add(parent, name, false, newFile);
  inodes.touch(inode);
  tree.contents.leave(inode);
  inode.clearLink();
  inode.writer = writer;
  header.sizeBytes += sizeBytes - inode.sizeBytes;
  inode.contentVersionIssued = tree.state.nextContentVersion(inode);
  inode.contentVersion = inode.contentVersionIssued;
  inode.sizeBytes = sizeBytes;
  inode.etag = etag;
  inode.digest = { algorithm: "sha256", value: sha256 };
  inode.modifiedMs = modifiedMs;
  inode.version = header.version;
  const attributes = Object.entries({ ...inode.attributes, ...metadataAttributes(metadata, inode.contentVersion) });
  inode.attributes = frozenAttributes(Object.fromEntries(attributes.sort(([a], [b]) => (a < b ? -1 : 1))));
  tree.contents.adopt(inode, id);
  archivePublished(tree, id);
  archiveWritten(tree, inode, path);
  const { id: inodeId, version, contentVersion } = inode;
  return { ok: true, inodeId, file: { inodeId, version, contentVersion, sizeBytes, etag } };
}
