/**
 * The drafts of a mount and their handles. A draft lives from the first open for writing until its last handle is
 * closed and its changes are published or given up. Meanwhile lookups and listings of its path show it, unless it has
 * nothing to publish and another writer has changed the file. Pure.
 */

import { HeadpondError, toHeadpondError } from "../../../base/errors.ts";
import { addTo, removeFrom } from "../../../base/maps.ts";
import { baseName, isWithin, type Path, parentPath } from "../../../base/path.ts";
import { errnoFor } from "../failures.ts";
import type { LocalChanges } from "../file-system.ts";
import type { Unpublished } from "../messages.ts";
import type { FuseMetrics } from "../metrics.ts";
import type { Table } from "../mount-state.ts";
import type { OpenContent, OpenFiles } from "../open-files.ts";
import { FuseError } from "../protocol.ts";
import type { Problem } from "../session.ts";
import type { Entry, NamedEntry } from "../tree.ts";
import { failedWrites } from "../unserved.ts";
import { type Base, type Condition, isUnchanged } from "./conditions.ts";
import { Draft, type DraftParts, type DraftRow } from "./draft.ts";
import { EarlyUpload, type EarlyUploadPool } from "./early-upload.ts";
import type { NamespaceWriter, Published, StagedPublish, Upload } from "./namespace-writer.ts";
import { PathLocks } from "./path-locks.ts";
import { copySuffix } from "./spool.ts";

export type DraftHandle = {
  readonly node: number;
  readonly isWriter: boolean;
  /** The thread that opened it. */
  readonly pid: number;
  /** The request that made it. */
  readonly request: string;
  /**
   * It was opened with O_TRUNC, and has not published its bytes yet. Until it does, they replace what other nodes
   * publish, even if another handle of this mount has published the draft meanwhile.
   */
  readonly truncated?: "idle" | "written" | undefined;
};

export type DraftsParts = Omit<DraftParts, "rows" | "makeEarlyUpload"> & {
  readonly writer: NamespaceWriter;
  /** The files that are open for reading only. */
  readonly readers: OpenFiles["contents"];
  readonly metrics: Pick<FuseMetrics, "published" | "publishFailed" | "earlyUploadEnded">;
  /** Undefined: files are uploaded only when they are published. */
  readonly earlyUploads: EarlyUploadPool | undefined;
  /** Fires when the server stops. */
  readonly signal: AbortSignal;
  readonly report: (problem: Omit<Problem, "timeMs">) => void;
  /** Makes the kernel look the path up again. */
  readonly expire: (path: Path) => void;
};

export const draftLimits = {
  /** Files of one mount that are open for writing, or wait to be published. */
  draftsMax: 16_384,
  /** Closed files that wait to be published. With more, opening a file for writing waits. */
  closedMax: 256,
} as const;

const lostNamedMax = 16;

export class Drafts implements LocalChanges {
  readonly locks: PathLocks;
  readonly #parts: DraftsParts & DraftParts;
  readonly #handles: Table<number, DraftHandle>;
  /** By path, until it is published after all. */
  readonly #lost: Table<Path, Problem>;
  /** By node. */
  readonly #drafts = new Map<number, Draft>();
  /** Each draft under its path and under every directory above. */
  readonly #within = new Map<Path, Set<Draft>>();
  /** Handles by the request that made them. */
  readonly #handleOfRequest = new Map<string, number>();
  /** One for each close whose publish or cleanup has not ended. */
  readonly #settling = new Set<Promise<void>>();
  /** The latest upload that each draft has been asked for, until it has ended. Never rejects. */
  readonly #uploading = new Map<Draft, Promise<void>>();

  constructor(parts: DraftsParts) {
    const { earlyUploads: pool, writer, clock, metrics } = parts;
    const makeEarlyUpload: DraftParts["makeEarlyUpload"] = (node, own) =>
      pool && new EarlyUpload({ ...own, pool, clock, metrics, write: (upload) => writer.writeGrowing(node, upload) });
    this.#parts = { ...parts, makeEarlyUpload, rows: parts.state.table("drafts") };
    this.#handles = parts.state.table("draft-handles");
    this.#lost = parts.state.table("lost-files");
    this.locks = new PathLocks(parts.clock);
  }

  /** Takes over the drafts of earlier servers. Call it before the first request, and `publishClosed` after the replays. */
  async resume(): Promise<void> {
    const { state, rows, spools } = this.#parts;
    for (const [node, row] of rows.rows) this.#add(node, row);
    const failed = failedWrites(state);
    const unserved = new FuseError("EIO", "a write has failed while the mount had no server");
    state.atomically(() => {
      for (const [id, handle] of this.#handles.rows) {
        if (failed.rows.has(handle.node) || failed.rows.has(handle.request)) this.get(handle.node).fail(unserved);
        if (failed.rows.has(handle.request)) this.#handles.delete(id);
        else this.#count(id, handle, 1);
      }
      for (const key of failed.rows.keys()) failed.delete(key);
    });
    for (const name of await spools.disk.list(spools.path)) {
      const isLeftOver = /^\d+$/.test(name) && rows.rows.get(Number(name))?.bytes !== "spool";
      if (isLeftOver || name.endsWith(copySuffix)) await spools.disk.unlink(`${spools.path}/${name}`);
    }
    for (const draft of this.#drafts.values()) await draft.resume();
  }

  publishClosed(): void {
    for (const draft of this.#drafts.values()) if (draft.writerCount === 0) this.#settle(draft);
  }

  get changedMs(): number {
    return this.locks.changedMs;
  }

  get counts(): { readonly handles: number; readonly unpublished: Unpublished } {
    const pending = [...this.#drafts.values()].filter(({ isPending }) => isPending);
    const bytes = pending.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    const closedFiles = pending.filter(({ writerCount }) => writerCount === 0).length;
    return { handles: this.#handles.rows.size, unpublished: { files: pending.length, closedFiles, bytes } };
  }

  get lost(): Problem[] {
    return [...this.#lost.rows.values()];
  }

  find(node: number): Draft | undefined {
    return this.#drafts.get(node);
  }

  get(node: number): Draft {
    const draft = this.#drafts.get(node);
    if (draft === undefined) throw new FuseError("EBADF", `node ${node} is not open for writing`);
    return draft;
  }

  handle(id: number): DraftHandle | undefined {
    return this.#handles.rows.get(id);
  }

  /** Call before a write through this handle. Returns whether its bytes replace what others have published. */
  noteWrite(id: number): boolean {
    const handle = this.#handles.rows.get(id);
    if (handle?.truncated === "idle") this.#handles.set(id, { ...handle, truncated: "written" });
    return handle?.truncated !== undefined;
  }

  /** Call before a publish through this handle. Its later writes are conditional. */
  notePublish(id: number): void {
    const handle = this.#handles.rows.get(id);
    if (handle?.truncated === "written") this.#handles.set(id, { ...handle, truncated: undefined });
  }

  /** The handle that an earlier server made for this request, if any. */
  madeBy(request: bigint): number | undefined {
    return this.#handleOfRequest.get(String(request));
  }

  /** A draft that has only readers, and nothing to publish, does not hide what others write to its path. */
  at(path: Path): Draft | undefined {
    const draft = this.#drafts.get(this.#parts.nodes.idOf(path) ?? 0);
    return draft !== undefined && (draft.writerCount > 0 || draft.isPending) ? draft : undefined;
  }

  hasAnyBelow(directory: Path): boolean {
    return this.within(directory).some((draft) => this.#isListed(draft));
  }

  /** The drafts at and below a path. */
  within(path: Path): Draft[] {
    return [...(this.#within.get(path) ?? [])];
  }

  /** Resolves when the uploads that now run at or below these paths have ended. Undefined if there are none. */
  uploadsAt(...paths: readonly Path[]): Promise<unknown> | undefined {
    const running = [...this.#uploading].filter(([draft]) => paths.some((path) => isWithin(this.#pathOf(draft), path)));
    return running.length === 0 ? undefined : Promise.all(running.map(([, ended]) => ended));
  }

  /** Takes a draft off its path if it would only hide what another writer has put there. */
  async revalidate(draft: Draft, baseNow: (path: Path) => Promise<Base>): Promise<void> {
    const isInDoubt = (): boolean =>
      this.#drafts.get(draft.node) === draft && this.#isShown(draft) && !draft.takesPrecedence;
    while (isInDoubt()) {
      const { base } = draft.row;
      const path = this.#pathOf(draft);
      const now = await this.locks.read(() => path, baseNow);
      if (base === undefined || isUnchanged(base, now)) return;
      // The difference may be the effect of this mount's own publish or rename.
      const changes = this.locks.changesOf(path);
      if (changes !== undefined) await changes;
      else if (isInDoubt() && draft.row.base === base && this.#pathOf(draft) === path) draft.leavePath();
    }
  }

  nodeAt(path: Path): number | undefined {
    return this.at(path)?.node;
  }

  entryOf(node: number): Entry | undefined {
    return this.#drafts.get(node)?.entry;
  }

  contents(): [number, Draft][] {
    return [...this.#drafts].filter(([, draft]) => typeof draft.row.bytes === "object");
  }

  openContentOf(node: number): OpenContent | undefined {
    return this.#drafts.get(node)?.openContent;
  }

  entriesIn(directory: Path): NamedEntry[] {
    return this.within(directory).flatMap((draft) => {
      const path = this.#pathOf(draft);
      return parentPath(path) === directory && this.#isListed(draft)
        ? [{ name: baseName(path), entry: draft.entry }]
        : [];
    });
  }

  /** Follows a removal, also in the drafts that another writer has taken off this path, which must not bring it back. */
  remove(path: Path): void {
    const { state, nodes } = this.#parts;
    state.atomically(() => {
      for (const { node } of this.within(path)) if (nodes.get(node).detached === "replaced") nodes.markRemoved(node);
      nodes.detach(path, "removed");
      for (const lost of this.#lost.rows.keys()) if (isWithin(lost, path)) this.#lost.delete(lost);
    });
  }

  /** Follows a rename in the mount's nodes, and so in the drafts. The handles of a renamed file replace nothing from now on. */
  move(from: Path, to: Path): void {
    const { nodes } = this.#parts;
    const moved = this.within(from);
    for (const { node } of this.within(to)) if (nodes.get(node).detached === "replaced") nodes.markRemoved(node);
    for (const draft of moved.filter((each) => this.#pathOf(each) === from)) {
      if (nodes.get(draft.node).detached === "replaced") draft.update({ replaces: false });
      for (const [id, handle] of this.#handles.rows)
        if (handle.node === draft.node) this.#handles.set(id, { ...handle, truncated: undefined });
    }
    for (const draft of moved) this.#unindex(draft);
    try {
      nodes.move(from, to);
    } finally {
      for (const draft of moved) this.#index(draft);
    }
  }

  read<T>(pathOf: () => Path, read: (path: Path) => Promise<T>): Promise<T> {
    return this.locks.read(pathOf, read);
  }

  /** Throws `overloaded`, which is temporary, while programs close files faster than they can be published. */
  requireCapacity(): void {
    if (this.#settling.size < draftLimits.closedMax) return;
    throw new HeadpondError("overloaded", `${this.#settling.size} closed files are waiting to be published`);
  }

  /** Returns the id of a new handle. `first` is used if the node has no draft yet. */
  open(handle: DraftHandle, first: DraftRow): number {
    const { state, nodes, rows } = this.#parts;
    return state.atomically(() => {
      if (!this.#drafts.has(handle.node)) {
        if (this.#drafts.size >= draftLimits.draftsMax)
          throw new FuseError("ENFILE", `${draftLimits.draftsMax} files of the mount are open for writing`);
        rows.set(handle.node, first);
        // The kernel may forget the node before the draft is published.
        this.#add(nodes.retain(handle.node), first);
      }
      const id = state.nextId();
      this.adopt(id, handle);
      return id;
    });
  }

  /** Adds a handle that has an id already to its node's draft. */
  adopt(id: number, handle: DraftHandle): void {
    this.#handles.set(id, handle);
    this.#count(id, handle, 1);
  }

  /** The close of the last writer publishes what is left, in the background. */
  close(id: number): void {
    const handle = this.#handles.rows.get(id);
    if (handle === undefined) return;
    this.#handles.delete(id);
    const draft = this.#count(id, handle, -1);
    if (draft.writerCount === 0) this.#settle(draft);
  }

  /** Publishes the draft's changes, if it has any. After a failure they are never published. */
  publish(draft: Draft): Promise<void> {
    return this.#uploadInTurn(draft, () => this.#publish(draft));
  }

  /** Uploads the draft for another path, without a commit. Does not call `stage` if it has nothing to publish. */
  stage(draft: Draft, stage: (upload: Upload) => StagedPublish): Promise<void> {
    return this.#uploadInTurn(draft, async () => {
      if (this.#drafts.get(draft.node) === draft && draft.isPending) await stage(draft.upload()).ready;
    });
  }

  /** Call before the objects at or below these paths are replaced, moved or removed: open files keep their content. */
  async preserve(...paths: readonly Path[]): Promise<void> {
    const { nodes, readers, signal } = this.#parts;
    const drafts = paths.flatMap((path) => this.within(path));
    for (const [id, open] of [...readers(), ...drafts.map((draft) => [draft.node, draft] as const)]) {
      const path = nodes.find(id)?.path;
      if (path !== undefined && paths.some((changed) => isWithin(path, changed))) await open.preserve(signal);
    }
  }

  /** Uploads the draft to a path that the caller has locked. Call it within `Draft.exclusively`. */
  async upload(draft: Draft, path: Path, condition: Condition, staged?: StagedPublish): Promise<Published> {
    const { writer, metrics, clock, signal } = this.#parts;
    const upload = { ...draft.upload(), condition };
    const startMs = staged?.startMs ?? clock.monotonicMs();
    try {
      await this.preserve(path);
      const published = await writer.publish(path, upload, staged);
      this.#lost.delete(path);
      metrics.published(upload.sizeBytes, clock.monotonicMs() - startMs);
      return published;
    } catch (error) {
      if (!signal.aborted && !isLostLock(draft, error)) metrics.publishFailed(errnoFor(error) === "ESTALE");
      throw error;
    }
  }

  /** Resolves when no closed file waits to be published. */
  async settled(): Promise<void> {
    for (const settling of this.#settling) await settling;
  }

  /** Call after the signal has fired. Resolves when the state is no longer used. */
  async stop(): Promise<void> {
    await this.settled();
    await this.locks.drained();
    for (const draft of this.#drafts.values()) await draft.stop();
  }

  async #publish(draft: Draft): Promise<void> {
    const { nodes, writer, signal, report } = this.#parts;
    if (this.#drafts.get(draft.node) !== draft) return;
    draft.throwIfFailed();
    if (!draft.isPending) return;
    const publish = async (path: Path): Promise<void> => {
      if (!draft.isPending) return;
      if (draft.row.isNew) draft.update({ isNew: false });
      try {
        const { base, keepsAccess } = draft.row;
        if (keepsAccess === true && typeof base === "object") nodes.update(draft.node, await writer.accessAt(path));
        draft.markPublished(await this.upload(draft, path, draft.condition));
      } catch (error) {
        if (signal.aborted) throw error;
        draft.fail(error);
        if (isLostLock(draft, error)) throw error;
        const problem = { operation: "publish", path, message: toHeadpondError(error).message };
        report(problem);
        // Shells and many libraries ignore the result of `close`, so a failure of the cluster always counts.
        if ((draft.writerCount === 0 || errnoFor(error) === "EIO") && this.#lost.rows.size < lostNamedMax)
          this.#lost.set(path, { ...problem, timeMs: this.#parts.clock.wallMs() });
        throw error;
      }
    };
    await this.locks.change("entry", () => [nodes.get(draft.node).path], publish);
  }

  #uploadInTurn(draft: Draft, task: () => Promise<void>): Promise<void> {
    const running = draft.exclusively(task);
    if (!draft.isPending) return running;
    const forget = (): void => void (this.#uploading.get(draft) === ended && this.#uploading.delete(draft));
    const ended: Promise<void> = running.then(forget, forget);
    this.#uploading.set(draft, ended);
    return running;
  }

  #settle(draft: Draft): void {
    const settling = this.#uploadInTurn(draft, async () => {
      // `#publish` has reported its failure.
      if (draft.writerCount === 0) await this.#publish(draft).catch(() => {});
      if (this.#drafts.get(draft.node) !== draft || draft.writerCount > 0 || draft.isPending) return;
      if (draft.row.failure !== undefined) this.#parts.expire(this.#parts.nodes.get(draft.node).path);
      if (draft.handleCount === 0) await this.#drop(draft);
    }).finally(() => this.#settling.delete(settling));
    this.#settling.add(settling);
  }

  async #drop(draft: Draft): Promise<void> {
    const { state, nodes, rows } = this.#parts;
    this.locks.noteChange({ paths: [nodes.get(draft.node).path], scope: "entry" });
    this.#unindex(draft);
    state.atomically(() => {
      rows.delete(draft.node);
      nodes.forget(draft.node, 1);
    });
    this.#drafts.delete(draft.node);
    this.#uploading.delete(draft);
    await draft.discard();
  }

  #count(id: number, { node, isWriter, request }: DraftHandle, change: 1 | -1): Draft {
    const draft = this.get(node);
    if (change === 1) this.#handleOfRequest.set(request, id);
    else this.#handleOfRequest.delete(request);
    draft.handleCount += change;
    if (isWriter) draft.writerCount += change;
    return draft;
  }

  #add(node: number, row: DraftRow): void {
    const draft = new Draft(this.#parts, node, row);
    this.#drafts.set(node, draft);
    this.#index(draft);
  }

  #index(draft: Draft): void {
    for (let path: Path | undefined = this.#pathOf(draft); path !== undefined; path = parentPath(path))
      addTo(this.#within, path, draft);
  }

  #unindex(draft: Draft): void {
    for (let path: Path | undefined = this.#pathOf(draft); path !== undefined; path = parentPath(path)) {
      removeFrom(this.#within, path, draft);
    }
  }

  #isShown(draft: Draft): boolean {
    return this.at(this.#pathOf(draft)) === draft;
  }

  /** The cluster lists a published file for as long as it exists. */
  #isListed(draft: Draft): boolean {
    return draft.row.isDirty && this.#isShown(draft);
  }

  #pathOf({ node }: Draft): Path {
    return this.#parts.nodes.get(node).path;
  }
}

/** Programs race to create an empty file with O_EXCL on purpose, and the loser has lost no data. */
function isLostLock(draft: Draft, error: unknown): boolean {
  return draft.sizeBytes === 0 && errnoFor(error) === "EEXIST";
}
