/**
 * Determines the URL at which the client reaches this server, from `Forwarded` (RFC 7239) or `X-Forwarded-*`. Each
 * proxy appends its value, so the first one is the client's. A proxy that sets no header is invisible, so responses
 * avoid absolute URLs where they can.
 */

type Headers = Readonly<Record<string, string | undefined>>;

const hostPattern = /^(?:\[[0-9a-f:.]+\]|[a-z0-9._-]+)(?::[0-9]{1,5})?$/i;
const prefixPattern = /^(?:\/[\w.~%!$&'()*+,;=:@-]+)+$/;

/** Returns `https://host:port/prefix`, without a trailing slash. */
export function publicAddress(headers: Headers): string {
  const forwarded = parametersOf(first(headers["forwarded"]));
  const scheme = [forwarded.get("proto"), first(headers["x-forwarded-proto"]), first(headers["x-forwarded-scheme"])]
    .map((text) => text?.toLowerCase())
    .find((text) => text === "http" || text === "https");
  const host = [forwarded.get("host"), first(headers["x-forwarded-host"]), headers["host"]].find(
    (text) => text !== undefined && hostPattern.test(text),
  );
  return `${scheme ?? "http"}://${withPort(host ?? "localhost", headers)}${prefixOf(headers["x-forwarded-prefix"])}`;
}

/** Some proxies send the port in a separate header. 80 and 443 are implied by the scheme. */
function withPort(host: string, headers: Headers): string {
  const port = first(headers["x-forwarded-port"]);
  if (port === undefined || !/^[0-9]{1,5}$/.test(port) || port === "80" || port === "443") return host;
  return /:[0-9]+$/.test(host.replace(/^\[.*\]/, "")) ? host : `${host}:${port}`;
}

/** Each proxy that strips a prefix lists it, outermost first. */
function prefixOf(text: string | undefined): string {
  const prefixes = (text ?? "").split(",").map((part) => part.trim().replace(/\/+$/, ""));
  return prefixes.filter((prefix) => prefixPattern.test(prefix)).join("");
}

function first(list: string | undefined): string | undefined {
  const text = list?.split(",")[0]?.trim();
  return text === "" ? undefined : text;
}

/** `for=1.2.3.4;host="h:1";proto=https` */
function parametersOf(element: string | undefined): ReadonlyMap<string, string> {
  const pairs = [...(element ?? "").matchAll(/([a-z]+)=(?:"([^"]*)"|([^;"]*))/gi)];
  return new Map(pairs.map(([, name, quoted, plain]) => [String(name).toLowerCase(), (quoted ?? plain ?? "").trim()]));
}
