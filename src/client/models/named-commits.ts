/**
 * Finds the revision names that a directory records for itself. Programs pin the Hub's commit id, and a downloaded
 * model usually records it in one of three ways:
 *
 * - `hf download --local-dir` writes each file's commit and digest below `.cache/huggingface/download`;
 * - a Hub client cache stores each commit in `snapshots/COMMIT`, and maps names to commits in `refs/NAME`;
 * - an operator sets the attribute `revision.NAME` on the directory.
 *
 * A download record is trusted only if the file is unchanged, so a pinned commit never returns different bytes.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { refPath, snapshotPath } from "../../base/models/hub-layout.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { commitPattern } from "../../base/models/name.ts";
import { type Path, parsePath, relativePath } from "../../base/path.ts";
import type { FilesApi } from "../api/files.ts";
import type { HeadpondFile } from "../file.ts";
import type { CallOptions } from "../master-calls.ts";
import type { HubSnapshot } from "./hub-mount.ts";

/** The part of `HeadpondClient` that is needed here. */
export type NamedCommitsClient = Pick<FilesApi, "stat" | "list" | "withFile" | "openVersion">;

const attributePrefix = "revision.";
const notesDirectory = ".cache/huggingface/download";
const notesAtOnce = 16;
/** Download records and refs are only a few lines long. */
const textBytesMax = 4096;
/** Largest file to hash when its modification time is inconclusive, as in a copied directory. */
const hashedBytesMax = 16 * 1024 * 1024;
/** The tolerance that the Hub client uses for coarse file system timestamps. */
const noteSlackMs = 1000;
const timeoutMsDefault = 30_000;

/** Returns the commit (or `main`) that an attribute assigns to `revision`. */
export function attributedRevision({ attributes }: FileStatus, revision: string): string | undefined {
  const name = attributePrefix + revision;
  return Object.hasOwn(attributes, name) ? attributes[name] : undefined;
}

/** Returns all revision names that attributes assign to commits. */
export function attributedNames({ attributes }: FileStatus): { readonly name: string; readonly commit: string }[] {
  return Object.entries(attributes)
    .filter(([name, value]) => name.startsWith(attributePrefix) && commitPattern.test(value))
    .map(([name, commit]) => ({ name: name.slice(attributePrefix.length), commit }));
}

export class NamedCommits {
  readonly #client: NamedCommitsClient;
  readonly #call: CallOptions;

  constructor(client: NamedCommitsClient, call: CallOptions) {
    this.#client = client;
    this.#call = call;
  }

  /** Finds a revision in the Hub client cache at `directory`. */
  async snapshot(directory: Path, revision: string): Promise<HubSnapshot | undefined> {
    const commit = commitPattern.test(revision) ? revision : (await this.#text(refPath(directory, revision)))?.trim();
    if (commit === undefined || !commitPattern.test(commit)) return undefined;
    const snapshot = parsePath(snapshotPath(directory, commit));
    const status = await absentAsUndefined(this.#client.stat(snapshot, this.#call));
    return status?.kind === "directory" ? { directory: snapshot, commit } : undefined;
  }

  /** Returns the files of `now` that were downloaded at `commit`, or undefined if the records show another commit. */
  async downloadedFiles(now: Revision, commit: string): Promise<Revision["files"] | undefined> {
    const notes = new Map<string, FileStatus>();
    const root = parsePath(`${now.path}/${notesDirectory}`);
    try {
      for await (const status of this.#client.list(root, { recursive: true, signal: this.#signal() })) {
        const name = relativePath(status.path, root);
        if (status.kind === "file" && name.endsWith(".metadata")) notes.set(name.slice(0, -".metadata".length), status);
      }
    } catch (error) {
      if (!isAbsent(error)) throw error;
    }
    const files = now.files.filter(({ path }) => notes.has(path));
    for (let at = 0; at < files.length; at += notesAtOnce) {
      const some = files.slice(at, at + notesAtOnce);
      const proofs = await Promise.all(
        some.map(({ path, file }) => this.#isNoted(file, notes.get(path) as FileStatus, commit)),
      );
      if (proofs.includes(false)) return undefined;
    }
    return files.length === 0 ? undefined : files;
  }

  async #isNoted(file: FileDescriptor, note: FileStatus, commit: string): Promise<boolean> {
    const [noted, etag = "", seconds] = ((await this.#text(note.path)) ?? "").split("\n").map((line) => line.trim());
    if (noted !== commit) return false;
    if (file.modifiedMs <= Number(seconds) * 1000 + noteSlackMs) return true;
    if (file.digest?.algorithm === "sha256") return file.digest.value === etag;
    return file.sizeBytes <= hashedBytesMax && (await this.#hash(file, etag.length)) === etag;
  }

  /** Returns the file's SHA-256 (64 digits) or its Git blob id (40 digits). */
  async #hash(file: FileDescriptor, digits: number): Promise<string> {
    // That module has a top-level await, with which `require` could not load the SDK.
    const { Digest } = await import("../../io/hash/hash.ts");
    const digest = new Digest(digits === 64 ? "sha256" : "sha1");
    if (digits !== 64) digest.update(Buffer.from(`blob ${file.sizeBytes}\0`));
    const signal = this.#signal();
    for await (const chunk of this.#client.openVersion(file).borrowedStream({ signal })) digest.update(chunk);
    return digest.hex();
  }

  async #text(path: string): Promise<string | undefined> {
    const read = async (file: HeadpondFile): Promise<string | undefined> => {
      if (file.sizeBytes > textBytesMax) return undefined;
      const bytes = await file.read({ position: 0, length: textBytesMax, signal: this.#signal() });
      return Buffer.from(bytes).toString("utf8");
    };
    return absentAsUndefined(this.#client.withFile(path, read, this.#call));
  }

  /** For streams, which have no timeout of their own. */
  #signal(): AbortSignal {
    const { signal, timeoutMs = timeoutMsDefault } = this.#call;
    const timeout = AbortSignal.timeout(timeoutMs);
    return signal === undefined ? timeout : AbortSignal.any([signal, timeout]);
  }
}

async function absentAsUndefined<T>(request: Promise<T>): Promise<T | undefined> {
  try {
    return await request;
  } catch (error) {
    if (isAbsent(error)) return undefined;
    throw error;
  }
}

function isAbsent(error: unknown): boolean {
  return isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "invalid");
}
