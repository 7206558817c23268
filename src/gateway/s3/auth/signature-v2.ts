/**
 * Presigned URLs with Signature Version 2 (AWS: "Query string request authentication alternative"). boto3 and the AWS
 * CLI 1 create them by default. The signature covers the method, the path, the expiry time, `Content-MD5`,
 * `Content-Type`, all `x-amz-…` values and the subresources, but not the host or other query parameters.
 */

import { hmacSha1 } from "../../../io/hash/hash.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import { S3Error } from "../s3-error.ts";

/** Query parameters that are signed. A parameter that selects another operation on the same path must be among them. */
const subresources = new Set([
  ...["accelerate", "acl", "analytics", "cors", "delete", "inventory", "lifecycle", "location", "logging", "metrics"],
  ...["notification", "object-lock", "partNumber", "policy", "replication", "requestPayment", "restore", "select"],
  ...["select-type", "tagging", "torrent", "uploadId", "uploads", "versionId", "versioning", "versions", "website"],
  ...["response-cache-control", "response-content-disposition", "response-content-encoding"],
  ...["response-content-language", "response-content-type", "response-expires"],
]);

/** `resource` is the encoded `/bucket/key`. Throws `InvalidArgument`. */
export function stringToSignV2(
  { method, headers, query }: Pick<HttpRequest, "method" | "headers" | "query">,
  resource: string,
): string {
  const amz = new Map<string, string[]>();
  for (const [given, value = ""] of [...Object.entries(headers), ...query]) {
    const name = given.toLowerCase();
    if (!name.startsWith("x-amz-")) continue;
    // With a line break, one value could stand for several signed ones.
    if (/\n/.test(name + value)) throw new S3Error("InvalidArgument", "An x-amz- parameter contains a line break.");
    amz.set(name, [...(amz.get(name) ?? []), value.trim()]);
  }
  const amzLines = [...amz].sort(byName).map(([name, values]) => `${name}:${values.join(",")}`);
  const selected = [...query]
    .filter(([name]) => subresources.has(name))
    .sort(byName)
    .map(([name, value]) => (value === "" ? name : `${name}=${value}`));
  const fixed = [method, headers["content-md5"] ?? "", headers["content-type"] ?? "", query.get("Expires") ?? ""];
  return [...fixed, ...amzLines, selected.length === 0 ? resource : `${resource}?${selected.join("&")}`].join("\n");
}

export function signV2(secretAccessKey: string, text: string): string {
  return Buffer.from(hmacSha1(secretAccessKey, text)).toString("base64");
}

function byName([a]: readonly [string, unknown], [b]: readonly [string, unknown]): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
