/** The TLS duties of a role that has started: remembering the settings and revocations, and renewing the certificate. */

import type { Config } from "../base/config.ts";
import { CertificateRenewal } from "./certificate-renewal.ts";
import { saveRevoked } from "./revoked-record.ts";
import type { Runtime, Served } from "./serve.ts";
import { isJoined, type Role, rememberTls } from "./stored-tls.ts";

/** Call after the start, so that a process that could not lock the directory changes nothing. Closes `served` on failure. */
export async function withTls(served: Served, config: Config, role: Role, runtime: Runtime): Promise<Served> {
  try {
    rememberTls(config, role);
  } catch (error) {
    await served.close();
    throw error;
  }
  const { tls } = runtime.network;
  if (tls === undefined) return served;
  saveRevoked(config, role, runtime);
  const masters = isJoined(config, role) ? served.masters : undefined;
  const renewal = new CertificateRenewal({ ...runtime, tls, masters });
  renewal.start();
  const close = async (): Promise<void> => {
    await renewal.close();
    await served.close();
  };
  return { ...served, isTlsRequired: tls.options.mode !== "accept", close };
}
