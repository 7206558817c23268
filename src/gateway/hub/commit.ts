/**
 * An immutable index of the files and directories of one commit, by path.
 *
 * A file whose store reports its SHA-256 appears as an LFS file with that digest as its object id. Any other file gets
 * 40 hex digits: the Git id for files from the Hub (their ETag), otherwise a hash of the version's identity in its
 * under store. That hash is stable and changes with the content, but is not the Git hash, which would require reading
 * the file.
 */

import { compareText } from "../../base/compare.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";

/** Only the Hub, and web servers that name content the same way, have such ETags. */
const gitId = /^[0-9a-f]{40}$/;

/** What a listing needs to know of a file. */
export type ListedFile = Pick<FileDescriptor, "sizeBytes" | "modifiedMs" | "etag" | "digest"> &
  Partial<Pick<FileDescriptor, "mountId" | "key">>;

type Listing<File> = {
  readonly path: Path;
  readonly commit: string;
  readonly files: readonly { readonly path: string; readonly file: File }[];
};

export type HubFile<File = FileDescriptor> = {
  readonly kind: "file";
  readonly path: string;
  readonly file: File;
  /** The content id that clients use: 64 digits (SHA-256) or 40. */
  readonly oid: string;
  /** Set if the file's digest is known. */
  readonly sha256: string | undefined;
};

export type HubDirectory = { readonly kind: "directory"; readonly path: string; readonly oid: string };
export type HubEntry<File = FileDescriptor> = HubFile<File> | HubDirectory;

export class HubCommit<File extends ListedFile = FileDescriptor> {
  readonly commit: string;
  readonly isOfHub: boolean;
  /** The namespace directory that contains its files. */
  readonly directory: Path;
  readonly modifiedMs: number;
  /** Sorted by path. */
  readonly files: readonly HubFile<File>[];
  readonly sizeBytes: number;
  readonly #entries = new Map<string, HubEntry<File>>();
  /** Entries directly below a directory; `""` is the root. */
  readonly #children = new Map<string, HubEntry<File>[]>();

  /** `isOfHub`: the commit comes from the Hub, which also decides access to it. */
  constructor(revision: Listing<File>, isOfHub = false) {
    this.isOfHub = isOfHub;
    this.commit = revision.commit;
    this.directory = revision.path;
    this.#children.set("", []);
    const files = revision.files.map(({ path, file }) => hubFile(path, file));
    this.files = files.sort((a, b) => compareText(a.path, b.path));
    this.sizeBytes = files.reduce((sum, { file }) => sum + file.sizeBytes, 0);
    this.modifiedMs = files.reduce((latest, { file }) => Math.max(latest, file.modifiedMs), 0);
    for (const file of this.files) this.#add(file);
    for (const children of this.#children.values()) children.sort((a, b) => compareText(a.path, b.path));
  }

  /** Number of entries held in memory. */
  get weight(): number {
    return this.#entries.size + 1;
  }

  entry(path: string): HubEntry<File> | undefined {
    return this.#entries.get(path);
  }

  /** Lists a directory, sorted by path. Returns `undefined` if it does not exist. */
  list(directory: string, recursive: boolean): readonly HubEntry<File>[] | undefined {
    const children = this.#children.get(directory);
    if (children === undefined || !recursive) return children;
    const result: HubEntry<File>[] = [];
    const collect = (entries: readonly HubEntry<File>[]): void => {
      for (const entry of entries) {
        result.push(entry);
        if (entry.kind === "directory") collect(this.#children.get(entry.path) ?? []);
      }
    };
    collect(children);
    return result;
  }

  #add(entry: HubEntry<File>): void {
    this.#entries.set(entry.path, entry);
    const slash = entry.path.lastIndexOf("/");
    const parent = slash < 0 ? "" : entry.path.slice(0, slash);
    const siblings = this.#children.get(parent);
    if (siblings !== undefined) {
      siblings.push(entry);
      return;
    }
    this.#children.set(parent, [entry]);
    this.#add({ kind: "directory", path: parent, oid: digestHex("sha1", `directory\0${this.commit}\0${parent}`) });
  }
}

function hubFile<File extends ListedFile>(path: string, file: File): HubFile<File> {
  const { digest } = file;
  const sha256 = digest?.algorithm === "sha256" && digest.value.length === 64 ? digest.value : undefined;
  return { kind: "file", path, file, oid: sha256 ?? derivedOid(file), sha256 };
}

/** Depends only on the source object, so that renames and attribute changes do not affect it. */
function derivedOid(file: ListedFile): string {
  const { mountId, key, etag, sizeBytes } = file;
  if (gitId.test(etag)) return etag;
  return digestHex("sha256", JSON.stringify(["headpond version", mountId, key, etag, sizeBytes])).slice(0, 40);
}
