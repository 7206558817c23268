/** Removes the paths and under store URIs that a caller may not know from messages and metadata. Pure. */

import { HeadpondError, toHeadpondError } from "../errors.ts";
import type { FileStatus } from "../file.ts";
import { orUndefined } from "../lenient.ts";
import { type Path, parsePath, rootPath } from "../path.ts";

/** Decides which paths a message may name. */
export type Visibility = {
  readonly sees: (path: Path) => boolean;
  /** Paths that the caller sent or was granted. They are matched literally, because they may contain spaces. */
  readonly known: readonly string[];
};

const hiddenPath = "(hidden path)";
/** A quoted path, a bare path, or the URI of an under store. Links to web pages stay. */
const mentions = /"\/(?:[^"\\]|\\.)*"|(?<![^\s(`'=])\/[^\s`'"]*|\b(?!https?:)[a-z][a-z0-9]*:\/\/[^\s`'"]+/g;
const punctuation = /[.,:;)]+$/;

export function redactText(text: string, { sees, known }: Visibility): string {
  const isVisible = (path: string): boolean => {
    return orUndefined(() => known.includes(path) || path === rootPath || sees(parsePath(path))) ?? false;
  };
  return text.replace(mentions, (mention: string, at: number) => {
    if (mention.startsWith('"')) return isVisible(mention.slice(1, -1).replace(/\\(.)/g, "$1")) ? mention : hiddenPath;
    const end = punctuation.exec(mention)?.[0] ?? "";
    if (!mention.startsWith("/")) return redactUri(mention) + end;
    const path = mention.slice(0, mention.length - end.length);
    const isKnown = known.some((each) => each.length > path.length && text.startsWith(each, at));
    return isKnown || isVisible(path) ? mention : hiddenPath + end;
  });
}

/** Returns `thrown` itself if it reveals nothing. */
export function redactError(thrown: unknown, visibility: Visibility): unknown {
  const { code, message, retryable, outcome, details } = toHeadpondError(thrown);
  const shown = redactText(message, visibility);
  const fields = Object.entries(details ?? {});
  const kept = fields.filter(([, value]) => typeof value !== "string" || redactText(value, visibility) === value);
  if (shown === message && kept.length === fields.length) return thrown;
  const rest = kept.length === 0 ? {} : { details: Object.fromEntries(kept) };
  return new HeadpondError(code, shown, { cause: thrown, retryable, outcome, ...rest });
}

/** Keeps only the kind of store. */
export function redactUri(uri: string): string {
  return /^[a-z0-9]+:\/\//.exec(uri)?.[0] ?? "";
}

/** A node's problems are free text about any file, so a caller with partial access learns only that there are some. */
export function redactProblems(problems: readonly string[]): string[] {
  return problems.map(() => "a problem whose details need `read` on /");
}

/** For a directory or link that the caller sees only because it leads to a readable path. */
export function redactStatus({ childCount: _childCount, linkTarget: _linkTarget, ...status }: FileStatus): FileStatus {
  return { ...status, attributes: {} };
}
