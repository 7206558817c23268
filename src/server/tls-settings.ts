/** Converts the configuration's `tls` section to TLS options. */

import type { Config } from "../base/config.ts";
import type { TlsOptions } from "../io/tls/options.ts";

/** Returns undefined if TLS is off. */
export function tlsOf(config: Config): TlsOptions | undefined {
  const { "tls.ca": ca, "tls.certificate": certificate, "tls.key": key, "tls.mode": mode = "require" } = config;
  if (mode === "off" || ca === undefined || certificate === undefined || key === undefined) return undefined;
  return { ca, certificate, key, mode, serverName: config["tls.serverName"] };
}
