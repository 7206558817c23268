/**
 * Glob patterns for model paths: `acme/*`, `/models/acme/chat`, `**`. `*` matches any text within a name, `?` one
 * character, and `**` any number of names. A pattern without a leading slash is a Hub model name. A pattern that
 * matches a directory matches everything in it. Matching is case-sensitive.
 */

import { HeadpondError } from "./errors.ts";
import { joinPath, type Path, parsePath, pathNames, rootPath } from "./path.ts";

const quotedMax = 200;

export class PathPattern {
  /** The normalized, absolute pattern. */
  readonly text: string;
  /** All matches are at or below this path. */
  readonly base: Path;
  readonly #names: readonly string[];

  private constructor(names: readonly string[]) {
    this.#names = names;
    this.text = `/${names.join("/")}`;
    let base: Path = rootPath;
    for (const name of names) {
      if (hasWildcard(name)) break;
      base = joinPath(base, name);
    }
    this.base = base;
  }

  /** Throws `invalid`. */
  static parse(text: string, hubRoot: Path): PathPattern {
    const trimmed = text.trim();
    const quoted = JSON.stringify(trimmed.slice(0, quotedMax));
    if (trimmed === "") throw new HeadpondError("invalid", "an empty pattern matches nothing: write e.g. acme/* or **");
    if (/^[a-z][a-z0-9+.-]*:\/\//i.test(trimmed)) {
      throw new HeadpondError("invalid", `${quoted} is an address: patterns are of paths, e.g. /models/acme/*`);
    }
    const strange = /[[\]{}!\\]/.exec(trimmed)?.[0];
    if (strange !== undefined) {
      throw new HeadpondError(
        "invalid",
        `${quoted}: patterns have *, ? and **, and no ${strange}: give several of them`,
      );
    }
    const isWhole = trimmed.startsWith("/") || /^\*\*(?:\/|$)/.test(trimmed);
    const names = [...pathNames(parsePath(`${isWhole ? "" : hubRoot}/${trimmed}`))];
    // A trailing `**` is redundant.
    while (names.at(-1) === "**") names.pop();
    return new PathPattern(names.filter((name, i) => name !== "**" || names[i + 1] !== "**"));
  }

  /** Whether the pattern consists only of wildcards. */
  get isEverything(): boolean {
    return this.#names.every((name) => /^[*?]*$/.test(name));
  }

  /** Whether the path or one of its ancestors matches. */
  matches(path: Path): boolean {
    return matchNames(this.#names, pathNames(path), 0, 0);
  }

  /** Whether the directory or any path below it could match. */
  mayMatchBelow(directory: Path): boolean {
    for (const [i, name] of pathNames(directory).entries()) {
      const wanted = this.#names[i];
      if (wanted === undefined || wanted === "**") return true;
      if (!matchWildcards(wanted, name)) return false;
    }
    return true;
  }

  /** Negative if this pattern is more specific than the other. */
  compare(other: PathPattern): number {
    const [names, characters] = this.#weight();
    const [otherNames, otherCharacters] = other.#weight();
    return otherNames - names || otherCharacters - characters;
  }

  #weight(): readonly [names: number, characters: number] {
    const plain = this.#names.filter((name) => !hasWildcard(name)).length;
    return [plain, this.#names.join("").replace(/[*?]/g, "").length];
  }
}

function hasWildcard(name: string): boolean {
  return /[*?]/.test(name);
}

function matchNames(wanted: readonly string[], names: readonly string[], at: number, from: number): boolean {
  let i = at;
  let j = from;
  for (; i < wanted.length; i++, j++) {
    const name = wanted[i] as string;
    if (name === "**") {
      for (let next = j; next <= names.length; next++) if (matchNames(wanted, names, i + 1, next)) return true;
      return false;
    }
    if (j >= names.length || !matchWildcards(name, names[j] as string)) return false;
  }
  return true;
}

/** Matches `*` and `?` against any characters. The running time does not depend on the number of `*`. */
export function matchWildcards(wanted: string, name: string): boolean {
  let i = 0;
  let j = 0;
  let star = -1;
  let mark = 0;
  while (j < name.length) {
    if (wanted[i] === "*") {
      star = i++;
      mark = j;
    } else if (i < wanted.length && (wanted[i] === "?" || wanted[i] === name[j])) {
      i++;
      j++;
    } else if (star >= 0) {
      i = star + 1;
      j = ++mark;
    } else return false;
  }
  while (wanted[i] === "*") i++;
  return i === wanted.length;
}
