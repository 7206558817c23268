/**
 * What is said of a container on Azure, apart from its store. It is named as other programs do it: `az://container/prefix`, with the account beside it (fsspec, rclone); with the account in it
 * `az://container@account.blob.core.windows.net/prefix`, or `abfs[s]://` and `wasb[s]://` likewise (Hadoop, Spark, Alluxio).
 */

import { HeadpondError } from "../../base/errors.ts";
import type { OptionTable } from "../options.ts";
import { checkKey } from "../under-store.ts";

export type AzurePlace = {
  readonly container: string;
  /** Of the mount inside the container, without slashes around it; `""`: the whole container. */
  readonly prefix: string;
  /** Of the account's blobs, e.g. `models.blob.core.windows.net`; undefined: the URI does not say. */
  readonly host: string | undefined;
};

/** Schemes that mean the same as `az`. */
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

/** Throws `invalid`, without repeating what may be a secret. */
export function parseAzureUri(uri: string): AzurePlace {
  const [, authority = "", path = ""] = /^[a-z]+:\/\/([^/]*)\/?(.*)$/is.exec(uri) ?? [];
  if (/[?&]sig=/i.test(uri) || /:.*@/.test(authority)) {
    const message =
      "a URI of a mount is shown to everybody: put the signature into option sasToken, a key into accountKey";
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

/** What Azure would keep under another name: it takes a backslash for a slash, and drops dots at the end of a part. Throws `invalid`. */
export function checkAzureName(objectKey: string): void {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is looked for.
  if (!/[\\\u0000-\u001f\u007f]|\.(?:\/|$)/.test(objectKey)) return;
  throw new HeadpondError(
    "invalid",
    `Azure cannot keep ${JSON.stringify(objectKey)}: no name there has a backslash or control characters, or ends with a dot`,
  );
}
