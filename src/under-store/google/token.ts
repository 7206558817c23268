/**
 * Tokens for Google Cloud Storage, found as all programs of Google's find them: by the file that `GOOGLE_APPLICATION_CREDENTIALS` names, the user's own
 * (`gcloud auth application-default login`), or the account of the machine or pod. A mount may name others. Google's library keeps them and renews them in time.
 */

import type { IdentityPoolClientOptions } from "google-auth-library";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { AccessTokens, type TokenSource } from "../object/access-tokens.ts";

const scope = "https://www.googleapis.com/auth/devstorage.read_write";

/** What files of credentials hold, as far as it is looked at here. */
type Credentials = { readonly type: string } & Readonly<Record<string, string>>;

/**
 * `read`: gives what a file of credentials holds, as it is now; absent, or nothing given: what Google's library finds. Throws `invalid` when it is no such thing.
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
  // Only for those who use it.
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
    // The parser's message would repeat what is secret.
  }
  throw notCredentials();
}

function notCredentials(): HeadpondError {
  return new HeadpondError(
    "invalid",
    "option credentials is no key of a service account, a user or a federated identity: write file:/path/to/key.json",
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
  // Whoever gives tokens is away, or busy: it will be back.
  const isTemporary =
    answered === undefined ? /^E[A-Z]+$/.test(String(code)) && code !== "ENOENT" : answered >= 500 || answered === 429;
  if (isTemporary) return new HeadpondError("under-store", `no token from Google: ${said}`, { cause: error });
  const cure = areGiven
    ? "check the key in option credentials"
    : "set GOOGLE_APPLICATION_CREDENTIALS, give the machine an account, or read a public bucket with anonymous=true";
  return new HeadpondError("denied", `no token from Google: ${said}: ${cure}`, { cause: error });
}
