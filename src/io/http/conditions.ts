/** Ranges and conditional requests (RFC 9110, sections 13 and 14), for content that is immutable under its ETag. */

export type Content = {
  /** Quoted, strong. */
  readonly etag: string;
  readonly modifiedMs: number;
  readonly sizeBytes: number;
};

export type Verdict =
  | { readonly kind: "whole" }
  | { readonly kind: "part"; readonly position: number; readonly length: number }
  | { readonly kind: "not-modified" }
  | { readonly kind: "failed" }
  | { readonly kind: "unsatisfiable" };

type Headers = Readonly<Record<string, string | undefined>>;

/** Evaluates the preconditions and range of a GET or HEAD. */
export function judge(headers: Headers, content: Content): Verdict {
  const modifiedSecond = Math.floor(content.modifiedMs / 1000) * 1000;
  const ifMatch = headers["if-match"];
  if (ifMatch !== undefined) {
    if (!matchesAny(ifMatch, content.etag, "strong")) return { kind: "failed" };
  } else {
    const unmodifiedSince = parseDate(headers["if-unmodified-since"]);
    if (unmodifiedSince !== undefined && modifiedSecond > unmodifiedSince) return { kind: "failed" };
  }
  const ifNoneMatch = headers["if-none-match"];
  if (ifNoneMatch !== undefined) {
    if (matchesAny(ifNoneMatch, content.etag, "weak")) return { kind: "not-modified" };
  } else {
    const modifiedSince = parseDate(headers["if-modified-since"]);
    if (modifiedSince !== undefined && modifiedSecond <= modifiedSince) return { kind: "not-modified" };
  }
  const range = headers["range"];
  if (range === undefined || !rangeApplies(headers["if-range"], content.etag, modifiedSecond)) return { kind: "whole" };
  return parseRange(range, content.sizeBytes);
}

/**
 * Parses a single byte range, whose numbers may have any size. Multiple ranges, other units and malformed values get the
 * whole content, as the standard allows; no model client requests multiple ranges.
 */
function parseRange(text: string, sizeBytes: number): Verdict {
  const specs = /^bytes[ \t]*=/i.test(text) ? text.slice(text.indexOf("=") + 1).split(",") : [];
  // A list may have empty elements, and a repeated header repeats its unit.
  const [spec, ...others] = new Set(specs.map((each) => each.trim().replace(/^bytes=/i, "")).filter(Boolean));
  const [, first = "", last = ""] = /^([0-9]*)[ \t]*-[ \t]*([0-9]*)$/.exec(spec ?? "") ?? [];
  if (others.length > 0 || (first === "" && last === "")) return { kind: "whole" };
  if (first === "") {
    if (Number(last) === 0) return { kind: "unsatisfiable" };
    const suffix = Math.min(Number(last), sizeBytes);
    // The suffix of an empty file is satisfiable, but `content-range` cannot express it.
    return suffix === 0 ? { kind: "whole" } : { kind: "part", position: sizeBytes - suffix, length: suffix };
  }
  // A number above 2^53 is rounded, but stays beyond the end of every file.
  const position = Number(first);
  if (last !== "" && Number(last) < position) return { kind: "whole" };
  if (position >= sizeBytes) return { kind: "unsatisfiable" };
  const end = last === "" ? sizeBytes : Math.min(Number(last) + 1, sizeBytes);
  return { kind: "part", position, length: end - position };
}

/** `If-Range`: the range applies only if the content is unchanged. */
function rangeApplies(ifRange: string | undefined, etag: string, modifiedSecond: number): boolean {
  if (ifRange === undefined) return true;
  if (ifRange.includes('"')) return ifRange.trim() === etag;
  return parseDate(ifRange) === modifiedSecond;
}

export function matchesAny(list: string, etag: string, comparison: "strong" | "weak"): boolean {
  if (list.trim() === "*") return true;
  for (const [, weak, tag] of list.matchAll(/(W\/)?("[^"]*")/g)) {
    if (tag === etag && (weak === undefined || comparison === "weak")) return true;
  }
  return false;
}

/** `Date.parse` alone would take "1" for a date, and the asctime form, which has no zone, for local time. */
function parseDate(text: string | undefined): number | undefined {
  if (text === undefined || !/\d\d:\d\d:\d\d/.test(text)) return undefined;
  const timeMs = Date.parse(/:\d\d \d{4}$/.test(text) ? `${text} GMT` : text);
  return Number.isNaN(timeMs) ? undefined : timeMs;
}

/** Quotes an under store's etag for HTTP, escaping characters that an entity tag cannot contain. */
export function quoteEtag(etag: string): string {
  const bare = etag.replace(/^W\//, "").replace(/^"(.*)"$/, "$1");
  return `"${bare.replace(/[^\x21\x23-\x7e]/g, (character) => encodeURIComponent(character))}"`;
}

export function httpDate(timeMs: number): string {
  return new Date(timeMs).toUTCString();
}
