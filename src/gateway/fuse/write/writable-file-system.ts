/** Assembles the operations of a writable mount: those of `FileSystem`, which see its drafts, and the changes. Pure. */

import type { Path } from "../../../base/path.ts";
import { FileSystem, type FileSystemParts } from "../file-system.ts";
import type { FuseMetrics } from "../metrics.ts";
import { rootNodeId } from "../protocol.ts";
import { attributesReply, spaceReply } from "../replies.ts";
import type { CallContext, Handlers, Operations } from "../session.ts";
import { Drafts, type DraftsParts } from "./drafts.ts";
import { FileChanges } from "./file-changes.ts";
import type { KeeperHelp } from "./keeper-help.ts";
import { NameChanges, type NamePreparation } from "./name-changes.ts";
import { NamespaceWriter, type NamespaceWriterParts, unlessAbsent } from "./namespace-writer.ts";
import { RestartedCalls } from "./restarted-calls.ts";

export type WritableFileSystemParts = Omit<FileSystemParts, "changes"> &
  Omit<NamespaceWriterParts, "signal"> &
  Pick<DraftsParts, "spools" | "earlyUploads"> & {
    readonly metrics: Pick<FuseMetrics, "writtenBytes" | "published" | "publishFailed" | "earlyUploadEnded">;
    readonly directWrites: boolean;
    readonly keeper: KeeperHelp;
  };

export class WritableFileSystem implements Operations {
  readonly reads: FileSystem;
  readonly drafts: Drafts;
  readonly handlers: Partial<Handlers>;
  readonly #parts: WritableFileSystemParts;
  readonly #restarts: RestartedCalls<NamePreparation>;
  readonly #stopping = new AbortController();

  constructor(parts: WritableFileSystemParts) {
    const { signal } = this.#stopping;
    const writer = new NamespaceWriter({ ...parts, signal });
    const expire = (path: Path): void => this.reads.noteChange(path, true);
    this.#parts = parts;
    this.drafts = new Drafts({ ...parts, writer, signal, expire, readers: () => this.reads.files.contents() });
    this.reads = new FileSystem({ ...parts, changes: this.drafts });
    const restarts = new RestartedCalls<NamePreparation>({
      ...parts,
      invalidate: (node) => parts.keeper.invalidate(node),
    });
    this.#restarts = restarts;
    const shared = { ...parts, writer, restarts, reads: this.reads, drafts: this.drafts };
    const files = new FileChanges(shared).handlers;
    this.handlers = {
      ...this.reads.handlers,
      ...files,
      ...new NameChanges(shared).handlers,
      lookup: (request, call) => restarts.afterPreparation(request.pid, call, () => files.lookup(request, call)),
      getattr: (request, call) => {
        const { entry, detached } = parts.nodes.get(request.node);
        if (entry.kind !== "directory" || detached !== undefined) return this.reads.handlers.getattr(request, call);
        return restarts.afterPreparation(request.pid, call, () => this.#statDirectory(request.node, call));
      },
      statfs: async () => spaceReply(await parts.spools.space.available()),
    };
  }

  forget(node: number, count: number): void {
    this.reads.forget(node, count);
  }

  pathOf(node: number): string | undefined {
    return this.reads.pathOf(node);
  }

  /** Call after the session has stopped. Changes in progress are left to the next server. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    this.#restarts.stop();
    await this.drafts.stop();
  }

  /** A directory's time changes with its entries. The root is never looked up, but its mode decides who may write there. */
  async #statDirectory(node: number, call: CallContext): Promise<Buffer> {
    const { tree, nodes } = this.#parts;
    const lookup = (path: Path) => call.retrying(() => tree.lookup(path, call.signal));
    // A working directory that was removed elsewhere keeps its last attributes.
    const entry = await this.drafts.read(() => nodes.get(node).path, lookup).catch(unlessAbsent);
    if (entry?.kind === "directory") nodes.update(node, node === rootNodeId ? { ...entry, ino: rootNodeId } : entry);
    return attributesReply({ ...this.reads.entryOf(node), ...(this.#restarts.isExpectedIn(node) && { validMs: 0 }) });
  }
}
