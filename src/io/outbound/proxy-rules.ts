/**
 * Decides which proxy a connection uses, from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. As in curl, the lower-case
 * variable wins, and an address range in `NO_PROXY` matches only hosts that are written as an address. This machine,
 * cloud metadata services and Kubernetes services are always reached directly.
 */

import net from "node:net";
import { unescape as percentDecode } from "node:querystring";
import { HeadpondError } from "../../base/errors.ts";
import { isLinkLocalOrMetadata } from "../address-guard.ts";

/** A server. An IPv6 `host` has no brackets. */
export type Origin = { readonly secure: boolean; readonly host: string; readonly port: number };

export type ProxySettings = {
  /** Unparsed, so that a malformed value fails only the connections that need it. */
  readonly http: string | undefined;
  readonly https: string | undefined;
  /** The entries of `NO_PROXY`, in lower case. */
  readonly direct: readonly string[];
};

export type ProxyServer = Origin & {
  /** The variable that names it. */
  readonly variable: string;
  /** For each request to the proxy. Contains its credentials. */
  readonly headers: Readonly<Record<string, string>>;
};

/** A proxy would reach its own machine or metadata service under these names, or could not resolve them. */
const alwaysDirect = [
  ...["localhost", "127.0.0.0/8", "::1", "0.0.0.0", "::"],
  // Google's metadata service, and the range of AWS's metadata and pod identity services.
  ...["metadata.google.internal", "metadata.goog", "fd00:ec2::/32"],
  ...["svc", "cluster.local"],
];

export function readProxySettings(environment: Readonly<Record<string, string | undefined>>): ProxySettings {
  const read = (name: string): string | undefined =>
    environment[name.toLowerCase()]?.trim() || environment[name]?.trim() || undefined;
  const direct = `${read("NO_PROXY") ?? ""},${environment["KUBERNETES_SERVICE_HOST"] ?? ""}`;
  return {
    http: read("HTTP_PROXY"),
    https: read("HTTPS_PROXY"),
    direct: direct.toLowerCase().match(/[^\s,;"']+/g) ?? [],
  };
}

/** Undefined for a direct connection. Throws `invalid` if the proxy's URL is malformed. */
export function proxyFor(settings: ProxySettings, origin: Origin): ProxyServer | undefined {
  const url = origin.secure ? settings.https : settings.http;
  if (url === undefined) return undefined;
  const host = origin.host.toLowerCase().replace(/\.$/, "");
  const isDirect = (entry: string): boolean => matches(entry, host, origin.port);
  if (isLinkLocalOrMetadata(host) || alwaysDirect.some(isDirect) || settings.direct.some(isDirect)) return undefined;
  return parseProxy(proxyVariable(origin), url);
}

export function proxyVariable({ secure }: Origin): string {
  return secure ? "HTTPS_PROXY" : "HTTP_PROXY";
}

export function originOf(url: URL): Origin {
  const secure = url.protocol === "https:";
  return { secure, host: url.hostname.replace(/^\[|\]$/g, ""), port: Number(url.port) || (secure ? 443 : 80) };
}

/** Entries are `*`, a domain (with all its subdomains), an address or a CIDR range. The first two may have a port. */
function matches(entry: string, host: string, port: number): boolean {
  const [, name = entry, entryPort] = /^(\[.*\]|[^:]*):(\d+)$/.exec(entry) ?? [];
  if (entryPort !== undefined && Number(entryPort) !== port) return false;
  if (name === "*") return true;
  if (net.isIP(host) !== 0) return isInRange(name.replace(/[[\]]/g, ""), host);
  const domain = name.replace(/^\*?\.|\.$/g, "");
  return host === domain || host.endsWith(`.${domain}`);
}

function isInRange(range: string, address: string): boolean {
  const [, first = "", bits] = /^([^/]+)(?:\/(\d+))?$/.exec(range) ?? [];
  if (net.isIP(first) === 0) return false;
  const bitsMax = net.isIPv4(first) ? 32 : 128;
  if (Number(bits ?? bitsMax) > bitsMax) return false;
  const list = new net.BlockList();
  list.addSubnet(first, Number(bits ?? bitsMax), familyOf(first));
  return list.check(address, familyOf(address));
}

function familyOf(address: string): net.IPVersion {
  return net.isIPv4(address) ? "ipv4" : "ipv6";
}

/** Errors do not quote the URL, which may contain a password. */
function parseProxy(variable: string, text: string): ProxyServer {
  const url = URL.parse(text.includes("://") ? text : `http://${text}`);
  if (url !== null && url.protocol !== "http:" && url.protocol !== "https:") {
    throw new HeadpondError("invalid", `${variable} names a ${url.protocol}// proxy: only http:// and https:// work`);
  }
  // An unescaped "/", "?" or "#" in a password would turn the user name into the host.
  if (url === null || `${url.pathname}${url.search}${url.hash}`.includes("@")) {
    const remedy = "write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with the password percent-encoded";
    throw new HeadpondError("invalid", `${variable} is not a URL: ${remedy}`);
  }
  const credentials = Buffer.from(`${percentDecode(url.username)}:${percentDecode(url.password)}`).toString("base64");
  const isAnonymous = url.username === "" && url.password === "";
  return { ...originOf(url), variable, headers: isAnonymous ? {} : { "proxy-authorization": `Basic ${credentials}` } };
}
