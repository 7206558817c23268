/** The files of one commit. It needs no master, except to check permissions. */

import { compareCodePoints } from "../../base/compare.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { appendTo } from "../../base/maps.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { baseName, joinPath, type Path, parentPath, rootPath } from "../../base/path.ts";
import { FuseError } from "./protocol.ts";
import { below, derivedIno, type Entry, type MountAccess, type NamedEntry, type Opened, type Tree } from "./tree.ts";

export type Commit = Pick<Revision, "path" | "commit" | "files">;

export class CommitTree implements Tree {
  readonly #commit: Commit;
  readonly #access: Pick<MountAccess, "caller">;
  readonly #files = new Map<Path, FileDescriptor>();
  /** The sorted names in each directory. */
  readonly #directories = new Map<Path, string[]>([[rootPath, []]]);
  readonly #modifiedMs: number;

  constructor(commit: Commit, access: Pick<MountAccess, "caller">) {
    this.#commit = commit;
    this.#access = access;
    this.#modifiedMs = commit.files.reduce((latest, { file }) => Math.max(latest, file.modifiedMs), 0);
    for (const { path: relative, file } of commit.files) {
      let path = `/${relative}` as Path;
      this.#files.set(path, file);
      for (let isNew = true; isNew;) {
        const parent = parentPath(path) ?? rootPath;
        isNew = !this.#directories.has(parent);
        appendTo(this.#directories, parent, baseName(path));
        path = parent;
      }
    }
    for (const names of this.#directories.values()) names.sort(compareCodePoints);
  }

  async lookup(path: Path): Promise<Entry> {
    return this.#entry(path);
  }

  async list(path: Path, after: string | undefined, limit: number): Promise<NamedEntry[]> {
    const names = this.#directories.get(path);
    if (names === undefined) throw new FuseError("ENOENT");
    const start = after === undefined ? 0 : names.findLastIndex((name) => compareCodePoints(name, after) <= 0) + 1;
    return names.slice(start, start + limit).map((name) => ({ name, entry: this.#entry(joinPath(path, name)) }));
  }

  async open(path: Path): Promise<Opened> {
    const file = this.#files.get(path);
    if (file === undefined) throw new FuseError("ENOENT");
    await (await this.#access.caller()).requireBytes(below(this.#commit.path, path), file);
    return { file };
  }

  readLink(): Promise<string> {
    return Promise.reject(new FuseError("EINVAL"));
  }

  #entry(path: Path): Entry {
    const file = this.#files.get(path);
    if (file === undefined && !this.#directories.has(path)) throw new FuseError("ENOENT");
    const ino = derivedIno(`${this.#commit.path}@${this.#commit.commit}${path}`);
    if (file === undefined) {
      return { kind: "directory", ino, sizeBytes: 0, mode: 0o755, modifiedMs: this.#modifiedMs, isImmutable: true };
    }
    const { sizeBytes, modifiedMs, id } = file;
    return { kind: "file", ino, sizeBytes, mode: 0o644, modifiedMs, content: id, isImmutable: true };
  }
}
