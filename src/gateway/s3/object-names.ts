/**
 * Maps buckets and keys to paths. A bucket is a directory below the gateway's root, and a key is the path below it. A
 * key with a trailing slash is a directory.
 *
 * Not every S3 key is a valid path: there are no empty, `.` or `..` segments (`a//b`, `/a`), no NUL, no segments over
 * 255 bytes, and no file and directory with the same name (`x` and `x/y`). Reads of such keys report a missing object,
 * and writes report the reason.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { joinPath, nameBytesMax, type Path, parsePath } from "../../base/path.ts";
import { S3Error } from "./s3-error.ts";
import { decodeUri, encodeUriPath } from "./uri-encoding.ts";

export type S3Target = {
  /** "" for the service itself. */
  readonly bucket: string;
  /** "" for the bucket itself. */
  readonly key: string;
  /** The request path in the form that is signed. */
  readonly canonicalPath: string;
};

/** `host` is the request's Host header. `BUCKET.domain` selects virtual-hosted-style addressing. */
export function readTarget(rawPath: string, host: string | undefined, domain: string): S3Target {
  const path = decodeUri(rawPath);
  const canonicalPath = encodeUriPath(path);
  const bucketOfHost = bucketIn(host, domain);
  if (bucketOfHost !== undefined) return { bucket: bucketOfHost, key: path.slice(1), canonicalPath };
  const slash = path.indexOf("/", 1);
  if (slash === -1) return { bucket: path.slice(1), key: "", canonicalPath };
  return { bucket: path.slice(1, slash), key: path.slice(slash + 1), canonicalPath };
}

function bucketIn(host: string | undefined, domain: string): string | undefined {
  if (host === undefined) return undefined;
  const end = /:[0-9]+$/.test(host) ? host.lastIndexOf(":") : host.length;
  const begin = end - domain.length;
  if (begin < 2 || host[begin - 1] !== "." || host.slice(begin, end).toLowerCase() !== domain) return undefined;
  return host.slice(0, begin - 1);
}

/** Returns undefined if the name is not a valid directory name. */
export function bucketPath(root: Path, bucket: string): Path | undefined {
  return bucket.includes("/") ? undefined : pathOf(root, bucket);
}

/** Returns undefined if the key is not a valid path. */
export function objectPath(bucket: Path, key: string): Path | undefined {
  return pathOf(bucket, key.endsWith("/") ? key.slice(0, -1) : key);
}

/** Like `objectPath`, but throws the reason: `InvalidArgument` or `KeyTooLongError`. */
export function writablePath(bucket: Path, key: string): Path {
  const path = objectPath(bucket, key);
  if (path !== undefined) return path;
  if (key.split("/").some((part) => Buffer.byteLength(part) > nameBytesMax)) {
    throw new S3Error("KeyTooLongError", `A part of the key, between slashes, has more than ${nameBytesMax} bytes.`);
  }
  throw new S3Error(
    "InvalidArgument",
    `${JSON.stringify(key)} cannot be stored: keys are paths here, without empty, "." or ".." parts.`,
  );
}

export function nameConflict(cause: unknown): S3Error {
  const message = "A file and a directory cannot have the same name here: x and x/y exclude each other.";
  return new S3Error("InvalidRequest", message, { cause });
}

function pathOf(parent: Path, relative: string): Path | undefined {
  if (relative === "") return undefined;
  try {
    const joined = joinPath(parent, relative);
    // Parsing drops empty and `.` parts, and rejects `..`.
    return parsePath(joined) === joined ? joined : undefined;
  } catch (error) {
    if (isHeadpondError(error, "invalid")) return undefined;
    throw error;
  }
}
