/**
 * The cluster as a writable mount sees it, for simulations: files in memory, with request ids. Calls end in any order,
 * fail before or after they take effect, and are refused because of other changes.
 */

import { etagMismatch, metadataAttributes } from "../../base/content-metadata.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus, MountInfo } from "../../base/file.ts";
import { baseName, isWithin, type Path, parentPath } from "../../base/path.ts";
import type { Random } from "../../base/random.ts";
import type { AttributeChanges } from "../../client/api/namespace.ts";
import type { WriteBody, WriteOptions } from "../../client/write-request.ts";
import { entryOf } from "../../gateway/fuse/namespace-tree.ts";
import type { MountAccess } from "../../gateway/fuse/tree.ts";

/** A directory has no `bytes`. */
export type SimInode = {
  readonly inodeId: number;
  readonly contentVersion: number;
  readonly mode: number;
  readonly attributes: Readonly<Record<string, string>>;
  readonly bytes?: Buffer;
};

/** Gets the file as another mount would see it. */
type OnCommit = (path: string, file: { readonly bytes: Buffer; readonly mode: number }) => void;

type Requested = { readonly requestId?: string };

export class SimNamespace {
  readonly inodes = new Map<string, SimInode>();
  /** Every content that has been committed, by its id. */
  readonly contents = new Map<string, Buffer>();
  /** Files in `/cache` that are links to a spool, with the bytes that they must keep. */
  readonly linked = new Map<string, Buffer>();
  /** Steps of calls, which the scheduler runs in any order. */
  readonly delayed: (() => void)[] = [];
  isCalm = false;
  readonly #random: Random;
  readonly #onCommit: OnCommit;
  readonly #results = new Map<string, HeadpondError | undefined>();
  #lastId = 0;

  constructor(random: Random, onCommit: OnCommit) {
    this.#random = random;
    this.#onCommit = onCommit;
    this.#add("/", 0o755);
  }

  /** One server's view. Its calls never end once `survives` has said no. */
  accessFor(survives: () => boolean): MountAccess {
    const remote = <T>(apply: () => T): Promise<T> => this.#remote(apply, survives);
    const once = ({ requestId = "" }: Requested, apply: () => void) => remote(() => this.#once(requestId, apply));
    const children = (directory: string, afterName: string): FileStatus[] => {
      this.#get(directory);
      const paths = [...this.inodes.keys()] as Path[];
      const listed = paths.filter((path) => parentPath(path) === directory && baseName(path) > afterName);
      return listed.sort().map((path) => this.#stat(path));
    };
    const client = {
      mounts: () => remote(() => [{ path: "/", uri: "file:///store", readOnly: false } as MountInfo]),
      stat: (path: string) => remote(() => this.#stat(path)),
      async *list(path: string, { afterName = "" }: { readonly afterName?: string }) {
        yield* await remote(() => children(path, afterName));
      },
      open: async (path: string) => {
        const { inodeId, contentVersion, sizeBytes, etag } = await remote(() => this.#stat(path));
        const descriptor = { id: `${inodeId}-${contentVersion}`, sizeBytes, etag } as FileDescriptor;
        return { descriptor, [Symbol.asyncDispose]: async () => {} };
      },
      write: async (path: string, body: WriteBody, options: WriteOptions) => {
        const pieces: Buffer[] = [];
        for await (const piece of body instanceof Uint8Array ? [body] : typeof body === "function" ? body() : body)
          pieces.push(Buffer.from(piece));
        const bytes = Buffer.concat(pieces);
        const link = `/cache/${++this.#lastId}`;
        if (options.bodyFile !== undefined && this.#random.chance(0.8)) {
          await options.bodyFile.link(link);
          this.linked.set(link, bytes);
        }
        await options.beforeCommit?.();
        return remote(() => this.#commit(path, bytes, options));
      },
      setAttributes: (path: string, { mode, remove = [] }: AttributeChanges) =>
        remote(() => {
          const old = this.#get(path);
          const attributes = Object.fromEntries(
            Object.entries(old.attributes).filter(([name]) => !remove.includes(name)),
          );
          this.inodes.set(path, { ...old, attributes, mode: mode ?? old.mode });
        }),
      mkdir: (path: string, options: Requested & { readonly mode: number }) =>
        once(options, () => {
          if (this.inodes.has(path)) throw new HeadpondError("already-exists", path);
          this.#add(path, options.mode);
        }),
      remove: (path: string, options: Requested) =>
        once(options, () => {
          if (this.below(path).length > 1) throw new HeadpondError("not-empty", path);
          this.#get(path);
          this.inodes.delete(path);
        }),
      rename: (from: string, to: string, options: Requested) =>
        once(options, () => {
          this.#get(from);
          for (const [path, inode] of this.below(from)) {
            this.inodes.delete(path);
            this.inodes.set(to + path.slice(from.length), inode);
          }
        }),
    };
    return { client, caller: async () => ({ client, require: () => {} }) } as unknown as MountAccess;
  }

  /** A change that no mount makes. */
  put(path: string, bytes: Buffer): void {
    this.#commit(path, bytes, {});
  }

  /** Includes the path itself. */
  below(directory: string): [string, SimInode][] {
    return [...this.inodes].filter(([path]) => isWithin(path as Path, directory as Path));
  }

  async #remote<T>(apply: () => T, survives: () => boolean): Promise<T> {
    const step = () => new Promise<void>((resolve) => this.delayed.push(() => survives() && resolve()));
    await step();
    if (this.#chance(0.05)) throw new HeadpondError("unavailable", "no leader");
    const value = apply();
    await step();
    if (this.#chance(0.05)) throw new HeadpondError("unknown-outcome", "the leader has changed");
    return value;
  }

  /** A refusal is stored like any other result. */
  #once(requestId: string, apply: () => void): void {
    if (!this.#results.has(requestId)) {
      try {
        if (this.#chance(0.1)) throw new HeadpondError("unavailable", "under way", { details: { intentId: 1 } });
        apply();
        this.#results.set(requestId, undefined);
      } catch (error) {
        this.#results.set(requestId, error as HeadpondError);
      }
    }
    const error = this.#results.get(requestId);
    if (error !== undefined) throw error;
  }

  #commit(path: string, bytes: Buffer, { exclusive, ifEtag, metadata = {} }: WriteOptions): FileStatus {
    if (exclusive === true && this.inodes.has(path)) throw new HeadpondError("already-exists", path);
    const found = this.inodes.has(path) ? this.#stat(path) : undefined;
    const mismatch = ifEtag === undefined ? undefined : etagMismatch(path, found, ifEtag);
    if (mismatch !== undefined) throw mismatch;
    const old = this.inodes.get(path) ?? this.#add(path, 0o644);
    const contentVersion = old.contentVersion + 1;
    const attributes = metadataAttributes(typeof metadata === "function" ? metadata() : metadata, contentVersion);
    const inode = { ...old, contentVersion, attributes, bytes };
    this.inodes.set(path, inode);
    this.contents.set(`${inode.inodeId}-${contentVersion}`, bytes);
    this.#onCommit(path, { bytes, mode: entryOf(this.#stat(path)).mode });
    return this.#stat(path);
  }

  #add(path: string, mode: number): SimInode {
    if (path !== "/") this.#get(parentPath(path as Path) ?? "/");
    const inode = { inodeId: ++this.#lastId, contentVersion: 0, mode, attributes: {} };
    this.inodes.set(path, inode);
    return inode;
  }

  #get(path: string): SimInode {
    const inode = this.inodes.get(path);
    if (inode === undefined) throw new HeadpondError("not-found", path);
    return inode;
  }

  #stat(path: string): FileStatus {
    const { bytes, ...inode } = this.#get(path);
    const kind = bytes === undefined ? "directory" : "file";
    return {
      ...inode,
      path,
      kind,
      sizeBytes: bytes?.length ?? 0,
      etag: `${inode.inodeId}.${inode.contentVersion}`,
      modifiedMs: 0,
      owner: "root",
      group: "root",
    } as FileStatus;
  }

  #chance(probability: number): boolean {
    return !this.isCalm && this.#random.chance(probability);
  }
}
