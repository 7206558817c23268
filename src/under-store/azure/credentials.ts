/**
 * Authenticates requests to Azure Blob Storage with the account key ("Authorize with Shared Key"), a shared access
 * signature (SAS), or a Microsoft Entra ID token from Azure's default credential chain: workload identity, managed
 * identity, environment variables, `az login`.
 */

import type { HttpClient } from "@azure/core-rest-pipeline";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { hmacSha256 } from "../../io/hash/hash.ts";
import { OutboundAgents } from "../../io/outbound/agents.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";
import { AccessTokens, type TokenSource, type TokenUse } from "../object/access-tokens.ts";
import type { ObjectRequest } from "../object/requests.ts";

export type AzureCredentials =
  | { readonly kind: "key"; readonly accountName: string; readonly key: Uint8Array }
  /** `query` has no leading question mark. */
  | { readonly kind: "sas"; readonly query: string }
  | { readonly kind: "tokens"; readonly tokens: AccessTokens }
  | { readonly kind: "anonymous" };

/** Returns the current credentials. */
export type AzureAccess = () => Promise<AzureCredentials>;

/** The fields of a connection string. The endpoint has no trailing slash. */
export type AzureConnection = {
  readonly accountName?: string;
  readonly accountKey?: string;
  readonly sasToken?: string;
  readonly endpoint?: string;
};

const apiVersion = "2021-12-02";
const storage: TokenUse = {
  scope: "https://storage.azure.com/.default",
  remedy: "give it one, or the mount accountKey, sasToken or connectionString, for public containers anonymous=true",
};
/** A token is refreshed this long before it expires. */
const tokenMarginMs = 5 * 60_000;
/** Lower case, in signing order. */
const signedHeaders = [
  ...["content-encoding", "content-language", "content-length", "content-md5", "content-type", "date"],
  ...["if-modified-since", "if-match", "if-none-match", "if-unmodified-since", "range"],
];

/** Parses `AccountName=…;AccountKey=…;…`. Throws `invalid` without quoting the secret. */
export function parseConnectionString(text: string): AzureConnection {
  const fields = new Map<string, string>();
  for (const part of text.split(";")) {
    const at = part.indexOf("=");
    if (at > 0) fields.set(part.slice(0, at).trim().toLowerCase(), part.slice(at + 1).trim());
  }
  const [accountName, accountKey, sas] = ["accountname", "accountkey", "sharedaccesssignature"].map((name) =>
    fields.get(name),
  );
  const suffix = fields.get("endpointsuffix") ?? "core.windows.net";
  const protocol = fields.get("defaultendpointsprotocol") ?? "https";
  const endpoint = fields.get("blobendpoint") ?? (accountName && `${protocol}://${accountName}.blob.${suffix}`);
  if (!endpoint) {
    const message =
      "option connectionString names no account: copy it from the account's access keys in Azure's portal";
    throw new HeadpondError("invalid", message);
  }
  // Without a protocol it may still parse as a URL, and later errors would print it with the signature.
  if (!/^https?:\/\//i.test(endpoint) || !URL.canParse(endpoint)) {
    throw new HeadpondError(
      "invalid",
      "BlobEndpoint in option connectionString is not a URL: write http://host:port or https://host",
    );
  }
  return {
    endpoint: endpoint.replace(/\/+$/, ""),
    ...(accountName && { accountName }),
    ...(accountKey && { accountKey }),
    ...(sas && { sasToken: sas }),
  };
}

/** `clientId` selects a managed identity if the machine has several. */
export function azureTokens(
  clock: Clock,
  clientId: string | undefined,
  outbound: OutboundSettings,
  use = storage,
): AccessTokens {
  return new AccessTokens({ clock, open: () => openSource(clock, clientId, outbound, use) });
}

async function openSource(
  clock: Clock,
  clientId: string | undefined,
  outbound: OutboundSettings,
  { scope, remedy }: TokenUse,
): Promise<TokenSource> {
  // Loaded on demand, because the import costs 0.5 s and 40 MB.
  const { DefaultAzureCredential } = await import("@azure/identity");
  const credential = new DefaultAzureCredential({
    httpClient: await tokenClient(outbound),
    ...(clientId === undefined ? {} : { managedIdentityClientId: clientId, workloadIdentityClientId: clientId }),
  });
  let latest: { readonly token: string; readonly expiresOnTimestamp: number } | undefined;
  return async () => {
    if (latest !== undefined && latest.expiresOnTimestamp - clock.wallMs() > tokenMarginMs) return latest.token;
    try {
      latest = await credential.getToken(scope);
      return latest.token;
    } catch (error) {
      // The token service is unavailable, but the current token is still valid.
      if (latest !== undefined && latest.expiresOnTimestamp > clock.wallMs()) return latest.token;
      throw refusal(error, latest !== undefined, remedy);
    }
  };
}

/** Replaces the library's choice of proxy, which knows no address ranges and includes the metadata service. */
async function tokenClient(outbound: OutboundSettings): Promise<HttpClient> {
  const client = (await import("@azure/core-rest-pipeline")).createDefaultHttpClient();
  const agents = new OutboundAgents({ outbound });
  return {
    sendRequest: (request) =>
      client.sendRequest(Object.assign(request, { agent: agents.forUrl(new URL(request.url)) })),
  };
}

function refusal(error: unknown, hadToken: boolean, remedy: string): HeadpondError {
  const { message, statusCode, errors } = error as {
    readonly message: string;
    readonly statusCode?: number;
    readonly errors?: readonly unknown[];
  };
  const isTemporary = hadToken || (statusCode !== undefined && (statusCode >= 500 || statusCode === 429));
  // An aggregate error has a paragraph for each credential source that was tried.
  const detail =
    errors === undefined ? message.replace(/\s+/g, " ").slice(0, 300) : "this machine has no identity there";
  if (isTemporary) return new HeadpondError("under-store", `no token from Azure: ${detail}`, { cause: error });
  return new HeadpondError("denied", `no token from Azure: ${detail}: ${remedy}`, { cause: error });
}

/** Adds the version, date and authorization to a request. */
export async function authenticateToAzure(
  request: ObjectRequest,
  credentials: AzureCredentials,
  clock: Clock,
): Promise<ObjectRequest> {
  const headers: Record<string, string> = {
    ...request.headers,
    "x-ms-version": apiVersion,
    "x-ms-date": new Date(clock.wallMs()).toUTCString(),
  };
  const url = new URL(request.url);
  switch (credentials.kind) {
    case "anonymous":
      break;
    case "sas":
      url.search = `${url.search === "" ? "" : `${url.search.slice(1)}&`}${credentials.query}`;
      break;
    case "tokens":
      headers["authorization"] = `Bearer ${await credentials.tokens.get()}`;
      break;
    case "key": {
      const { accountName, key } = credentials;
      const length = request.body instanceof Uint8Array && request.body.length > 0 ? String(request.body.length) : "";
      const text = textToSign(request.method, url, { ...headers, "content-length": length }, accountName);
      headers["authorization"] = `SharedKey ${accountName}:${Buffer.from(hmacSha256(key, text)).toString("base64")}`;
      break;
    }
    default:
      credentials satisfies never;
  }
  return { ...request, url, headers };
}

function textToSign(method: string, url: URL, headers: Readonly<Record<string, string>>, accountName: string): string {
  const own = Object.entries(headers)
    .filter(([name]) => name.startsWith("x-ms-"))
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([name, value]) => `${name}:${value}\n`);
  const query = [...url.searchParams].sort(([a], [b]) => (a < b ? -1 : 1)).map(([name, value]) => `\n${name}:${value}`);
  const resource = `/${accountName}${url.pathname}${query.join("")}`;
  return `${[method, ...signedHeaders.map((name) => headers[name] ?? "")].join("\n")}\n${own.join("")}${resource}`;
}
