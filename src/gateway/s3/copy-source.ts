/** Opens the source of a copy, given by the `x-amz-copy-source…` headers. */

import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { judge } from "../../io/http/conditions.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { preconditionFailed, quoted } from "./conditions.ts";
import { emptyEtag, objectEtag, type StoredObject } from "./object-facts.ts";
import { type OpenObject, openObject, refuseWeightsOfAlias } from "./object-lookup.ts";
import { bucketPath, objectPath } from "./object-names.ts";
import { noSuchKey, S3Error } from "./s3-error.ts";
import { decodeUri } from "./uri-encoding.ts";

type Headers = Readonly<Record<string, string | undefined>>;

export type CopySource = OpenObject & {
  readonly path: Path;
  /** The requested range. */
  readonly position: number;
  readonly length: number;
};

/** Throws `NoSuchKey`, `PreconditionFailed`, `InvalidArgument`, `not-found`. */
export async function openCopySource(client: GatewayClient, root: Path, headers: Headers): Promise<CopySource> {
  const { path, key } = readSourceName(root, headers);
  // A directory has no data to copy, and a file's key has no trailing slash.
  if (key.endsWith("/")) throw noSuchKey(key);
  const object = await openObject(client, path);
  refuseWeightsOfAlias(path, object);
  requireSourceConditions(headers, object.etag, object.stored);
  return { ...object, path, ...rangeOf(headers["x-amz-copy-source-range"], object.stored.sizeBytes) };
}

/** For a copy that needs no data, whose source may be a directory. Throws like `openCopySource`. */
export async function statCopySource(client: GatewayClient, root: Path, headers: Headers): Promise<FileStatus> {
  const { path, key } = readSourceName(root, headers);
  const status = await client.stat(path);
  if (status.kind !== (key.endsWith("/") ? "directory" : "file")) throw noSuchKey(key);
  requireSourceConditions(headers, status.kind === "file" ? objectEtag(status) : `"${emptyEtag}"`, status);
  return status;
}

function readSourceName(root: Path, headers: Headers): { readonly path: Path; readonly key: string } {
  const [name = "", version] = (headers["x-amz-copy-source"] ?? "").split("?versionId=", 2);
  if (version !== undefined && version !== "null")
    throw new S3Error("NoSuchVersion", "Object versions are not supported.");
  const text = decodeUri(name).replace(/^\//, "");
  const slash = text.indexOf("/");
  if (slash < 1 || slash === text.length - 1) {
    throw new S3Error("InvalidArgument", "Copy Source must mention the source bucket and key: sourcebucket/sourcekey.");
  }
  const bucket = bucketPath(root, text.slice(0, slash));
  const key = text.slice(slash + 1);
  const path = bucket === undefined ? undefined : objectPath(bucket, key);
  if (path === undefined) throw noSuchKey(key);
  return { path, key };
}

function requireSourceConditions(headers: Headers, etag: string, { modifiedMs, sizeBytes }: StoredObject): void {
  const { kind } = judge(
    {
      "if-match": quoted(headers["x-amz-copy-source-if-match"]),
      "if-none-match": quoted(headers["x-amz-copy-source-if-none-match"]),
      "if-modified-since": headers["x-amz-copy-source-if-modified-since"],
      "if-unmodified-since": headers["x-amz-copy-source-if-unmodified-since"],
    },
    { etag, modifiedMs, sizeBytes },
  );
  if (kind === "failed" || kind === "not-modified") throw preconditionFailed();
}

/** Stricter than for reads, because clipping the range would silently create a short object. */
function rangeOf(text: string | undefined, sizeBytes: number): Pick<CopySource, "position" | "length"> {
  if (text === undefined) return { position: 0, length: sizeBytes };
  const match = /^bytes=([0-9]{1,15})-([0-9]{1,15})$/.exec(text);
  const first = Number(match?.[1]);
  const last = Number(match?.[2]);
  const details = { ArgumentName: "x-amz-copy-source-range", ArgumentValue: text };
  if (match === null || last < first) {
    const message =
      "The x-amz-copy-source-range value must be of the form bytes=first-last where first and last are the zero-based offsets of the first and last bytes to copy";
    throw new S3Error("InvalidArgument", message, { details });
  }
  if (last < sizeBytes) return { position: first, length: last - first + 1 };
  throw new S3Error("InvalidArgument", `Range specified is not valid for source object of size: ${sizeBytes}`, {
    details,
  });
}
