/** Recognizes the URL of a master's HTTP port in place of the masters' addresses. */

import { formatAddress } from "../../base/address.ts";
import { parseTunnelUrl } from "../../io/http/tunnel.ts";

/** The options of `connect` for it; undefined if `text` is not a URL. Throws `invalid`. */
export function tunnelEntryOf(text: string): { readonly via: string; readonly masters: readonly string[] } | undefined {
  if (!/^\s*https?:\/\//i.test(text)) return undefined;
  return { via: text.trim(), masters: [formatAddress(parseTunnelUrl(text).address)] };
}
