/** Resolves the Azure account and credentials from a mount's URI, its options and the Azure CLI's variables. */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { AccessTokens } from "../object/access-tokens.ts";
import type { Environment, OptionReader } from "../options.ts";
import { rereading } from "../rereading.ts";
import type { AzureSettings } from "./blobs.ts";
import { type AzureConnection, type AzureCredentials, azureTokens, parseConnectionString } from "./credentials.ts";
import type { AzurePlace } from "./uri.ts";

/** `endpoint` is the mount option. Throws `invalid` for conflicting settings. */
export async function readAzureSettings(
  place: AzurePlace,
  options: OptionReader,
  endpoint: string | undefined,
  environment: Environment,
  clock: Clock,
): Promise<AzureSettings> {
  const given = await givenConnection(options);
  // The environment applies only if no option gives credentials.
  const usual = given === undefined ? usualConnection(environment) : {};
  const accountName = options.text("accountName") ?? nameIn(place.host) ?? given?.accountName ?? usual.accountName;
  const found =
    endpoint ?? (place.host && `https://${place.host}`) ?? given?.endpoint ?? usual.endpoint ?? endpointOf(accountName);
  if (found === undefined) {
    throw new HeadpondError(
      "invalid",
      `az://${place.container} does not say which account: set option accountName, or write az://${place.container}@account.blob.core.windows.net`,
    );
  }
  const name = accountName ?? nameIn(new URL(found).hostname);
  for (const other of [nameIn(place.host), given?.accountName]) {
    if (other === undefined || other === name) continue;
    throw new HeadpondError("invalid", `the mount names two accounts, ${name} and ${other}: leave one out`);
  }
  // Ignore credentials in the environment that belong to another account.
  const others = usual.accountName === undefined || usual.accountName === name ? usual : {};
  const tokens = azureTokens(clock, options.text("clientId"), await options.outbound());
  const isAnonymous = options.boolean("anonymous", false);
  const access = await rereading(clock, async (): Promise<AzureCredentials> => {
    if (isAnonymous) return { kind: "anonymous" };
    return credentialsOf((await givenConnection(options)) ?? others, name, tokens);
  });
  return { container: place.container, endpoint: found, access };
}

/** Undefined if no option gives credentials. */
async function givenConnection(options: OptionReader): Promise<AzureConnection | undefined> {
  const secrets = ["connectionString", "accountKey", "sasToken"];
  const found = secrets.filter((name) => options.text(name) !== undefined);
  if (options.boolean("anonymous", false)) found.push("anonymous");
  if (found.length > 1) {
    throw new HeadpondError("invalid", `options ${found.join(" and ")} exclude each other: give one of them`);
  }
  const [connectionString, accountKey, sasToken] = await Promise.all(secrets.map((name) => options.secret(name)));
  if (connectionString !== undefined) return parseConnectionString(connectionString);
  if (accountKey !== undefined) return { accountKey };
  if (sasToken !== undefined) return { sasToken };
  return found.length > 0 ? {} : undefined;
}

function usualConnection(environment: Environment): AzureConnection {
  const text = environment["AZURE_STORAGE_CONNECTION_STRING"];
  if (text) return parseConnectionString(text);
  const accountName = environment["AZURE_STORAGE_ACCOUNT"];
  const accountKey = environment["AZURE_STORAGE_KEY"];
  const sasToken = environment["AZURE_STORAGE_SAS_TOKEN"];
  return { ...(accountName && { accountName }), ...(accountKey && { accountKey }), ...(sasToken && { sasToken }) };
}

function credentialsOf(
  { accountKey, sasToken }: AzureConnection,
  accountName: string | undefined,
  tokens: AccessTokens,
): AzureCredentials {
  if (accountKey !== undefined) {
    const key = Buffer.from(accountKey, "base64");
    // Node skips invalid base64 characters, and Azure would only report a wrong signature.
    if (accountName !== undefined && key.length > 0 && key.toString("base64") === accountKey) {
      return { kind: "key", accountName, key };
    }
    const what = accountName === undefined ? "needs option accountName" : "is not valid base64: copy the complete key";
    throw new HeadpondError("invalid", `the account key ${what}`);
  }
  if (sasToken !== undefined) return { kind: "sas", query: sasToken.replace(/^\?/, "") };
  return { kind: "tokens", tokens };
}

function nameIn(host: string | undefined): string | undefined {
  return /^([a-z0-9]{3,24})\.blob\./.exec(host ?? "")?.[1];
}

function endpointOf(accountName: string | undefined): string | undefined {
  if (accountName === undefined) return undefined;
  if (/^[a-z0-9]{3,24}$/.test(accountName)) return `https://${accountName}.blob.core.windows.net`;
  throw new HeadpondError(
    "invalid",
    `${JSON.stringify(accountName)} is not a storage account name: use 3 to 24 lower-case letters and digits`,
  );
}
