/**
 * The token issuer of the Kubernetes cluster in which a master runs (`access.serviceAccounts`). Its name is the `iss`
 * of the pod's own token. Its keys come from the API server, which shows them to every service account.
 */

import { readFile } from "node:fs/promises";
import { formatAddress } from "../base/address.ts";
import type { TokenIssuer } from "../base/auth/access.ts";
import { HeadpondError } from "../base/errors.ts";

const accountDirectory = "/var/run/secrets/kubernetes.io/serviceaccount";

/** Throws `invalid` outside a pod. */
export async function podIssuer(): Promise<TokenIssuer> {
  try {
    const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port = "443" } = process.env;
    if (host === undefined) throw new Error("KUBERNETES_SERVICE_HOST is not set");
    const tokenFile = `${accountDirectory}/token`;
    const [, claims = ""] = (await readFile(tokenFile, "utf8")).split(".");
    const { iss } = JSON.parse(Buffer.from(claims, "base64url").toString()) as { readonly iss?: unknown };
    if (typeof iss !== "string") throw new Error("the token names no issuer");
    const keys = `https://${formatAddress({ host, port: Number(port) })}/openid/v1/jwks`;
    const source = { keys, tokenFile, ca: `${accountDirectory}/ca.crt` };
    return { issuer: iss, audience: "headpond", name: "sub", groups: "groups", prefix: "pod:", ...source };
  } catch (cause) {
    const message = `access.serviceAccounts needs a pod that mounts its service account token: ${(cause as Error).message}`;
    throw new HeadpondError("invalid", message, { cause });
  }
}
