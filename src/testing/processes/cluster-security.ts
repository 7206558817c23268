/** The chart's security for a test cluster on loopback: TLS, a worker certificate, and access control from the start. */

import { randomUUID } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { digestHex } from "../../io/hash/hash.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";

const serverName = "cluster.internal";

export type ClusterSecurity = Awaited<ReturnType<typeof makeClusterSecurity>>;

/** Returns the settings of each role, and an administrator's credentials for the SDK and for commands. */
export async function makeClusterSecurity(directory: string) {
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 2);
  const tlsOf = async (name: string, use: "part" | "worker" | "client") => {
    const { certificate, key } = await issue(authority, { names: [name, serverName], use, nowMs, days: 1 });
    return { ca: authority.certificate, certificate, key, serverName };
  };
  const fileOf = async (name: string, text: string): Promise<string> => {
    await writeFile(join(directory, name), text, { mode: 0o600 });
    return join(directory, name);
  };
  const token = `hp_first_${digestHex("sha256", randomUUID())}`;
  const initialTokenFile = await fileOf("admin-token", token);
  const tls = await tlsOf("admin", "client");
  return {
    master: { tls: await tlsOf("master", "part"), access: { initialTokenFile } },
    worker: { tls: await tlsOf("worker", "worker") },
    client: { token, tls },
    environment: {
      HEADPOND_TOKEN: token,
      HEADPOND_TLS_CA: await fileOf("ca.pem", tls.ca),
      HEADPOND_TLS_CERTIFICATE: await fileOf("admin.pem", tls.certificate),
      HEADPOND_TLS_KEY: await fileOf("admin.key", tls.key),
      HEADPOND_TLS_SERVER_NAME: serverName,
    },
  };
}
