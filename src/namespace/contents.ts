/**
 * Content deduplication. The first file with a digest gives the content its id. Later files of the same repository with
 * the same digest and size are cached under that id, even after the first file is gone. A content is removed with its
 * last reference: a file or a retained revision.
 * The leader decides who may share (master/state/sharing-rule.ts). It turns this merging off where a mount has several
 * teams (`keepsIds`), joins all other files itself (`share-contents`), and undoes merges (`separate-contents`). A mount is
 * one repository, unless its store has several (`repositoryDepth`).
 * The SHA-256 of a manifest is never a file's digest. On such evidence a file only *reuses* one given content.
 */

import type { ContentDigest } from "../base/file.ts";
import { type FileVersionId, fileVersionId, type InodeId, type MountId, parseFileVersionId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import type { RevisionFile } from "./command.ts";
import { contentsLevel, customersLevel, teamsLevel } from "./feature-level.ts";
import type { Inode } from "./inode.ts";
import { contentNamePrefix, contentPrefix, keptVersionPrefix, keyNumber, rowKey } from "./keys.ts";
import type { PolicyTable } from "./policy.ts";
import type { Registry } from "./registry.ts";
import type { State } from "./state.ts";

/** The version of a file that names a content. */
export type ContentKey = { readonly inodeId: InodeId; readonly contentVersion: number };

/** A part of the namespace in which the index has one content for each digest. */
export type Repository = {
  readonly mountId: MountId;
  /** In a mount with several repositories, the repository's directory; else the nearest with a grant, or 0. */
  readonly directoryId: number;
};

/** The id under which files of a repository with a certain digest are cached. */
export type KnownContent = Repository & { readonly id: FileVersionId };

type RecordedContent = ContentKey & { readonly sizeBytes: number; readonly digest?: ContentDigest };

/** Maximum files of one content that are searched for one that still exists. */
export const namesMax = 1000;

export class Contents {
  readonly #state: State;
  readonly #registry: Registry;
  readonly #policies: Pick<PolicyTable, "current">;

  constructor(state: State, registry: Registry, policies: Pick<PolicyTable, "current">) {
    this.#policies = policies;
    this.#state = state;
    this.#registry = registry;
  }

  /** Registers a file's new content, which cannot be cached yet. */
  join(inode: Inode): void {
    const first = this.#found(inode, false);
    if (first !== undefined) this.#point(inode, first);
  }

  /** Like `join`, for a content that may already be cached under the file's own id, which it keeps. */
  note(inode: Inode): void {
    if (this.sameAs(inode) === undefined) this.#found(inode, true);
  }

  /** Like `note`, for a committed write: workers cache the content under the id of the write. */
  adopt(inode: Inode, staged: FileVersionId): void {
    if (!this.#isCounted(inode)) return;
    this.#point(inode, parseFileVersionId(staged));
    this.note(inode);
  }

  /** Makes a file share the content with this id, if that exists and has the same digest. Returns whether it does. */
  share(inode: Inode, version: FileVersionId): boolean {
    const id = parseFileVersionId(version);
    if (!this.#isCounted(inode) || !this.#noteOthers(inode.digest as ContentDigest, inode.sizeBytes, id)) return false;
    this.#leave(inode);
    this.#point(inode, id);
    this.#state.rows.set(contentKey(inode, this.repositoryOf(inode)), encodeContent(id, true));
    return true;
  }

  /**
   * Like `share`, without a common digest. Workers may now fetch the content from this file, so no digest leads to it
   * any more: the files of other models must not come to depend on this one.
   */
  reuse(inode: Inode, version: FileVersionId, sameAs: string): boolean {
    const { rows } = this.#state;
    const id = parseFileVersionId(version);
    const isKept = rows.list(rowKey(keptVersionPrefix, id.inodeId, id.contentVersion), 1).length > 0;
    const isOwn = id.inodeId === inode.id && id.contentVersion === inode.contentVersion;
    if (isOwn || !(isKept || this.#isNamed(id, inode))) return false;
    this.leave(inode);
    this.#point(inode, id);
    rows.set(nameKey(id, inode), Buffer.from(sameAs));
    this.unindex({ algorithm: "sha256", value: sameAs }, inode.sizeBytes, id);
    return true;
  }

  /** Gives a file that has the content `from` another id. Returns whether it had it. The index is left as it is. */
  move(inodeId: InodeId, from: ContentKey, to: ContentKey): boolean {
    const { inodes, rows, header } = this.#state;
    const inode = inodes.get(inodeId);
    if (inode?.isDirectory !== false) return false;
    const id = idOf(inode);
    const sameAs = this.sameAs(inode) ?? "";
    if (inodeId === from.inodeId && inode.contentVersion === from.contentVersion) {
      // A file's own id leads to it even while it is cached under another.
      inodes.touch(inode);
      inode.contentVersionIssued = this.#state.nextContentVersion(inode);
      inode.contentVersion = inode.contentVersionIssued;
      inode.version = header.version;
    }
    if (id.inodeId !== from.inodeId || id.contentVersion !== from.contentVersion) return false;
    rows.set(nameKey(from, inode), undefined);
    this.#point(inode, to);
    rows.set(nameKey(to, inode), Buffer.from(sameAs));
    return true;
  }

  /** No digest leads to the content any more. Returns whether one did. */
  unindex(digest: ContentDigest, sizeBytes: number, id: ContentKey): boolean {
    const indexed = isShareable(digest, sizeBytes) ? this.#rowsOf(digest, sizeBytes, id) : [];
    for (const { key, value } of indexed) this.#state.rows.replace(key, value, undefined);
    return indexed.length > 0;
  }

  index(id: ContentKey): void {
    for (const inode of this.names(id)) this.note(inode);
  }

  /** Undefined unless the file reuses a content. */
  sameAs(inode: Inode): string | undefined {
    if (inode.cachedInodeId === 0) return undefined;
    return this.#state.rows.get(nameKey(idOf(inode), inode))?.toString() || undefined;
  }

  /** Must be called before a file's content is changed or removed. */
  leave(inode: Inode): void {
    if (inode.cachedInodeId !== 0 || this.#isCounted(inode)) this.#leave(inode);
  }

  /** Records that a retained revision of a directory names this version. */
  recorded({ digest, sizeBytes, ...id }: RecordedContent, directory: Inode): void {
    if (digest === undefined || !this.#areCounted || !isShareable(digest, sizeBytes)) return;
    const { rows, header } = this.#state;
    // Thousands of customers may each have a row for this digest. An unmarked row elsewhere is only forgotten too early.
    const key = contentKey({ digest, sizeBytes }, this.repositoryOf(directory));
    const own = header.featureLevel >= customersLevel ? rows.get(key) : undefined;
    const known = own && decodeId(own);
    if (known === undefined) this.#noteOthers(digest, sizeBytes, id);
    else if (known.inodeId === id.inodeId && known.contentVersion === id.contentVersion)
      rows.replace(key, own, encodeContent(id, true));
  }

  /** Records that a revision which named this version is no longer retained. */
  dropped({ digest, sizeBytes, ...id }: RecordedContent): void {
    if (digest !== undefined && this.#areCounted && isShareable(digest, sizeBytes)) {
      this.#forgetUnnamed(digest, sizeBytes, id, undefined);
    }
  }

  /** By repository, the ids under which contents with this digest are cached. Beyond `limit`, only that of `own`. */
  known(digest: ContentDigest, sizeBytes: number, limit = Number.POSITIVE_INFINITY, own?: Repository): KnownContent[] {
    if (!isShareable(digest, sizeBytes)) return [];
    const prefix = digestKey(digest, sizeBytes);
    const found = this.#state.rows.list(prefix, limit);
    const ownKey = own && found.length === limit ? contentKey({ digest, sizeBytes }, own) : undefined;
    const further = ownKey && !found.some(({ key }) => key.equals(ownKey)) ? this.#state.rows.list(ownKey, 1) : [];
    return [...found, ...further].map(({ key, value }) => {
      const { inodeId, contentVersion } = decodeId(value);
      const mountId = key.readUIntBE(prefix.length, 6) as MountId;
      const directoryId = key.readUIntBE(prefix.length + 6, 6);
      return { mountId, directoryId, id: fileVersionId(inodeId, contentVersion) };
    });
  }

  repositoryOf(file: Inode): Repository {
    const { inodes } = this.#state;
    // From the file's directory up to the child of the mount point.
    const directories: Inode[] = [];
    let at = inodes.parentOf(file);
    const mountId = at === undefined ? (0 as MountId) : inodes.mountIdBelow(at);
    const { repositoryDepth = 0, path = "" } = this.#registry.mount(mountId) ?? {};
    const { isOn, index } = this.#policies.current;
    const granted = isOn && this.#state.header.featureLevel >= teamsLevel ? index : undefined;
    if (repositoryDepth === 0 && granted === undefined) return { mountId, directoryId: 0 };
    for (; at !== undefined && at.mountId === 0; at = inodes.parentOf(at)) directories.push(at);
    // A file outside all repositories shares nothing.
    if (repositoryDepth > 0) return { mountId, directoryId: directories.at(-repositoryDepth)?.id ?? file.id };
    // With one entry for a mount, a team's file would keep the equal files of another team from finding each other.
    let [directoryId, below] = [0, path as string];
    for (const { id, name } of directories.reverse()) {
      below += `/${name}`;
      if (granted && Iterator.from(granted.grantsByPath.eachAt(below as Path)).some(() => true)) directoryId = id;
    }
    return { mountId, directoryId };
  }

  /** The existing files that have a content, starting with the one that gave it its id. */
  *names({ inodeId, contentVersion }: ContentKey): Generator<Inode> {
    const { inodes, rows } = this.#state;
    const first = inodes.get(inodeId);
    if (first?.isDirectory === false && first.complete && first.contentVersion === contentVersion) yield first;
    for (const { key } of rows.list(rowKey(contentNamePrefix, inodeId, contentVersion), namesMax)) {
      const inode = inodes.get(keyNumber(key, 2));
      if (inode !== undefined) yield inode;
    }
  }

  /**
   * The id that a file's content already has in its repository. A new digest is recorded with the file's own id.
   * `hasOthers`: a revision may name that id too.
   */
  #found(inode: Inode, hasOthers: boolean): ContentKey | undefined {
    const repository = this.#isCounted(inode) ? this.repositoryOf(inode) : undefined;
    if (repository === undefined || repository.mountId === 0) return undefined;
    const { rows } = this.#state;
    const key = contentKey(inode, repository);
    const known = rows.get(key);
    const id = known === undefined ? idOf(inode) : decodeId(known);
    if (known === undefined || !mayHaveOthers(known))
      rows.replace(key, known, encodeContent(id, hasOthers || known !== undefined));
    return known === undefined ? undefined : id;
  }

  #point(inode: Inode, id: ContentKey): void {
    if (id.inodeId === inode.id && id.contentVersion === inode.contentVersion) return;
    this.#state.inodes.touch(inode);
    inode.cachedInodeId = id.inodeId;
    inode.cachedVersion = id.contentVersion;
    this.#state.rows.set(nameKey(id, inode), Buffer.alloc(0));
  }

  #leave(inode: Inode): void {
    const id = idOf(inode);
    if (inode.cachedInodeId !== 0) {
      this.#state.inodes.touch(inode);
      this.#state.rows.set(nameKey(id, inode), undefined);
      inode.cachedInodeId = 0;
      inode.cachedVersion = 0;
    }
    if (this.#isCounted(inode)) this.#forgetUnnamed(inode.digest as ContentDigest, inode.sizeBytes, id, inode);
  }

  /** Most contents only ever have one file, which saves the search for others. */
  #forgetUnnamed(digest: ContentDigest, sizeBytes: number, id: ContentKey, leaving: Inode | undefined): void {
    const own = this.#rowsOf(digest, sizeBytes, id);
    const hasOthers = own.some(({ value }) => mayHaveOthers(value)) && this.#isNamed(id, leaving);
    if (!hasOthers) for (const { key, value } of own) this.#state.rows.replace(key, value, undefined);
  }

  /** Marks a content as possibly having other names, so that they are searched for. Returns whether it exists. */
  #noteOthers(digest: ContentDigest, sizeBytes: number, id: ContentKey): boolean {
    const own = this.#rowsOf(digest, sizeBytes, id);
    for (const { key, value } of own) {
      if (!mayHaveOthers(value)) this.#state.rows.replace(key, value, encodeContent(id, true));
    }
    return own.length > 0;
  }

  /** The rows that map a digest to this id. */
  #rowsOf(
    digest: ContentDigest,
    sizeBytes: number,
    id: ContentKey,
  ): { readonly key: Buffer; readonly value: Buffer }[] {
    return this.#state.rows.list(digestKey(digest, sizeBytes), Number.POSITIVE_INFINITY).filter(({ value }) => {
      const { inodeId, contentVersion } = decodeId(value);
      return inodeId === id.inodeId && contentVersion === id.contentVersion;
    });
  }

  /** Whether anything but `leaving` still has the content. */
  #isNamed({ inodeId, contentVersion }: ContentKey, leaving: Inode | undefined): boolean {
    const { inodes, rows } = this.#state;
    const first = inodeId === leaving?.id ? undefined : inodes.get(inodeId);
    return (
      (first !== undefined && first.contentVersion === contentVersion && first.cachedInodeId === 0) ||
      rows.list(rowKey(contentNamePrefix, inodeId, contentVersion), 1).length > 0 ||
      // A revision from before the digest was known could not release it later, so it does not count.
      rows
        .list(rowKey(keptVersionPrefix, inodeId, contentVersion), Number.POSITIVE_INFINITY)
        .some(({ value }) => (JSON.parse(value.toString("utf8")) as RevisionFile).digest !== undefined)
    );
  }

  #isCounted({ digest, sizeBytes }: Inode): boolean {
    return digest !== undefined && this.#areCounted && isShareable(digest, sizeBytes);
  }

  get #areCounted(): boolean {
    return this.#state.header.featureLevel >= contentsLevel;
  }
}

/** The id under which a file's readable content is cached. */
export function idOf({ id, contentVersion, cachedInodeId, cachedVersion }: Inode): ContentKey {
  return cachedInodeId === 0
    ? { inodeId: id, contentVersion }
    : { inodeId: cachedInodeId as InodeId, contentVersion: cachedVersion };
}

/** An empty file has no bytes to share, and other digests are too short to name a content. */
function isShareable({ algorithm, value }: ContentDigest, sizeBytes: number): boolean {
  return algorithm === "sha256" && sizeBytes > 0 && /^[0-9a-f]{64}$/.test(value);
}

function digestKey({ value }: ContentDigest, sizeBytes: number): Buffer {
  const key = Buffer.alloc(contentPrefix.length + 32 + 6);
  contentPrefix.copy(key);
  key.write(value, contentPrefix.length, "hex");
  key.writeUIntBE(sizeBytes, contentPrefix.length + 32, 6);
  return key;
}

function contentKey(
  { digest, sizeBytes }: Pick<Inode, "digest" | "sizeBytes">,
  { mountId, directoryId }: Repository,
): Buffer {
  const repository = Buffer.alloc(12);
  repository.writeUIntBE(mountId, 0, 6);
  repository.writeUIntBE(directoryId, 6, 6);
  return Buffer.concat([digestKey(digest as ContentDigest, sizeBytes), repository]);
}

function nameKey({ inodeId, contentVersion }: ContentKey, name: Inode): Buffer {
  return rowKey(contentNamePrefix, inodeId, contentVersion, name.id);
}

/** `hasOthers`: more than one file or revision may have named it. */
function encodeContent({ inodeId, contentVersion }: ContentKey, hasOthers: boolean): Buffer {
  const value = Buffer.alloc(13);
  value.writeUIntBE(inodeId, 0, 6);
  value.writeUIntBE(contentVersion, 6, 6);
  value[12] = hasOthers ? 1 : 0;
  return value;
}

function mayHaveOthers(value: Buffer): boolean {
  return value[12] === 1;
}

export function decodeId(value: Buffer): ContentKey {
  return { inodeId: value.readUIntBE(0, 6) as InodeId, contentVersion: value.readUIntBE(6, 6) };
}
