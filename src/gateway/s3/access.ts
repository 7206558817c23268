/**
 * Authorizes an S3 request by its bucket and key. Other paths that it touches, such as a copy source or listing rows,
 * are checked by ../gateway-client.ts. As in S3, `AccessDenied` covers existing and missing keys alike.
 */

import type { Right } from "../../base/auth/access.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import type { Path } from "../../base/path.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { S3Caller } from "./auth/keys.ts";
import { objectPath } from "./object-names.ts";
import { S3Error } from "./s3-error.ts";

/** `key`: "" for the bucket itself. */
export function requireAccess({ identity }: S3Caller, request: HttpRequest, bucket: Path, key: string): void {
  // A key that is not a valid path does not exist for any caller.
  const path = key === "" ? bucket : objectPath(bucket, key);
  if (request.read !== undefined) request.read.path = path ?? bucket;
  if (identity === undefined || path === undefined) return;
  const isRead = request.method === "GET" || request.method === "HEAD";
  // Key listings are filtered and batch deletes are checked per key. Upload listings show everything.
  const isTagging = key === "" && request.query.has("tagging");
  const isBatchDelete = request.method === "POST" && request.query.has("delete");
  const isList = key === "" && !isTagging && (isRead ? !request.query.has("uploads") : isBatchDelete);
  const right: Right = isRead ? "read" : "write";
  // A copy also needs to read its source.
  if (!isList && request.headers["x-amz-copy-source"] === undefined) identity.declare(request, right, path);
  if (isList ? identity.maySee(path) : identity.mayDo(right, path)) return;
  // An alias has the permissions of its target, which the caller's client checks.
  if (isRead && key !== "" && mayHaveAlias(key) && identity.maySee(bucket)) return;
  const remedy = identity.isAnonymous ? "sign the request" : `an administrator can grant it to ${identity.name}`;
  throw new S3Error("AccessDenied", `Access Denied: this requires ${right} permission; ${remedy}.`);
}
