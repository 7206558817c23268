/** Headers of HTTP that under stores need to understand. */

/** `Retry-After`, in seconds or as a date by the server's own clock. Undefined when absent or unreadable. */
export function retryAfterMs(
  headers: Readonly<Record<string, string | undefined>>,
  wallMs: number,
): number | undefined {
  const value = headers["retry-after"];
  if (value === undefined) return undefined;
  if (/^\s*\d{1,9}(\.\d+)?\s*$/.test(value)) return Math.round(Number(value) * 1000);
  const dateMs = Date.parse(value);
  const serverMs = Date.parse(headers["date"] ?? "");
  return Number.isNaN(dateMs) ? undefined : Math.max(0, dateMs - (Number.isNaN(serverMs) ? wallMs : serverMs));
}

export type ContentRange = { readonly first: number; readonly last: number; readonly totalBytes: number | undefined };

/** `bytes 0-9/100`, `bytes 0-9/*`. Undefined when it is not that. */
export function parseContentRange(value: string | undefined): ContentRange | undefined {
  const match = /^bytes\s+(\d{1,16})-(\d{1,16})\/(\d{1,16}|\*)$/i.exec(value?.trim() ?? "");
  if (match === null) return undefined;
  const [first, last] = [Number(match[1]), Number(match[2])];
  const totalBytes = match[3] === "*" ? undefined : Number(match[3]);
  return last < first || (totalBytes !== undefined && last >= totalBytes) ? undefined : { first, last, totalBytes };
}

/**
 * `Accept-Encoding` to get objects as they are stored: whoever says nothing takes any encoding (RFC 9110, 12.5.3). Google unpacks what was stored as gzip,
 * and then ignores ranges, unless gzip is accepted ("Transcoding of gzip-compressed files" in the documentation of Cloud Storage).
 */
export function acceptedCoding(hostname: string): string {
  return hostname.endsWith("googleapis.com") ? "gzip" : "identity";
}

/** Names a content by its time and size, where a store gives nothing better. */
export function timeEtag(modifiedMs: number, sizeBytes: number): string {
  return `time-${modifiedMs.toString(36)}-${sizeBytes.toString(36)}`;
}

/** How a content is encoded, in the order in which it was; `""`: not at all. */
export function contentCoding(headers: Readonly<Record<string, string | undefined>>): string {
  const codings = (headers["content-encoding"] ?? "").toLowerCase().split(",");
  return codings
    .map((coding) => coding.trim())
    .filter((coding) => coding !== "" && coding !== "identity")
    .join(",");
}

/** A date of HTTP as ms since 1970; 0 when absent or unreadable. */
export function httpDateMs(value: string | undefined): number {
  const parsed = Date.parse(value ?? "");
  return Number.isNaN(parsed) ? 0 : Math.max(0, parsed);
}
