/**
 * Tells requests that a foreign web page has caused. A browser on the server's machine is a local process, and sends a
 * page's requests with its stored credentials. A page cannot omit or forge `Origin` and the `Sec-Fetch` headers.
 *
 * With DNS rebinding, a foreign page has the server's origin. Such a page has no credentials, so a browser's request
 * without credentials must also use a host name that an outsider cannot register.
 */

import { HeadpondError } from "../../base/errors.ts";

type Request = { readonly headers: Readonly<Record<string, string | undefined>> };

/** Throws `denied` for a change that a foreign page asks for. `hasCredential`: the server verifies one. */
export function refuseCrossSiteRequest(request: Request, { hasCredential = false } = {}): void {
  const { origin, "sec-fetch-site": site } = request.headers;
  // A proxy may have rewritten `Host`.
  if (origin === undefined || (hasCredential && site === "same-origin")) return;
  const foreign = foreignPage(request);
  if (foreign !== undefined) throw new HeadpondError("denied", `${foreign}, which may not change anything here`);
  const name = hasCredential ? undefined : foreignName(request);
  if (name !== undefined) throw new HeadpondError("denied", `${name}: use the IP address, or a token`);
}

/** Describes a request from a page of another origin. A link that a person follows is none. */
export function foreignPage({ headers }: Request): string | undefined {
  const { origin, host, "sec-fetch-site": site } = headers;
  if (origin !== undefined) {
    const isOwn = origin === `http://${host}` || origin === `https://${host}`;
    return isOwn ? undefined : `the request comes from a page of ${origin.slice(0, 128)}`;
  }
  const isEmbedded = (site === "cross-site" || site === "same-site") && headers["sec-fetch-dest"] !== "document";
  return isEmbedded ? "the request comes from a page of another origin" : undefined;
}

/** Describes a browser's request by a host name that an outsider could control. */
export function foreignName({ headers }: Request): string | undefined {
  const { host } = headers;
  if (host === undefined || !isBrowser(headers) || isOurs(host)) return undefined;
  return `a browser asks by the name ${host.slice(0, 128)}, which an outsider could control`;
}

/**
 * Over plain HTTP, a browser's read has neither `Origin` nor `Sec-Fetch` headers. A page can change `Accept-Language`,
 * but not remove it. Node's `fetch` sends that too, with `Sec-Fetch-Mode` but without `Sec-Fetch-Site`.
 */
function isBrowser(headers: Request["headers"]): boolean {
  if (headers["origin"] !== undefined || headers["sec-fetch-site"] !== undefined) return true;
  if (headers["user-agent"]?.startsWith("Mozilla/") === true) return true;
  return headers["accept-language"] !== undefined && headers["sec-fetch-mode"] === undefined;
}

/** An IP address, a single-label name, or a reserved name (RFC 6761, RFC 6762, and ICANN's `internal`). */
function isOurs(host: string): boolean {
  const name = host.replace(/:\d+$/, "").replace(/\.$/, "").toLowerCase();
  return (
    name.startsWith("[") || /^[\d.]+$/.test(name) || !name.includes(".") || /\.(localhost|local|internal)$/.test(name)
  );
}
