/**
 * Journals when the newest versions began their quiet time (publishing.ts), so that a new leader does not start it
 * again. Only a shortcut: a version that is not recorded waits its whole time.
 */

import type { Path } from "../../base/path.ts";
import { StoredDocuments, type StoredDocumentsParts } from "./stored-documents.ts";

/** `timeMs` is cluster time. */
type Start = { readonly path: Path; readonly commit: string; readonly timeMs: number };

/** Longer than a failover. Later, the same commit may be the beginning of another upload. */
const keptMs = 10_000;
/** Also bounds the journal entries in that time, because a scan may find thousands of versions at once. */
const startsMax = 8;
const name = "starts";

export class QuietStarts {
  readonly #documents: StoredDocuments<{ readonly starts: readonly Start[] }>;

  constructor(parts: StoredDocumentsParts) {
    this.#documents = new StoredDocuments(parts, "quiet/", 1);
  }

  /** For how long this commit is recorded to have been unchanged; 0 if it is not. */
  quietMs(path: Path, commit: string): number {
    const start = this.#recent().find((each) => each.path === path && each.commit === commit);
    return start === undefined ? 0 : Math.max(0, this.#documents.nowMs - start.timeMs);
  }

  /** Never rejects. */
  async record(path: Path, commit: string, quietMs: number): Promise<void> {
    const start = { path, commit, timeMs: Math.ceil(this.#documents.nowMs - quietMs) };
    const change = this.#documents.change(name, (stored) => {
      const others = this.#recent().filter((each) => each.path !== path);
      return others.length < startsMax ? { starts: [...others, start] } : stored;
    });
    await change.catch(() => {});
  }

  #recent(): readonly Start[] {
    return this.#documents.get(name)?.starts.filter(({ timeMs }) => this.#documents.nowMs - timeMs < keptMs) ?? [];
  }
}
