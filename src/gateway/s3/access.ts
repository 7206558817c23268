/**
 * Whether a caller may make a request of S3, by the bucket and key that it names. What else it touches, such as the source of a copy or the rows of a listing, is found
 * out where it is touched (../gateway-client.ts). S3 says `AccessDenied` of what is there and of what is not.
 */

import type { Right } from "../../base/auth/access.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import type { Path } from "../../base/path.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { S3Caller } from "./keys.ts";
import { objectPath } from "./object-names.ts";
import { S3Error } from "./s3-error.ts";

/** `key`: "" for the bucket itself. */
export function requireAccess({ door }: S3Caller, request: HttpRequest, bucket: Path, key: string): void {
  if (door === undefined) return;
  // No path can be such a key: nothing is there, for anybody.
  const path = key === "" ? bucket : objectPath(bucket, key);
  if (path === undefined) return;
  const isRead = request.method === "GET" || request.method === "HEAD";
  // Lists of keys show what he may see of them; one of uploads shows all, and one of removals is judged key by key.
  const isList = key === "" && (isRead ? !request.query.has("uploads") : request.query.has("delete"));
  const right: Right = isRead ? "read" : "write";
  if (isList ? door.maySee(path) : door.mayDo(right, path)) return;
  // What he may read is said by where an alias leads: the client of this door looks there.
  if (isRead && key !== "" && mayHaveAlias(key) && door.maySee(bucket)) return;
  const cure = door.isStranger ? "sign the request" : `an administrator can grant it to ${door.name}`;
  throw new S3Error("AccessDenied", `Access Denied: this takes the right to ${right}; ${cure}.`);
}
