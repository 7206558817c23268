/**
 * Settings for connections to servers outside the cluster: the proxies to use and the CAs to trust. The settings
 * are plain data, so they can be posted to other threads. Connections inside the cluster have none.
 */

import { type ProxySettings, readProxySettings } from "./proxy-rules.ts";
import type { AuthoritySource } from "./trust.ts";

export type OutboundSettings = {
  readonly proxies: ProxySettings;
  /** Trusted in addition to the CAs of Node and of the system. */
  readonly authorities: readonly AuthoritySource[];
};

/** Reads the standard proxy variables, `SSL_CERT_FILE` and `SSL_CERT_DIR`. Does no I/O. */
export function readOutboundSettings(environment: Readonly<Record<string, string | undefined>>): OutboundSettings {
  const directories = (environment["SSL_CERT_DIR"] ?? "").split(":").filter((path) => path !== "");
  const authorities = directories.map((source) => ({ name: "SSL_CERT_DIR", source }));
  const settings = { proxies: readProxySettings(environment), authorities };
  return withAuthority(settings, "SSL_CERT_FILE", environment["SSL_CERT_FILE"]);
}

/** Also trusts the CAs in `source`, if it is set. */
export function withAuthority(settings: OutboundSettings, name: string, source: string | undefined): OutboundSettings {
  return source ? { ...settings, authorities: [...settings.authorities, { name, source }] } : settings;
}
