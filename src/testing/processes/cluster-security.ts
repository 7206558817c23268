/** The chart's security for a test cluster: TLS, a worker certificate, and access control from the start. */

import { randomUUID } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Right } from "../../base/auth/access.ts";
import { parsePath } from "../../base/path.ts";
import { drawToken } from "../../cli/security/new-tokens.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";

export type ClusterSecurity = Awaited<ReturnType<typeof makeClusterSecurity>>;

export type Account = { readonly account: string; readonly id: string; readonly token: string };

/** Returns the settings of each role, and an administrator's credentials for the SDK and for commands. */
export async function makeClusterSecurity(directory: string, serverName = "cluster.internal") {
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 2);
  const tlsOf = async (name: string, use: "master" | "worker" | "client") => {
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
  const workerTls = await tlsOf("worker", "worker");
  const variablesOf = async (name: string, { ca, certificate, key }: typeof tls) => ({
    HEADPOND_TLS_CA: await fileOf("ca.pem", ca),
    HEADPOND_TLS_CERTIFICATE: await fileOf(`${name}.pem`, certificate),
    HEADPOND_TLS_KEY: await fileOf(`${name}.key`, key),
    HEADPOND_TLS_SERVER_NAME: serverName,
  });
  const onWorker = await variablesOf("worker", workerTls);
  return {
    master: { tls: await tlsOf("master", "master"), access: { initialTokenFile } },
    worker: { tls: workerTls },
    client: { token, tls },
    environment: { ...(await variablesOf("admin", tls)), HEADPOND_TOKEN: token },
    /** For a user's commands on a worker's machine, which connect with the worker's certificate. */
    environmentOf: (user: Account) => ({ ...onWorker, HEADPOND_TOKEN: user.token }),
  };
}

/** Creates a token, and grants its owner a permission on each path. */
export async function addAccount(
  admin: HeadpondClient,
  name: string,
  grants: Readonly<Record<string, Right>> = {},
): Promise<Account> {
  const { secret, credential } = drawToken();
  await admin.permissions.change({
    addCredentials: [{ ...credential, name }],
    grant: Object.entries(grants).map(([path, right]) => ({ to: name, right, path: parsePath(path) })),
  });
  return { account: name, id: credential.id, token: secret };
}
