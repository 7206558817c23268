/** Strict percent-encoding, for signatures, S3 paths and header parameters (RFC 8187). */

const unreserved = /^[A-Za-z0-9\-._~]*$/;

/** Encodes all but the unreserved characters of RFC 3986. `encodeURIComponent` leaves `!'()*` as they are. */
export function percentEncode(text: string): string {
  if (unreserved.test(text)) return text;
  return encodeURIComponent(text).replace(
    /[!'()*]/g,
    (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}
