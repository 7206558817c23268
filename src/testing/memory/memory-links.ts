/**
 * A `MemoryDisk` with `Links`. Each top-level directory is a file system of its own. A symbolic link is followed only as
 * the last name of a path, by `stat` and `resolve`.
 */

import { posix } from "node:path";
import type { FileStat } from "../../io/disk/disk.ts";
import type { Links, NamedFile } from "../../io/disk/links.ts";
import { MemoryDisk } from "./memory-disk.ts";
import { diskError, MemoryDirectory, type MemoryNode } from "./memory-disk-tree.ts";

export class MemoryLinks extends MemoryDisk implements Links {
  /** The files that other programs have open. */
  openFiles: () => readonly MemoryNode[] = () => [];
  readonly #targets = new Map<MemoryNode | undefined, string>();

  resolve(path: string): string {
    const target = this.#targets.get(this.nodeAt(path));
    return target === undefined ? path : this.resolve(posix.resolve(path, "..", target));
  }

  /** All files and symbolic links below `path`. */
  walk(path: string, node = this.nodeAt(path)): (readonly [string, MemoryNode])[] {
    if (!(node instanceof MemoryDirectory)) return node === undefined ? [] : [[path, node]];
    return [...node.entries].flatMap(([name, child]) => this.walk(`${path}/${name}`, child));
  }

  override stat(path: string): Promise<FileStat> {
    return super.stat(this.resolve(path));
  }

  override async link(from: string, to: string): Promise<void> {
    if (fileSystemOf(from) !== fileSystemOf(to)) throw diskError("EXDEV", "link", to);
    return super.link(from, to);
  }

  async point(path: string, target: string, spare: string): Promise<void> {
    await this.open(spare, "create");
    this.#targets.set(this.nodeAt(spare), target);
    await this.rename(spare, path);
  }

  async target(path: string): Promise<string | undefined> {
    return this.#targets.get(this.nodeAt(path));
  }

  async lstat(path: string): Promise<NamedFile | undefined> {
    const node = this.nodeAt(path);
    if (node === undefined) return undefined;
    if (node instanceof MemoryDirectory) return { kind: "directory", sizeBytes: 0, inode: node.inode, names: 1 };
    const kind = this.#targets.has(node) ? "link" : "file";
    const names = countNames(this.nodeAt(fileSystemOf(path)), node);
    return { kind, sizeBytes: node.content.sizeBytes, inode: node.inode, names };
  }

  async isOpen(path: string): Promise<boolean> {
    const node = this.nodeAt(this.resolve(path));
    return node !== undefined && this.openFiles().includes(node);
  }

  async setModified(path: string, modifiedMs: number): Promise<void> {
    const node = this.nodeAt(path);
    if (node === undefined) throw diskError("ENOENT", "utime", path);
    if (!(node instanceof MemoryDirectory)) node.modifiedMs = modifiedMs;
  }
}

export function fileSystemOf(path: string): string {
  return path.split("/", 2).join("/");
}

function countNames(below: MemoryNode | undefined, file: MemoryNode): number {
  if (!(below instanceof MemoryDirectory)) return Number(below === file);
  let count = 0;
  for (const child of below.entries.values()) count += countNames(child, file);
  return count;
}
