/**
 * Protects against cross-site request forgery. Browsers send a foreign page's requests with stored credentials, so a
 * change is refused unless its `Origin`, which a page cannot omit or forge, is this server's.
 *
 * With DNS rebinding, a foreign page's `Origin` does match. Such a page has no credentials, so a browser request
 * without credentials must also use a host name that an outsider cannot register.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { HttpRequest } from "./request.ts";

/**
 * Throws `denied`. Clients other than browsers send no `Origin`. `hasCredential`: the caller has verified a credential
 * that is not in the `Authorization` header, such as a session cookie.
 */
export function refuseCrossSiteRequest(
  { headers }: Pick<HttpRequest, "headers">,
  { hasCredential = false } = {},
): void {
  const { origin, host, authorization } = headers;
  if (origin === undefined || host === undefined) return;
  // A proxy may have rewritten `Host`, but no page can set this header.
  if (hasCredential && headers["sec-fetch-site"] === "same-origin") return;
  if (origin !== `http://${host}` && origin !== `https://${host}`) {
    throw new HeadpondError("denied", `a page of ${origin.slice(0, 128)} may not change anything here`);
  }
  if (hasCredential || authorization !== undefined || isOurs(host)) return;
  throw new HeadpondError(
    "denied",
    `a browser may not change anything here by the name ${host.slice(0, 128)}, which an outsider could control: use the IP address, or a token`,
  );
}

/** An IP address, a single-label name, or a reserved name (RFC 6761, RFC 6762, and ICANN's `internal`). */
function isOurs(host: string): boolean {
  const name = host.replace(/:\d+$/, "").replace(/\.$/, "").toLowerCase();
  return (
    name.startsWith("[") || /^[\d.]+$/.test(name) || !name.includes(".") || /\.(localhost|local|internal)$/.test(name)
  );
}
