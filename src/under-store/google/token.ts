/**
 * Access tokens for Google Cloud Storage, from the mount's credentials or from Application Default Credentials:
 * `GOOGLE_APPLICATION_CREDENTIALS`, `gcloud auth application-default login`, or the service account of the machine or
 * pod. Google's library caches and refreshes them.
 */

import type GoogleAuthLibrary from "google-auth-library";
import type { AuthClient, AwsClientOptions, IdentityPoolClientOptions } from "google-auth-library";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { parseJson } from "../../base/lenient.ts";
import type { Clock } from "../../io/clock.ts";
import { OutboundAgents } from "../../io/outbound/agents.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";
import { AccessTokens, type TokenSource, type TokenUse } from "../object/access-tokens.ts";

const storage: TokenUse = {
  scope: "https://www.googleapis.com/auth/devstorage.read_write",
  remedy:
    "set GOOGLE_APPLICATION_CREDENTIALS, give the machine an account, or read a public bucket with anonymous=true",
};

/** The part of a credentials file that is inspected here. */
type Credentials = { readonly type: string } & Readonly<Record<string, string>>;
/** A client of the library, with the private helpers that make requests of their own. */
type Requester = Pick<AuthClient, "transporter"> & {
  readonly stsCredential?: Requester;
  readonly sourceClient?: Requester;
};

/**
 * `read` returns the current contents of a credentials file, or undefined to use the default credentials. Throws
 * `invalid` for a malformed file.
 */
export async function googleTokens(
  clock: Clock,
  outbound: OutboundSettings,
  read: () => Promise<string | undefined> = async () => undefined,
  use = storage,
): Promise<AccessTokens> {
  const credentials = async (): Promise<Credentials | undefined> => {
    const text = await read();
    return text === undefined ? undefined : withoutProgram(parseCredentials(text));
  };
  await credentials();
  const agents = new OutboundAgents({ outbound });
  return new AccessTokens({ clock, open: async () => openSource(await credentials(), agents, use) });
}

async function openSource(
  credentials: Credentials | undefined,
  agents: OutboundAgents,
  { scope, remedy }: TokenUse,
): Promise<TokenSource> {
  const refuse = (error: unknown): never => {
    throw isHeadpondError(error)
      ? error
      : refusal(error, credentials === undefined ? remedy : "check the key in option credentials");
  };
  const client = await (credentials === undefined ? defaultClient(scope) : clientOf(credentials, scope)).catch(refuse);
  useAgents(client as Requester, agents);
  return async () => {
    const { token } = await client.getAccessToken().catch(refuse);
    if (token) return token;
    throw new HeadpondError("denied", "Google gave no token for these credentials");
  };
}

/** Loaded on demand. The library is CommonJS, so in the bundled program it has only a default export. */
async function loadLibrary(): Promise<typeof GoogleAuthLibrary> {
  return (await import("google-auth-library")).default;
}

async function defaultClient(scope: string): Promise<AuthClient> {
  const { GoogleAuth, gaxios } = await loadLibrary();
  // The library asks the metadata service through this shared client, which would use the proxy.
  gaxios.instance.defaults.noProxy = [/./];
  // Storage needs no project, and the library would make requests to find one.
  return new GoogleAuth({ scopes: [scope], projectId: "unused" }).getClient();
}

async function clientOf(credentials: Credentials, scope: string): Promise<AuthClient> {
  const { AwsClient, IdentityPoolClient, JWT, UserRefreshClient } = await loadLibrary();
  const { type, client_email: email, private_key: key } = credentials;
  if (type === "service_account" && email && key) return new JWT({ email, key, scopes: [scope] });
  if (type === "authorized_user") {
    const { client_id: clientId, client_secret: clientSecret, refresh_token: refreshToken } = credentials;
    return new UserRefreshClient({ clientId, clientSecret, refreshToken } as Readonly<Record<string, string>>);
  }
  if (type !== "external_account") throw notCredentials();
  // `ExternalAccountClient.fromJSON` makes the same choice, but writes a warning into the log each time.
  const federated = { ...(credentials as unknown as AwsClientOptions & IdentityPoolClientOptions), scopes: [scope] };
  const isFromAws = federated.credential_source?.environment_id !== undefined;
  return isFromAws ? new AwsClient(federated) : new IdentityPoolClient(federated);
}

/** The library's `transporterOptions` do not reach the helpers. */
function useAgents({ transporter, stsCredential, sourceClient }: Requester, agents: OutboundAgents): void {
  transporter.defaults.agent = agents.forUrl;
  for (const helper of [stsCredential, sourceClient]) if (helper !== undefined) useAgents(helper, agents);
}

function parseCredentials(text: string): Credentials {
  const parsed = parseJson(text) as Credentials | null | undefined;
  if (/^(service_account|authorized_user|external_account)$/.test(parsed?.type ?? "")) return parsed as Credentials;
  throw notCredentials();
}

/** A user who may create a mount must not be able to run programs on the cluster's machines. */
function withoutProgram(credentials: Credentials): Credentials {
  const source = credentials["credential_source"] as { readonly executable?: unknown } | undefined;
  if (source?.executable === undefined) return credentials;
  throw new HeadpondError(
    "invalid",
    "option credentials names a program (credential_source.executable), which a mount may not run: use a token file or URL, or set GOOGLE_APPLICATION_CREDENTIALS on the machines",
  );
}

function notCredentials(): HeadpondError {
  return new HeadpondError(
    "invalid",
    "option credentials is not the key of a service account, a user or a federated identity: write file:/path/to/key.json",
  );
}

function refusal(error: unknown, remedy: string): HeadpondError {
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
  const detail = message.replace(/\. Browse to .*|\.$/s, "");
  // The token service is unreachable or overloaded.
  const isTemporary =
    answered === undefined
      ? /^(E[A-Z_]+|unavailable|timeout)$/.test(String(code)) && code !== "ENOENT"
      : answered >= 500 || answered === 429;
  if (isTemporary) return new HeadpondError("under-store", `no token from Google: ${detail}`, { cause: error });
  return new HeadpondError("denied", `no token from Google: ${detail}: ${remedy}`, { cause: error });
}
