/**
 * Applies layers in order, as the OCI image specification says, and gives the files below one directory. A link becomes
 * a copy of its target, and refuses the model if it leads out of the image or nowhere. Does no I/O.
 */

import { type ArchiveEntry, archiveLimits, type IndexOrder, type StoredBlob } from "../../base/blobs.ts";
import { HeadpondError } from "../../base/errors.ts";
import { quote } from "../../base/quote.ts";
import { formatBytes } from "../../base/units.ts";
import { isOrdered, opaqueWhiteout, whiteoutPrefix } from "../archive-parts.ts";
import { archivePath } from "../tar-index.ts";
import { isValidName } from "../under-store.ts";

export type IndexedLayer = { readonly blob: StoredBlob; readonly entries: readonly ArchiveEntry[] };
export type OverlayFile = Extract<ArchiveEntry, { kind: "file" }> & { readonly blob: StoredBlob };

type Directory = { readonly kind: "directory"; readonly children: Map<string, Node> };
/** A `hardlink` is one without a known target. */
type Node = Directory | OverlayFile | Extract<ArchiveEntry, { target: string }>;

/** `lacking`: directories that links lead to, and that the layers' entries do not cover. Until then, files are missing. */
type Overlay = { readonly files: OverlayFile[]; readonly lacking: ReadonlySet<string> };
type Image = { readonly root: Directory; readonly indexed: IndexOrder; readonly lacking: Set<string> };

/** As in Linux. */
const linksFollowedMax = 40;

/** Paths are relative to `directory`. Empty if that does not exist. Throws `unsupported`. */
export function overlay(
  layers: readonly IndexedLayer[],
  directory: string,
  { hasWhiteouts, indexed }: { readonly hasWhiteouts: boolean; readonly indexed: IndexOrder },
): Overlay {
  const root = newDirectory();
  for (const { blob, entries } of layers) {
    const isWhiteout = ({ path }: ArchiveEntry): boolean => hasWhiteouts && `/${path}`.includes(`/${whiteoutPrefix}`);
    // A whiteout hides only what lower layers have, wherever it stands in its own.
    for (const entry of entries) if (isWhiteout(entry)) applyWhiteout(root, entry.path);
    for (const entry of entries) if (!isWhiteout(entry)) applyEntry(root, entry, blob);
  }
  const lacking = new Set<string>();
  return { files: filesBelow({ root, indexed, lacking }, directory), lacking };
}

function applyWhiteout(root: Directory, path: string): void {
  const names = namesOf(path);
  const name = names.pop() ?? "";
  const parent = nodeAt(root, names);
  if (parent?.kind !== "directory") return;
  if (name === opaqueWhiteout) parent.children.clear();
  else parent.children.delete(name.slice(whiteoutPrefix.length));
}

function applyEntry(root: Directory, entry: ArchiveEntry, blob: StoredBlob): void {
  const names = namesOf(entry.path);
  const name = names.pop() ?? "";
  let parent = root;
  for (const each of names) {
    const child = parent.children.get(each) ?? newDirectory();
    if (child.kind !== "directory")
      throw unsupported(
        `${quote(entry.path)} lies below ${quote(child.path)}, which is not a directory: pack it under its real path`,
      );
    parent.children.set(each, child);
    parent = child;
  }
  const { children } = parent;
  if (entry.kind === "file") children.set(name, { ...entry, blob });
  else if (entry.kind === "symlink") children.set(name, entry);
  else if (entry.kind === "hardlink") {
    const target = nodeAt(root, namesOf(archivePath(entry.target) ?? ""));
    children.set(name, target === undefined || target.kind === "directory" ? entry : target);
  } else if (entry.kind === "other") children.delete(name);
  else if (children.get(name)?.kind !== "directory") children.set(name, newDirectory());
}

function filesBelow(image: Image, top: string): OverlayFile[] {
  const { modelEntriesMax, pathDepthMax, pathBytesMax, unpackedBytesMax } = archiveLimits;
  const files: OverlayFile[] = [];
  let count = 0;
  let bytes = 0;
  const visit = (directory: Directory, real: readonly string[], shown: readonly string[]): void => {
    for (const name of directory.children.keys()) {
      const path = [...shown, name].join("/");
      if (++count > modelEntriesMax)
        throw unsupported(`the model has more than ${modelEntriesMax} entries: name its directory in option directory`);
      if (shown.length >= pathDepthMax || Buffer.byteLength(path) > pathBytesMax)
        throw unsupported(
          `${quote(path)} has more than ${pathBytesMax} bytes or ${pathDepthMax} levels: shorten it, or remove the loop of links`,
        );
      if (!isValidName(name) || name.includes("\ufffd"))
        throw unsupported(`${quote(path)} is not a valid name in UTF-8: rename it`);
      const found = resolve(image, real, name);
      if (found === "lacking") continue;
      if (found === undefined)
        throw unsupported(`the link ${quote(path)} leads to no file in the image: replace it with a copy`);
      if (found.node.kind === "directory") visit(found.node, found.names, [...shown, name]);
      else {
        files.push({ ...found.node, path });
        bytes += found.node.sizeBytes;
      }
    }
  };
  const start = resolve(image, [], top);
  if (start !== "lacking" && start?.node.kind === "directory") visit(start.node, start.names, []);
  if (bytes > unpackedBytesMax) throw unsupported(`the model has more than ${formatBytes(unpackedBytesMax)}`);
  return files;
}

/** Follows `path` and its links from the directory `from`. Undefined if they leave the image, or lead nowhere. */
function resolve({ root, indexed, lacking }: Image, from: readonly string[], path: string) {
  const lacks = (part: readonly string[]): "lacking" => {
    lacking.add(part.join("/"));
    return "lacking";
  };
  /** The links of a model usually lead into one directory. */
  const lacksParent = (target: readonly string[]) => lacks(target.length > 1 ? target.slice(0, -1) : target);
  let names = [...from];
  const pending = namesOf(path);
  for (let links = 0, next = pending.shift(); next !== undefined; next = pending.shift()) {
    if (next === "..") {
      if (names.pop() === undefined) return undefined;
      continue;
    }
    if (!isOrdered([...names, next].join("/"), indexed))
      return lacksParent([...names, next, ...(pending.includes("..") ? [] : pending)]);
    const node = nodeAt(root, [...names, next]);
    if (node === undefined || (node.kind === "file" && pending.length > 0)) return undefined;
    if (node.kind !== "symlink") names.push(next);
    else {
      if (++links > linksFollowedMax) return undefined;
      if (node.target.startsWith("/")) names = [];
      pending.unshift(...namesOf(node.target));
    }
  }
  const node = nodeAt(root, names);
  const target = node?.kind === "hardlink" ? archivePath(node.target) : undefined;
  if (target && !isOrdered(target, indexed)) return lacksParent(namesOf(target));
  // The parents of an indexed directory are known, but not their other entries. No entry has this name.
  if (node?.kind === "directory" && !isOrdered([...names, "\0"].join("/"), indexed)) return lacks(names);
  return node?.kind === "file" || node?.kind === "directory" ? { node, names } : undefined;
}

function nodeAt(root: Directory, names: readonly string[]): Node | undefined {
  return names.reduce<Node | undefined>(
    (node, name) => (node?.kind === "directory" ? node.children.get(name) : undefined),
    root,
  );
}

function namesOf(path: string): string[] {
  return path.split("/").filter((name) => name !== "" && name !== ".");
}

function newDirectory(): Directory {
  return { kind: "directory", children: new Map() };
}

function unsupported(message: string): HeadpondError {
  return new HeadpondError("unsupported", message);
}
