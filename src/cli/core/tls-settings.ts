/** The section `tls` of the configuration, as the doors take it. */

import type { Config } from "../../base/config.ts";
import type { TlsOptions } from "../../io/tls/options.ts";

/** Undefined: this process speaks plain text. */
export function tlsOf(config: Config): TlsOptions | undefined {
  const { "tls.ca": ca, "tls.certificate": certificate, "tls.key": key, "tls.mode": mode = "require" } = config;
  if (mode === "off" || ca === undefined || certificate === undefined || key === undefined) return undefined;
  return { ca, certificate, key, mode, serverName: config["tls.serverName"] };
}
