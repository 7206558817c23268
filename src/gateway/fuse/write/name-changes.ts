/**
 * The operations of a writable mount on names. Each changes the cluster first and the mount's nodes last, so a repeated
 * request whose node is gone has nothing left to do. A change goes on if its caller is killed. Pure.
 */

import { isHeadpondError } from "../../../base/errors.ts";
import type { Path } from "../../../base/path.ts";
import { untilAborted } from "../../../base/until-aborted.ts";
import type { FileSystem } from "../file-system.ts";
import type { StateTables } from "../mount-state.ts";
import { FuseError, type Request } from "../protocol.ts";
import { emptyReply, entryReply } from "../replies.ts";
import type { CallContext, Handlers } from "../session.ts";
import type { Entry } from "../tree.ts";
import type { Drafts } from "./drafts.ts";
import type { NamespaceWriter } from "./namespace-writer.ts";

export type NameChangesParts = {
  readonly state: StateTables;
  readonly reads: FileSystem;
  readonly drafts: Drafts;
  readonly writer: NamespaceWriter;
};

type Named = { readonly unique: bigint; readonly node: number; readonly name: string };

const setGroupId = 0o2000;

export class NameChanges {
  readonly #parts: NameChangesParts;

  readonly handlers = {
    mkdir: (request, call) => {
      const { reads, writer } = this.#parts;
      const mode = request.mode | (reads.nodes.get(request.node).entry.mode & setGroupId);
      const attributes = { mode, ...ownerOfNew(reads, request) };
      return this.#add(request, call, (path) => writer.makeDirectory(path, attributes, request.unique));
    },
    symlink: (request, call) => {
      const { reads, writer } = this.#parts;
      const owner = ownerOfNew(reads, request);
      return this.#add(request, call, (path) => writer.makeLink(path, request.target, owner, request.unique));
    },
    unlink: (request, call) => this.#remove(request, call, (path) => this.#removeFile(path, request.unique)),
    rmdir: (request, call) =>
      this.#remove(request, call, async (path) => {
        this.#requireNoDrafts(path);
        await this.#parts.writer.remove(path, "directory", request.unique);
      }),
    rename: async (request, call) => {
      if (!this.#isDone(request, call)) await untilAborted(this.#rename(request), call.signal);
      return emptyReply();
    },
  } satisfies Partial<Handlers>;

  constructor(parts: NameChangesParts) {
    this.#parts = parts;
  }

  async #add({ node: parent, name }: Named, call: CallContext, make: (path: Path) => Promise<Entry>): Promise<Buffer> {
    const { reads, drafts } = this.#parts;
    const adding = drafts.locks.change("entry", () => [reads.childPath(parent, name)], make);
    const entry = await untilAborted(adding, call.signal);
    return entryReply(reads.entryOf(reads.nodes.remember({ path: reads.childPath(parent, name), entry })));
  }

  async #remove(request: Named, call: CallContext, remove: (path: Path) => Promise<void>): Promise<Buffer> {
    const { reads, drafts } = this.#parts;
    const change = async (path: Path): Promise<void> => {
      await remove(path);
      reads.nodes.detach(path, "removed");
    };
    const pathsOf = (): [Path] => [reads.childPath(request.node, request.name)];
    if (!this.#isDone(request, call)) await untilAborted(drafts.locks.change("tree", pathsOf, change), call.signal);
    return emptyReply();
  }

  /** A file that has not been published is not in the cluster. */
  async #removeFile(path: Path, key: bigint): Promise<void> {
    const { reads, drafts, writer } = this.#parts;
    const draft = drafts.find(reads.nodes.idOf(path) ?? 0);
    // After a lost race for O_EXCL, the file in the cluster is the winner's.
    if (draft?.row.isNew === true || draft?.row.failure?.errno === "EEXIST") return;
    await drafts.preserve(path);
    await writer.remove(path, "file", key).catch((error: unknown) => {
      if (draft === undefined || !isHeadpondError(error, "not-found")) throw error;
    });
  }

  /** A file with unpublished changes is uploaded once, under its new name. If that fails, it keeps the old one. */
  async #rename({ unique, node: parent, name, toParent, toName, replaces }: Request<"rename">): Promise<void> {
    const { state, reads, drafts, writer } = this.#parts;
    const pathsOf = (): [Path, Path] => [reads.childPath(parent, name), reads.childPath(toParent, toName)];
    const draft = drafts.at(pathsOf()[0]);
    const change = async (from: Path, to: Path): Promise<void> => {
      const moved = reads.nodes.find(reads.nodes.idOf(from) ?? 0)?.entry;
      if (moved?.kind === "directory") this.#requireNoDrafts(to);
      draft?.throwIfFailed();
      if (draft === undefined || drafts.at(from) !== draft || !draft.isPending) {
        await drafts.preserve(from, to);
        await writer.rename(from, to, replaces, unique);
        await writer.settleRename(to, moved);
        return drafts.move(from, to);
      }
      const published = await drafts.upload(draft, to, !replaces);
      await this.#removeFile(from, unique);
      state.atomically(() => {
        draft.markPublished(published);
        drafts.move(from, to);
      });
    };
    const locked = (): Promise<void> => drafts.locks.change("tree", pathsOf, change);
    await (draft?.exclusively(locked) ?? locked());
  }

  #requireNoDrafts(directory: Path): void {
    if (this.#parts.drafts.hasAnyBelow(directory)) throw new FuseError("ENOTEMPTY");
  }

  /** The kernel holds the node of the name until it has its reply. */
  #isDone({ node: parent, name }: Named, call: CallContext): boolean {
    const { reads } = this.#parts;
    return call.isReplay && reads.nodes.idOf(reads.childPath(parent, name)) === undefined;
  }
}

/** A new entry belongs to its creator, and to the group of its directory if that has the set-group-ID bit. */
export function ownerOfNew(
  reads: FileSystem,
  { node: parent, uid, gid }: { readonly node: number; readonly uid: number; readonly gid: number },
): { readonly uid: number; readonly gid: number } {
  const { attributes } = reads.entryOf(parent);
  return { uid, gid: (attributes.mode & setGroupId) === 0 ? gid : attributes.gid };
}
