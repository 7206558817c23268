/**
 * Azure URIs and option names, separate from the store so that parsing loads little code. Accepts the forms of other
 * tools: `az://container/prefix` with the account as an option (fsspec, rclone),
 * `az://container@account.blob.core.windows.net/prefix`, and likewise `abfs[s]://` and `wasb[s]://` (Hadoop, Spark,
 * Alluxio).
 */

import { HeadpondError } from "../../base/errors.ts";
import type { OptionTable } from "../options.ts";
import { checkKey } from "../under-store.ts";

export type AzurePlace = {
  readonly container: string;
  /** The mount's key prefix without surrounding slashes; `""` for the whole container. */
  readonly prefix: string;
  /** The blob host, such as `models.blob.core.windows.net`, if the URI has one. */
  readonly host: string | undefined;
};

/** Aliases of `az`. */
export const azureSchemes: readonly string[] = ["az", "abfs", "abfss", "wasb", "wasbs"];

export const azureOptions: OptionTable = {
  accountName: "text",
  accountKey: "secret",
  sasToken: "secret",
  connectionString: "secret",
  anonymous: "boolean",
  clientId: "text",
  endpoint: "text",
};

const advice =
  "write az://container/prefix with option accountName, or az://container@account.blob.core.windows.net/prefix";
/** "Naming and referencing containers, blobs, and metadata" in the documentation of Azure Storage. */
const containerPattern = /^(?:\$root|\$web|(?!.*--)[a-z0-9][a-z0-9-]{1,61}[a-z0-9])$/;
const hostPattern = /^([a-z0-9]{3,24})\.(?:blob|dfs)\.([a-z0-9.-]+)$/;

/** Throws `invalid` without quoting the URI, which may contain a secret. */
export function parseAzureUri(uri: string): AzurePlace {
  const [, authority = "", path = ""] = /^[a-z]+:\/\/([^/]*)\/?(.*)$/is.exec(uri) ?? [];
  if (/[?&]sig=/i.test(uri) || /:.*@/.test(authority)) {
    const message =
      "a URI of a mount is visible to all users: put the signature into option sasToken, a key into accountKey";
    throw new HeadpondError("invalid", message);
  }
  const [container = "", host, ...more] = authority.split("@");
  const account = host === undefined ? undefined : hostPattern.exec(host.toLowerCase());
  if (!containerPattern.test(container) || account === null || more.length > 0) {
    throw new HeadpondError("invalid", `the URI names no container of Azure: ${advice}`);
  }
  const prefix = path.replace(/\/+$/, "");
  checkKey(prefix);
  return { container, prefix, host: account === undefined ? undefined : `${account[1]}.blob.${account[2]}` };
}

export function formatAzureUri({ container, prefix, host }: AzurePlace): string {
  const authority = host === undefined ? container : `${container}@${host}`;
  return prefix === "" ? `az://${authority}` : `az://${authority}/${prefix}`;
}

/** Throws `invalid` for a name that Azure would alter: it turns backslashes into slashes and drops trailing dots. */
export function checkAzureName(objectKey: string): void {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is looked for.
  if (!/[\\\u0000-\u001f\u007f]|\.(?:\/|$)/.test(objectKey)) return;
  throw new HeadpondError(
    "invalid",
    `Azure cannot store ${JSON.stringify(objectKey)}: names must not contain a backslash or control characters, or end with a dot`,
  );
}
