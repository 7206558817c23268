/**
 * How requests to Azure Blob Storage are let in: signed by the account's key ("Authorize with Shared Key"), by a signature that somebody was given (SAS), or with a
 * token of Microsoft Entra ID, which Azure's own library finds as for every program there: workload identity, managed identity, variables, `az login`.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { hmacSha256 } from "../../io/hash/hash.ts";
import { AccessTokens, type TokenSource } from "../object/access-tokens.ts";
import type { ObjectRequest } from "../object/requests.ts";

export type AzureCredentials =
  | { readonly kind: "key"; readonly accountName: string; readonly key: Uint8Array }
  /** `query`: without a question mark. */
  | { readonly kind: "sas"; readonly query: string }
  | { readonly kind: "tokens"; readonly tokens: AccessTokens }
  | { readonly kind: "anonymous" };

/** What lets in now. */
export type AzureAccess = () => Promise<AzureCredentials>;

/** With the names and without a trailing slash: what a connection string says. */
export type AzureConnection = {
  readonly accountName?: string;
  readonly accountKey?: string;
  readonly sasToken?: string;
  readonly endpoint?: string;
};

const apiVersion = "2021-12-02";
const scope = "https://storage.azure.com/.default";
/** A token is asked for anew so long before it ends. */
const tokenMarginMs = 5 * 60_000;
/** Keys and signatures are looked at again so often: where they are kept, they may have been replaced. */
const secretAgeMaxMs = 60_000;
/** In the order in which they are signed; all in lower case. */
const signedHeaders = [
  ...["content-encoding", "content-language", "content-length", "content-md5", "content-type", "date"],
  ...["if-modified-since", "if-match", "if-none-match", "if-unmodified-since", "range"],
];

/** `AccountName=…;AccountKey=…;…` as the portal shows it. Throws `invalid`, without repeating it. */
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
  // Without a protocol it may still be a URL, which errors would show with the signature.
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

/** `read` gives keys and signatures as they are kept now; what was read last goes on while they cannot be had. Throws as `read` does at first. */
export async function azureAccess(clock: Clock, read: () => Promise<AzureCredentials>): Promise<AzureAccess> {
  let latest = await read();
  let readMs = clock.monotonicMs();
  return async () => {
    if (clock.monotonicMs() - readMs < secretAgeMaxMs) return latest;
    readMs = clock.monotonicMs();
    latest = await read().catch(() => latest);
    return latest;
  };
}

/** `clientId`: of the managed identity, where the machine has several. */
export function azureTokens(clock: Clock, clientId: string | undefined): AccessTokens {
  return new AccessTokens({ clock, open: () => openSource(clock, clientId) });
}

async function openSource(clock: Clock, clientId: string | undefined): Promise<TokenSource> {
  // Half a second and forty megabytes: only for those who use it.
  const { DefaultAzureCredential } = await import("@azure/identity");
  const credential = new DefaultAzureCredential(
    clientId === undefined ? {} : { managedIdentityClientId: clientId, workloadIdentityClientId: clientId },
  );
  let latest: { readonly token: string; readonly expiresOnTimestamp: number } | undefined;
  return async () => {
    if (latest !== undefined && latest.expiresOnTimestamp - clock.wallMs() > tokenMarginMs) return latest.token;
    try {
      latest = await credential.getToken(scope);
      return latest.token;
    } catch (error) {
      // Whoever gives tokens is away for a moment: this one is still good.
      if (latest !== undefined && latest.expiresOnTimestamp > clock.wallMs()) return latest.token;
      throw refusal(error, latest !== undefined);
    }
  };
}

/** `wasLetIn`: there has been a token before. */
function refusal(error: unknown, wasLetIn: boolean): HeadpondError {
  const { message, statusCode, errors } = error as {
    readonly message: string;
    readonly statusCode?: number;
    readonly errors?: readonly unknown[];
  };
  const isTemporary = wasLetIn || (statusCode !== undefined && (statusCode >= 500 || statusCode === 429));
  // Of several ways that were tried, each says in a paragraph that it is none.
  const said = errors === undefined ? message.replace(/\s+/g, " ").slice(0, 300) : "this machine has no identity there";
  if (isTemporary) return new HeadpondError("under-store", `no token from Azure: ${said}`, { cause: error });
  const cure =
    "give it one, or the mount accountKey, sasToken or connectionString, for public containers anonymous=true";
  return new HeadpondError("denied", `no token from Azure: ${said}: ${cure}`, { cause: error });
}

/** Adds what lets the request in; `body` has the length that it says. */
export async function letIntoAzure(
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
