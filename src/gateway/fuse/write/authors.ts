/**
 * Decides which close publishes a draft. The kernel reports the close of every copy of a descriptor, and does not wait
 * for the last one. So a close publishes if its process has created or changed the file, and also if that is unknown.
 * Two closes would publish a file too early, and do not: that of a forked child that has changed nothing, and the one
 * with which a shell moves a new descriptor into place. Pure.
 */

import { baseName, type Path } from "../../../base/path.ts";

/** Process information that the keeper reads from `/proc`. The methods never reject. */
export type Processes = {
  /** Undefined if the thread has ended, or is not visible. */
  processOf(thread: number): Promise<number | undefined>;
  /** Whether the thread's process is known to have a descriptor that can write this file. */
  hasOpen(file: { readonly thread: number; readonly ino: number; readonly name: string }): Promise<boolean>;
};

/** `owner` identifies a process. Only some requests have it. `pid` is a thread, or 0 for the kernel and unknown ones. */
type Caller = { readonly pid: number; readonly owner?: bigint | undefined };

type ClosedDraft = {
  readonly row: { readonly authors: readonly string[]; readonly failure?: object | undefined };
  readonly entry: { readonly ino: number };
  readonly isPending: boolean;
  readonly sizeBytes: number;
  readonly writerCount: number;
};

/** Authors that one draft remembers. With more, every close publishes it. */
const authorsMax = 64;
const threadPrefix = "thread ";
const anyone = `${threadPrefix}0`;

export function authorsOfChange({ pid, owner }: Caller): string[] {
  return [owner === undefined ? `${threadPrefix}${pid}` : `owner ${owner}`];
}

/** For a call that writes no bytes, such as an open that creates. An unknown thread is left out, since it would stand for forked children too. */
export function authorsOfOpen({ pid }: Caller): string[] {
  return pid === 0 ? [] : authorsOfChange({ pid });
}

/** Returns `known` itself if nothing is added. */
export function withAuthors(known: readonly string[], added: readonly string[]): readonly string[] {
  if (known.includes(anyone) || added.every((author) => known.includes(author))) return known;
  return known.length < authorsMax ? [...new Set([...known, ...added])] : [anyone];
}

export async function closePublishes(
  draft: ClosedDraft,
  path: Path,
  closer: Caller,
  processes: Processes,
): Promise<boolean> {
  const { authors, failure } = draft.row;
  if (failure !== undefined) return true;
  if (!draft.isPending) return false;
  if (draft.sizeBytes > 0) return isAuthor(authors, closer, processes);
  if (authors.length > 0 && !(await isAuthor(authors, closer, processes))) return false;
  const file = { thread: closer.pid, ino: draft.entry.ino, name: baseName(path) };
  return draft.writerCount > 1 || !(await processes.hasOpen(file));
}

async function isAuthor(authors: readonly string[], closer: Caller, processes: Processes): Promise<boolean> {
  const names = [anyone, `owner ${closer.owner}`, `${threadPrefix}${closer.pid}`];
  if (names.some((name) => authors.includes(name))) return true;
  const threads = authors
    .filter((name) => name.startsWith(threadPrefix))
    .map((name) => name.slice(threadPrefix.length));
  if (threads.length === 0) return false;
  const [own, ...others] = await Promise.all([closer.pid, ...threads].map((id) => processes.processOf(Number(id))));
  return own === undefined || others.some((other) => other === undefined || other === own);
}
