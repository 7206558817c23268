/** Opens the source of a copy, given by the `x-amz-copy-source…` headers. */

import type { Path } from "../../base/path.ts";
import { judge } from "../../io/http/conditions.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { preconditionFailed, quoted } from "./conditions.ts";
import { type OpenObject, openObject } from "./object-lookup.ts";
import { bucketPath, objectPath } from "./object-names.ts";
import { S3Error } from "./s3-error.ts";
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
  const [name = "", version] = (headers["x-amz-copy-source"] ?? "").split("?versionId=", 2);
  if (version !== undefined && version !== "null")
    throw new S3Error("NoSuchVersion", "Object versions are not supported.");
  const text = decodeUri(name).replace(/^\//, "");
  const slash = text.indexOf("/");
  if (slash < 1 || slash === text.length - 1) {
    throw new S3Error("InvalidArgument", "Copy Source must mention the source bucket and key: sourcebucket/sourcekey.");
  }
  const bucket = bucketPath(root, text.slice(0, slash));
  const path = bucket === undefined ? undefined : objectPath(bucket, text.slice(slash + 1));
  // A directory has no data to copy, and a file's key has no trailing slash.
  if (path === undefined || text.endsWith("/")) {
    throw new S3Error("NoSuchKey", "The specified key does not exist.", { details: { Key: text.slice(slash + 1) } });
  }
  const object = await openObject(client, path);
  const { sizeBytes, modifiedMs } = object.stored;
  const verdict = judge(
    {
      "if-match": quoted(headers["x-amz-copy-source-if-match"]),
      "if-none-match": quoted(headers["x-amz-copy-source-if-none-match"]),
      "if-modified-since": headers["x-amz-copy-source-if-modified-since"],
      "if-unmodified-since": headers["x-amz-copy-source-if-unmodified-since"],
    },
    { etag: object.etag, modifiedMs, sizeBytes },
  );
  switch (verdict.kind) {
    case "failed":
    case "not-modified":
      throw preconditionFailed();
    default:
      return { ...object, path, ...rangeOf(headers["x-amz-copy-source-range"], sizeBytes) };
  }
}

/** Stricter than for reads, because clipping the range would silently create a short object. */
function rangeOf(text: string | undefined, sizeBytes: number): Pick<CopySource, "position" | "length"> {
  if (text === undefined) return { position: 0, length: sizeBytes };
  const match = /^bytes=([0-9]{1,15})-([0-9]{1,15})$/.exec(text);
  const [first, last] = [Number(match?.[1]), Number(match?.[2])];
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
