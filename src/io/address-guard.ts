/**
 * Blocks under store connections to link-local and cloud metadata addresses. Those services hand out the machine's
 * credentials, so a user who can create a mount, or a server that redirects, could otherwise make this process fetch
 * them. The check applies to the address actually dialled: a name is resolved once, and rejected if any of its
 * addresses is blocked. Other private addresses are allowed, because many stores have one.
 */

import dns from "node:dns";
import net from "node:net";
import { HeadpondError } from "../base/errors.ts";

/** Like `dns.lookup` with `all`. */
export type Resolve = (
  host: string,
  options: dns.LookupAllOptions,
  callback: (error: NodeJS.ErrnoException | null, addresses: dns.LookupAddress[]) => void,
) => void;

/**
 * Link-local (RFC 3927, RFC 4291), also embedded in IPv6 (RFC 4291 2.5.5, RFC 6052, RFC 3056), and other metadata
 * addresses.
 */
const closed = new net.BlockList();
closed.addSubnet("169.254.0.0", 16, "ipv4");
closed.addSubnet("fe80::", 10, "ipv6");
closed.addSubnet("::a9fe:0", 112, "ipv6");
closed.addSubnet("64:ff9b::a9fe:0", 112, "ipv6");
closed.addSubnet("2002:a9fe::", 32, "ipv6");
// AWS and Google by IPv6; Alibaba; Azure.
closed.addAddress("fd00:ec2::254", "ipv6");
closed.addAddress("fd20:ce::254", "ipv6");
closed.addAddress("100.100.100.200", "ipv4");
closed.addAddress("168.63.129.16", "ipv4");

export function isLinkLocalOrMetadata(address: string): boolean {
  const [bare = ""] = address.split("%");
  const family = net.isIP(bare);
  return family !== 0 && closed.check(bare, family === 4 ? "ipv4" : "ipv6");
}

export class AddressGuard {
  readonly #isClosed: (address: string) => boolean;
  readonly #resolve: Resolve;

  /** Tests can replace the block list and the resolver. */
  constructor(options: { readonly isClosed?: (address: string) => boolean; readonly resolve?: Resolve } = {}) {
    this.#isClosed = options.isClosed ?? isLinkLocalOrMetadata;
    this.#resolve = options.resolve ?? ((host, how, callback) => dns.lookup(host, how, callback));
  }

  /** Throws `denied` for a blocked IP address. Host names are checked by `lookup`. */
  check(host: string): void {
    const bare = host.replace(/^\[|\]$/g, "");
    if (net.isIP(bare) !== 0 && this.#isClosed(bare)) throw refusal(bare);
  }

  /** For `net.connect`: fails with `denied` if any resolved address is blocked. */
  readonly lookup: net.LookupFunction = (host, options, callback) => {
    this.#resolve(host, { ...options, all: true }, (error, addresses) => {
      const found = error === null ? addresses.find(({ address }) => this.#isClosed(address)) : undefined;
      const [first] = addresses ?? [];
      if (error !== null || found !== undefined || first === undefined) {
        callback(error ?? (found === undefined ? notFound(host) : refusal(`${host} (${found.address})`)), []);
      } else if (options.all === true) callback(null, addresses);
      else callback(null, first.address, first.family);
    });
  };
}

function notFound(host: string): Error {
  return new Error(`${host} has no address`);
}

function refusal(what: string): HeadpondError {
  return new HeadpondError(
    "denied",
    `${what} is link-local or a cloud's metadata service, which under stores may not use; if this really is a store, set cluster.linkLocalStores: allowed`,
  );
}
