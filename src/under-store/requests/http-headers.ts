/** Parses the HTTP headers that under stores depend on. */

/** `Retry-After`, given in seconds or as a date on the server's clock. Undefined if absent or malformed. */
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

/** Parses `bytes 0-9/100` or `bytes 0-9/*`. Undefined if malformed. */
export function parseContentRange(value: string | undefined): ContentRange | undefined {
  const match = /^bytes\s+(\d{1,16})-(\d{1,16})\/(\d{1,16}|\*)$/i.exec(value?.trim() ?? "");
  if (match === null) return undefined;
  const first = Number(match[1]);
  const last = Number(match[2]);
  const totalBytes = match[3] === "*" ? undefined : Number(match[3]);
  return last < first || (totalBytes !== undefined && last >= totalBytes) ? undefined : { first, last, totalBytes };
}

/**
 * The `Accept-Encoding` that returns objects as stored. Omitting the header would accept any encoding (RFC 9110,
 * 12.5.3). Unless gzip is accepted, Google decompresses gzip objects and ignores ranges ("Transcoding of
 * gzip-compressed files" in the Cloud Storage documentation).
 */
export function acceptedCoding(hostname: string): string {
  return hostname.endsWith("googleapis.com") ? "gzip" : "identity";
}

/** A substitute etag from modification time and size, for stores that provide none. */
export function timeEtag(modifiedMs: number, sizeBytes: number): string {
  return `time-${modifiedMs.toString(36)}-${sizeBytes.toString(36)}`;
}

/** The content codings in the order applied; `""` if there are none. */
export function contentCoding(headers: Readonly<Record<string, string | undefined>>): string {
  const codings = (headers["content-encoding"] ?? "").toLowerCase().split(",");
  return codings
    .map((coding) => coding.trim())
    .filter((coding) => coding !== "" && coding !== "identity")
    .join(",");
}

/** An HTTP date as ms since 1970; 0 if absent or malformed. */
export function httpDateMs(value: string | undefined): number {
  const parsed = Date.parse(value ?? "");
  return Number.isNaN(parsed) ? 0 : Math.max(0, parsed);
}
