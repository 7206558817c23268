/**
 * The consistency rules of docs/reference/fuse.md, as checks of a history. They hold for every order in which overlapping
 * calls may take effect, so they need no search. A log is only appended to, and each record is unique, which makes a
 * lost one visible for good. Any other path is replaced as a whole, each time with a unique content.
 */

import { type Change, type Failure, type History, linesOf, type Read, type Span, summarize } from "./history.ts";

export type Verdict = { readonly violation: string | undefined; readonly counts: Readonly<Record<string, number>> };

type Violation = { readonly at: Read | Failure; readonly message: string | undefined };

export function isLog(path: string): boolean {
  return path.endsWith(".log");
}

/** The earliest violation, followed by the calls that led to it. */
export function findViolation(history: History): string | undefined {
  const violations: Violation[] = [
    ...history.reads.map((at) => ({ at, message: judgeRead(history, at) })),
    ...history.failures.map((at) => ({ at, message: judgeFailure(history, at) })),
  ];
  const [first] = violations.filter(({ message }) => message !== undefined).sort((a, b) => a.at.ended - b.at.ended);
  if (first === undefined) return undefined;
  const { path, site, began, ended } = first.at;
  return `${first.message} (${path} on ${site}, from ${began} to ${ended})\n${history.describe(path, ended)}`;
}

function judgeRead(history: History, read: Read): string | undefined {
  const changes = history.changes.filter(({ path }) => path === read.path);
  const local = changes.filter(({ site, writer }) => site === read.site && writer !== undefined);
  // Programs on one mount share a file that is being written, so they see its changes early, and miss those of others.
  const shared = local.filter((change) => overlap(draftSpan(change), read));
  if (!isLog(read.path)) return shared.length > 0 ? undefined : judgeReplaced(history, changes, read);
  const since = Math.min(read.began, ...shared.map((change) => firstOpen(history, change)));
  const isCutOff = shared.some(({ outcome }) => outcome !== "acknowledged");
  return judgeLog(history, changes, read, since) ?? (isCutOff ? undefined : judgeFollower(changes, read));
}

function judgeLog(history: History, changes: readonly Change[], read: Read, since: number): string | undefined {
  const records = linesOf(read.content);
  for (const [index, record] of records.entries()) {
    const change = changes.find(({ content, began }) => content === record && began < read.ended);
    if (change === undefined || records.indexOf(record) !== index) return `wrong bytes: ${summarize(record)}`;
    if (isRefused(history, change) && change.site !== read.site)
      return `a failed write took effect: ${summarize(record)}`;
  }
  const lost = acknowledgedBy(changes, since).find(({ content = "" }) => !records.includes(content));
  return lost && `an acknowledged record is missing: ${summarize(lost.content)}`;
}

function judgeFollower(changes: readonly Change[], { content = "", previous, awaited = 0 }: Read): string | undefined {
  if (!content.startsWith(previous?.content ?? "")) return "an open file did not keep its content";
  const missed = acknowledgedBy(changes, awaited).find((change) => !content.includes(change.content ?? ""));
  return missed && `a reader does not follow a file that grows: it lacks ${summarize(missed.content)}`;
}

function judgeReplaced(history: History, changes: readonly Change[], read: Read): string | undefined {
  const { content, previous } = read;
  // Every content is a longer version of the empty one.
  if (previous !== undefined && previous.content !== "") {
    return content === previous.content ? undefined : "an open file did not keep its content";
  }
  const sources = changes.filter((change) => change.content === content && change.began < read.ended);
  if (content !== undefined && sources.length === 0) return `wrong bytes: ${summarize(content)}`;
  const ends = sources.filter((change) => !isRefused(history, change)).map(({ ended }) => ended);
  if (content !== undefined && ends.length === 0) return `a failed write took effect: ${summarize(content)}`;
  const newer = acknowledgedBy(changes, read.began).find(
    (change) => change.began > Math.max(0, ...ends) && !mayRemoveDraft(changes, change),
  );
  return newer && `an open got ${summarize(content)} after ${summarize(newer.content)} was acknowledged`;
}

/** The removal of a new file that is not published yet leaves alone what another node has published under its name. */
function mayRemoveDraft(changes: readonly Change[], removal: Change): boolean {
  const isDraft = (change: Change): boolean => change.writer !== undefined && overlap(draftSpan(change), removal);
  return removal.content === undefined && changes.some((change) => change.site === removal.site && isDraft(change));
}

/** Faults are waited out, so only a conflict may fail a call. */
function judgeFailure(history: History, failure: Failure): string | undefined {
  const { site, path, call, errno, isWriting } = failure;
  const span = { began: isWriting ? firstOpen(history, failure) : failure.began, ended: failure.ended };
  const concurrent = history.changes.filter((each) => each.path === path && overlap(each, span));
  // The kernel repeats an open only once if its file is renamed or removed under it.
  const isOvertaken = concurrent.some((each) => each.site === site && each.writer === undefined);
  if (call === "open" && errno === "ESTALE" && isOvertaken) return undefined;
  const rivals = concurrent.filter((each) => each.site !== site);
  // The old content is gone if the store has replaced it and no cache has it.
  const mayBeGone = rivals.some((each) => each.site === "store") || history.faults.some((each) => overlap(each, span));
  const isExpected = errno === "EIO" ? mayBeGone : isWriting && errno === "ESTALE";
  return rivals.length > 0 && isExpected ? undefined : `${call} failed with ${errno} without a conflict`;
}

/** A failed change may still be published by another writer of its mount, or by an attempt whose reply was lost. */
function isRefused(history: History, change: Change): boolean {
  if (change.outcome !== "failed" || history.faults.some((fault) => overlap(fault, change))) return false;
  return !writersBeside(history, change).some((writer) => writer !== change.writer && overlap(writer, change));
}

function acknowledgedBy(changes: readonly Change[], time: number): Change[] {
  return changes.filter(({ outcome, ended }) => outcome === "acknowledged" && ended < time);
}

/** A failed change stays in its file until the last writer has closed it. */
function draftSpan({ began, ended, outcome, writer }: Change): Span {
  return { began, ended: outcome === "acknowledged" ? ended : (writer?.ended ?? ended) };
}

/** Since when the mount has had the file open for writing without a break. */
function firstOpen(history: History, use: Change | Failure): number {
  const writers = writersBeside(history, use).toSorted((a, b) => b.began - a.began);
  return writers.reduce((time, { began, ended }) => (began < time && ended > time ? began : time), use.began);
}

function writersBeside(history: History, { site, path }: Change | Failure): History["writers"] {
  return history.writers.filter((writer) => writer.site === site && writer.path === path);
}

function overlap(a: Span, b: Span): boolean {
  return a.began < b.ended && b.began < a.ended;
}
