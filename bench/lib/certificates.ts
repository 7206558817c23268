/** A private CA and one certificate for all nodes of a benchmark. */

import { readFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import { issue, makeAuthority } from "../../src/io/tls/authority.ts";
import type { NodeTlsOptions } from "../../src/io/tls/options.ts";

const days = 2;

/** The paths of its files, in `directory`. */
export async function makeCertificate(directory: string): Promise<NodeTlsOptions> {
  const nowMs = Date.now();
  const authority = await makeAuthority("bench", nowMs, days);
  const issued = await issue(authority, { names: ["localhost", "127.0.0.1"], use: "master", nowMs, days });
  const at = (name: string): string => join(directory, name);
  await writeFile(at("ca.pem"), authority.certificate);
  await writeFile(at("node.pem"), issued.certificate);
  await writeFile(at("node.key"), issued.key);
  return { ca: at("ca.pem"), certificate: at("node.pem"), key: at("node.key") };
}

/** Serves HTTPS if it gets a certificate. */
export function createWebServer(
  tls: Pick<NodeTlsOptions, "certificate" | "key"> | undefined,
  listener: http.RequestListener,
): http.Server {
  if (tls === undefined) return http.createServer(listener);
  return https.createServer({ cert: readFileSync(tls.certificate ?? ""), key: readFileSync(tls.key ?? "") }, listener);
}

/** The environment that turns TLS on in a master or worker. */
export function tlsEnvironment({ ca, certificate, key }: NodeTlsOptions): NodeJS.ProcessEnv {
  return { HEADPOND_TLS_CA: ca, HEADPOND_TLS_CERTIFICATE: certificate, HEADPOND_TLS_KEY: key };
}
