/**
 * Names of revisions that a directory itself has. Programs pin the commit that the Hub knows; who has brought the model here has mostly
 * left word of which one it is:
 *
 * - `hf download --local-dir` notes commit and digest of each file below `.cache/huggingface/download`;
 * - the cache of Hub clients keeps each commit in `snapshots/COMMIT`, and `refs/NAME` says which one a name means;
 * - somebody gave a name to a commit, by the attribute `revision.NAME` of the directory.
 *
 * A note is believed only of bytes that are still those that it speaks of: nobody gets other bytes under a pinned commit.
 */

import type { Revision } from "../../base/cluster.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { baseName, type Path, parsePath, relativePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { Digest } from "../../io/hash/hash.ts";

export type NamedCommit = { readonly commit: string; readonly files: Revision["files"] };

/** Where the files of a commit are. */
export type SnapshotDirectory = { readonly directory: Path; readonly commit: string };

/** Git names commits by SHA-1 or by SHA-256. */
export const commitPattern = /^(?:[0-9a-f]{40}|[0-9a-f]{64})$/;
const attributePrefix = "revision.";
const notesDirectory = ".cache/huggingface/download";
const notesAtOnce = 16;
/** Notes and refs are some lines long. */
const textBytesMax = 4096;
/** Files whose digest has to be computed, where their time proves nothing: a copy of the directory has new times. */
const hashedBytesMax = 16 * 1024 * 1024;
/** As the client that writes the notes has it: clocks of file systems are coarse. */
const noteSlackMs = 1000;

export class NamedCommits {
  readonly #client: HeadpondClient;
  readonly #timeoutMs: number;

  constructor(parts: { readonly client: HeadpondClient; readonly timeoutMs: number }) {
    this.#client = parts.client;
    this.#timeoutMs = parts.timeoutMs;
  }

  /** What somebody has named `revision`: a commit, or `main`. */
  attributed({ attributes }: FileStatus, revision: string): string | undefined {
    const name = attributePrefix + revision;
    return Object.hasOwn(attributes, name) ? attributes[name] : undefined;
  }

  /** All names that somebody has given. */
  names({ attributes }: FileStatus): readonly { readonly name: string; readonly commit: string }[] {
    return Object.entries(attributes)
      .filter(([name, value]) => name.startsWith(attributePrefix) && commitPattern.test(value))
      .map(([name, commit]) => ({ name: name.slice(attributePrefix.length), commit }));
  }

  /** Where a cache of Hub clients at `directory` keeps a revision. */
  async snapshot(directory: Path, revision: string): Promise<SnapshotDirectory | undefined> {
    const name = revision === "HEAD" ? "main" : revision;
    const commit = commitPattern.test(name) ? name : (await this.#text(`${directory}/refs/${name}`))?.trim();
    if (commit === undefined || !commitPattern.test(commit)) return undefined;
    const snapshot = parsePath(`${directory}/snapshots/${commit}`);
    const status = await absentAsUndefined(this.#client.stat(snapshot, this.#call()));
    return status?.kind === "directory" ? { directory: snapshot, commit } : undefined;
  }

  /** The files of `now` that are those of `commit`, by the notes of the download that brought them; undefined: it was another one. */
  async downloaded(now: Revision, commit: string): Promise<NamedCommit | undefined> {
    const notes = new Map<string, FileStatus>();
    const root = parsePath(`${now.path}/${notesDirectory}`);
    try {
      for await (const status of this.#client.list(root, {
        recursive: true,
        signal: AbortSignal.timeout(this.#timeoutMs),
      })) {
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
    return files.length === 0 ? undefined : { commit, files };
  }

  async #isNoted(file: FileDescriptor, note: FileStatus, commit: string): Promise<boolean> {
    const [noted, etag = "", seconds] = ((await this.#text(note.path)) ?? "").split("\n").map((line) => line.trim());
    if (noted !== commit) return false;
    if (file.modifiedMs <= Number(seconds) * 1000 + noteSlackMs) return true;
    if (file.digest?.algorithm === "sha256") return file.digest.value === etag;
    return file.sizeBytes <= hashedBytesMax && (await this.#hash(file, etag.length)) === etag;
  }

  /** SHA-256 of the bytes, or, of 40 digits, the id that Git gives them. */
  async #hash(file: FileDescriptor, digits: number): Promise<string> {
    const digest = new Digest(digits === 64 ? "sha256" : "sha1");
    if (digits !== 64) digest.update(Buffer.from(`blob ${file.sizeBytes}\0`));
    const signal = AbortSignal.timeout(this.#timeoutMs);
    for await (const chunk of this.#client.openVersion(file).borrowedStream({ signal })) digest.update(chunk);
    return digest.hex();
  }

  async #text(path: string): Promise<string | undefined> {
    const file = await absentAsUndefined(this.#client.open(path, this.#call()));
    if (file === undefined || file.sizeBytes > textBytesMax) return undefined;
    await using open = file;
    const bytes = await open.read({ position: 0, length: textBytesMax, signal: AbortSignal.timeout(this.#timeoutMs) });
    return Buffer.from(bytes).toString("utf8");
  }

  #call(): { readonly timeoutMs: number } {
    return { timeoutMs: this.#timeoutMs };
  }
}

/** `models--org--name`, as caches of Hub clients name directories: `org/name`. Undefined: it is none. */
export function cachedRepositoryName(path: Path, kind: string): string | undefined {
  const [prefix, ...parts] = baseName(path).split("--");
  return prefix === `${kind}s` && parts.length > 0 ? parts.join("/") : undefined;
}

async function absentAsUndefined<T>(asked: Promise<T>): Promise<T | undefined> {
  try {
    return await asked;
  } catch (error) {
    if (isAbsent(error)) return undefined;
    throw error;
  }
}

function isAbsent(error: unknown): boolean {
  return isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "invalid");
}
