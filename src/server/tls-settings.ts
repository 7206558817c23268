/** Converts the configuration's `tls` section to TLS options. */

import type { Config } from "../base/config.ts";
import { nodeTlsProblems } from "../base/config-loader.ts";
import { HeadpondError } from "../base/errors.ts";
import type { NodeTlsOptions, TlsOptions } from "../io/tls/options.ts";

/** For a master or worker. Returns undefined if TLS is off. Throws `invalid` if it has a CA but no certificate. */
export function tlsOf(config: Config): NodeTlsOptions | undefined {
  const [problem] = nodeTlsProblems(config);
  if (problem !== undefined) throw new HeadpondError("invalid", `configuration: ${problem}`);
  const { "tls.certificate": certificate, "tls.key": key } = config;
  const tls = clientTlsOf(config);
  return tls === undefined || certificate === undefined || key === undefined ? undefined : { ...tls, certificate, key };
}

/** For a client, which may lack a certificate. Returns undefined if TLS is off. */
export function clientTlsOf(config: Config): TlsOptions | undefined {
  const { "tls.ca": ca, "tls.certificate": certificate, "tls.key": key, "tls.mode": mode = "require" } = config;
  if (mode === "off" || ca === undefined) return undefined;
  return { ca, certificate, key, mode, serverName: config["tls.serverName"] };
}
