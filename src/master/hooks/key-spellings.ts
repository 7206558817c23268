/**
 * Returns the possible spellings of an object key, which some senders URL-encode and others do not. A wrong guess costs
 * one request to the under store. With `hasPlus`, a plus may stand for a space.
 */
export function keySpellings(key: string, hasPlus = false): readonly string[] {
  if (!(hasPlus ? /[+%]/ : /%/).test(key)) return [key];
  try {
    const decoded = decodeURIComponent(hasPlus ? key.replaceAll("+", " ") : key);
    // MinIO also encodes slashes, which removes the ambiguity.
    return /%2f/i.test(key) && !key.includes("/") ? [decoded] : [...new Set([decoded, key])];
  } catch {
    return [key];
  }
}
