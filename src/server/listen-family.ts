/**
 * Makes listeners on `0.0.0.0` accept IPv6 as well where that is the only way to reach the node. Elsewhere they stay on
 * IPv4, because a machine's firewall may not cover IPv6.
 */

import { isIPv6 } from "node:net";
import { networkInterfaces } from "node:os";
import type { Address } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { isLinkLocalOrMetadata } from "../io/address-guard.ts";

/** `addresses` are this machine's, without loopback. */
export function withListenFamily(config: Config, addresses: readonly string[] = ownAddresses()): Config {
  const member = config["journal.raft.members"][config["master.id"]]?.host;
  const advertised = [config["master.advertise"], config["worker.advertise"], member];
  if (!advertised.some((host) => isIPv6(host ?? "")) && wildcardHost(addresses) !== "::") return config;
  const widened = Object.entries(config)
    .filter(([, value]) => (value as Partial<Address> | undefined)?.host === "0.0.0.0")
    .map(([key, value]) => [key, { ...(value as Address), host: "::" }]);
  return { ...config, ...Object.fromEntries(widened) } as Config;
}

/** The host that stands for all interfaces: `::` on an IPv6-only machine. */
export function wildcardHost(addresses: readonly string[] = ownAddresses()): string {
  // IPv6 pods on EKS also have a link-local IPv4 address.
  const routable = addresses.filter((address) => !isLinkLocalOrMetadata(address));
  return routable.length > 0 && routable.every(isIPv6) ? "::" : "0.0.0.0";
}

function ownAddresses(): string[] {
  try {
    const all = Object.values(networkInterfaces()).flatMap((entries) => entries ?? []);
    return all.filter(({ internal }) => !internal).map(({ address }) => address);
  } catch {
    // Some sandboxes forbid the netlink socket that this needs.
    return [];
  }
}
