/**
 * The operations of a writable mount on names. Each changes the cluster first and the mount's nodes last, so a repeated
 * request whose node is gone has nothing left to do. A change continues if its caller is killed. None waits for an
 * upload while the kernel holds its directory's lock (restarted-calls.ts). Pure.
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
import { type Condition, isUnchanged } from "./conditions.ts";
import type { Draft } from "./draft.ts";
import type { Drafts } from "./drafts.ts";
import type { NamespaceWriter, StagedPublish, Upload } from "./namespace-writer.ts";
import type { Preparation, RestartedCalls } from "./restarted-calls.ts";

export type NameChangesParts = {
  readonly state: StateTables;
  readonly reads: FileSystem;
  readonly drafts: Drafts;
  readonly writer: NamespaceWriter;
  readonly restarts: RestartedCalls<NamePreparation>;
};

export type NamePreparation = Preparation & {
  /** Set once the draft is being uploaded for its new path. It is of use while neither has changed. */
  staged?: { readonly upload: StagedPublish; readonly to: Path; readonly changeCount: number };
  /** Set once the draft has been published under its old name. */
  isPublished?: true;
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
      if (this.#isDone(request, call)) return emptyReply();
      const { restarts, drafts } = this.#parts;
      const renaming = restarts.run(
        request,
        () => this.#prepareRename(request),
        (prepared, draft = 0) => {
          // After a conflict, the kernel's second attempt has found the other writer's file under the old name.
          drafts.find(draft)?.throwIfFailed();
          return this.#rename(request, prepared);
        },
      );
      await untilAborted(renaming, call.signal);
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

  async #remove(
    request: Request<"unlink" | "rmdir">,
    call: CallContext,
    remove: (path: Path) => Promise<void>,
  ): Promise<Buffer> {
    const { reads, drafts, restarts } = this.#parts;
    const change = async (path: Path): Promise<void> => {
      await remove(path);
      drafts.remove(path);
    };
    const pathsOf = (): [Path] => [reads.childPath(request.node, request.name)];
    if (this.#isDone(request, call)) return emptyReply();
    const prepare = (): Preparation | undefined => waitingFor(drafts.uploadsAt(...pathsOf()));
    await untilAborted(
      restarts.run(request, prepare, () => drafts.locks.change("tree", pathsOf, change)),
      call.signal,
    );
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

  #prepareRename(request: Request<"rename">): NamePreparation | undefined {
    const { drafts, writer } = this.#parts;
    const [from, to] = this.#pathsOf(request);
    const draft = drafts.at(from);
    const uploads = drafts.uploadsAt(from, to);
    if (draft?.isPending !== true) return waitingFor(uploads);
    let isAbandoned = false;
    const stage = (upload: Upload): StagedPublish => {
      const staged = writer.stage(to, { ...upload, condition: conditionOfTarget(request) });
      prepared.staged = { upload: staged, to, changeCount: draft.changeCount };
      if (isAbandoned) staged.abandon();
      return staged;
    };
    const uploading = takesNewName(draft)
      ? drafts.stage(draft, stage)
      : drafts.publish(draft).then(() => (prepared.isPublished = true));
    const prepared: NamePreparation = {
      draft: draft.node,
      // The rename finds a failure in the draft, or in its staged upload.
      ready: Promise.allSettled([uploading, uploads]).then(() => {}),
      abandon: () => {
        isAbandoned = true;
        prepared.staged?.upload.abandon();
      },
    };
    return prepared;
  }

  async #rename(request: Request<"rename">, prepared: NamePreparation | undefined): Promise<void> {
    const { state, reads, drafts } = this.#parts;
    const draft = drafts.at(this.#pathsOf(request)[0]);
    // Changes that were made while the call was running need not be part of it.
    if (draft !== undefined && !takesNewName(draft) && prepared?.isPublished !== true) await drafts.publish(draft);
    const change = async (from: Path, to: Path): Promise<void> => {
      const moved = reads.nodes.find(reads.nodes.idOf(from) ?? 0)?.entry;
      if (moved?.kind === "directory") this.#requireNoDrafts(to);
      draft?.throwIfFailed();
      if (draft === undefined || drafts.at(from) !== draft || !takesNewName(draft))
        return this.#renamePublished(request, from, to, moved);
      const staged = prepared?.draft === draft.node ? prepared.staged : undefined;
      const isStaged = staged?.to === to && staged.changeCount === draft.changeCount;
      const published = await drafts.upload(
        draft,
        to,
        conditionOfTarget(request),
        isStaged ? staged.upload : undefined,
      );
      await this.#removeFile(from, request.unique);
      state.atomically(() => {
        draft.markPublished(published);
        drafts.move(from, to);
      });
    };
    const locked = (): Promise<void> => drafts.locks.change("tree", () => this.#pathsOf(request), change);
    await (draft?.exclusively(locked) ?? locked());
  }

  /** A store may give what it renames a new identity, which the open drafts of those files take as their base. */
  async #renamePublished(request: Request<"rename">, from: Path, to: Path, moved: Entry | undefined): Promise<void> {
    const { reads, drafts, writer } = this.#parts;
    const current: { draft: Draft; path: Path; sizeBytes: number }[] = [];
    for (const draft of drafts.within(from).filter(({ writerCount }) => writerCount > 0)) {
      const { base } = draft.row;
      const node = reads.nodes.find(draft.node);
      if (typeof base !== "object" || node === undefined || node.detached !== undefined) continue;
      const path = `${to}${node.path.slice(from.length)}` as Path;
      if (isUnchanged(base, await writer.baseAt(node.path))) current.push({ draft, path, sizeBytes: base.sizeBytes });
    }
    await drafts.preserve(from, to);
    await writer.rename(from, to, request.replaces, request.unique);
    await writer.settleRename(to, moved);
    for (const { draft, path, sizeBytes } of current) {
      const base = await writer.baseAt(path).catch(() => "absent" as const);
      // A file with a digest is recognised by that, or is another writer's.
      const isCopy = typeof base === "object" && base.sha256 === undefined && base.sizeBytes === sizeBytes;
      if (isCopy && drafts.find(draft.node) === draft) draft.update({ base });
    }
    drafts.move(from, to);
  }

  #pathsOf({ node: parent, name, toParent, toName }: Request<"rename">): [Path, Path] {
    const { reads } = this.#parts;
    return [reads.childPath(parent, name), reads.childPath(toParent, toName)];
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

/**
 * A draft that owes nothing to a published file is uploaded once, under its new name, and keeps the old one if that
 * fails. Any other is published under its old name first, where its condition applies.
 */
function takesNewName(draft: Draft): boolean {
  return draft.isPending && (draft.row.isNew || draft.condition === "any");
}

function conditionOfTarget({ replaces }: Request<"rename">): Condition {
  return replaces ? "any" : "exclusive";
}

function waitingFor(uploads: Promise<unknown> | undefined): Preparation | undefined {
  return uploads && { ready: uploads.then(() => {}), abandon: () => {} };
}

/** A new entry belongs to its creator, and to the group of its directory if that has the set-group-ID bit. */
export function ownerOfNew(
  reads: FileSystem,
  { node: parent, uid, gid }: { readonly node: number; readonly uid: number; readonly gid: number },
): { readonly uid: number; readonly gid: number } {
  const { attributes } = reads.entryOf(parent);
  return { uid, gid: (attributes.mode & setGroupId) === 0 ? gid : attributes.gid };
}
