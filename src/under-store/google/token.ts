/**
 * Access tokens for Google Cloud Storage, from the mount's credentials or from Application Default Credentials:
 * `GOOGLE_APPLICATION_CREDENTIALS`, `gcloud auth application-default login`, or the service account of the machine or
 * pod. Google's library caches and refreshes them.
 */

import type { IdentityPoolClientOptions } from "google-auth-library";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { AccessTokens, type TokenSource } from "../object/access-tokens.ts";

const scope = "https://www.googleapis.com/auth/devstorage.read_write";

/** The part of a credentials file that is inspected here. */
type Credentials = { readonly type: string } & Readonly<Record<string, string>>;

/**
 * `read` returns the current contents of a credentials file, or undefined to use the default credentials. Throws
 * `invalid` for a malformed file.
 */
export async function googleTokens(
  clock: Clock,
  read: () => Promise<string | undefined> = async () => undefined,
): Promise<AccessTokens> {
  const credentials = async (): Promise<Credentials | undefined> => {
    const text = await read();
    return text === undefined ? undefined : parseCredentials(text);
  };
  await credentials();
  return new AccessTokens({ clock, open: async () => openSource(await credentials()) });
}

async function openSource(credentials: Credentials | undefined): Promise<TokenSource> {
  const getToken = credentials === undefined ? await defaultSource() : await sourceOf(credentials);
  return async () => {
    try {
      const token = await getToken();
      if (token) return token;
    } catch (error) {
      throw refusal(error, credentials !== undefined);
    }
    throw new HeadpondError("denied", "Google gave no token for these credentials");
  };
}

type GetToken = () => Promise<string | null | undefined>;

async function defaultSource(): Promise<GetToken> {
  // Loaded on demand.
  const { GoogleAuth } = await import("google-auth-library");
  const auth = new GoogleAuth({ scopes: [scope] });
  return () => auth.getAccessToken();
}

async function sourceOf(credentials: Credentials): Promise<GetToken> {
  const { IdentityPoolClient, JWT, UserRefreshClient } = await import("google-auth-library");
  const { type, client_email: email, private_key: key } = credentials;
  if (type === "service_account" && email && key) {
    const client = new JWT({ email, key, scopes: [scope] });
    return async () => (await client.getAccessToken()).token;
  }
  if (type === "authorized_user") {
    const { client_id: clientId, client_secret: clientSecret, refresh_token: refreshToken } = credentials;
    const client = new UserRefreshClient({ clientId, clientSecret, refreshToken } as Readonly<Record<string, string>>);
    return async () => (await client.getAccessToken()).token;
  }
  if (type !== "external_account") throw notCredentials();
  const client = new IdentityPoolClient({ ...(credentials as unknown as IdentityPoolClientOptions), scopes: [scope] });
  return async () => (await client.getAccessToken()).token;
}

function parseCredentials(text: string): Credentials {
  try {
    const parsed = JSON.parse(text) as Credentials | null;
    if (/^(service_account|authorized_user|external_account)$/.test(parsed?.type ?? "")) return parsed as Credentials;
  } catch {
    // The parser's message would quote the secret.
  }
  throw notCredentials();
}

function notCredentials(): HeadpondError {
  return new HeadpondError(
    "invalid",
    "option credentials is not the key of a service account, a user or a federated identity: write file:/path/to/key.json",
  );
}

function refusal(error: unknown, areGiven: boolean): HeadpondError {
  const {
    status,
    response,
    code,
    message = "",
  } = error as {
    readonly status?: number;
    readonly response?: { readonly status?: number };
    readonly code?: string | number;
    readonly message?: string;
  };
  const answered = status ?? response?.status;
  const said = message.replace(/\. Browse to .*|\.$/s, "");
  // The token service is unreachable or overloaded.
  const isTemporary =
    answered === undefined ? /^E[A-Z]+$/.test(String(code)) && code !== "ENOENT" : answered >= 500 || answered === 429;
  if (isTemporary) return new HeadpondError("under-store", `no token from Google: ${said}`, { cause: error });
  const remedy = areGiven
    ? "check the key in option credentials"
    : "set GOOGLE_APPLICATION_CREDENTIALS, give the machine an account, or read a public bucket with anonymous=true";
  return new HeadpondError("denied", `no token from Google: ${said}: ${remedy}`, { cause: error });
}
