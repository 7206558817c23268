/** PutObject and CopyObject. */

import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { stallTimeoutMsDefault } from "../../base/progress-deadline.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { GatewayClient } from "../gateway-client.ts";
import type { CheckedRequest } from "./auth/authentication.ts";
import { BodyChecks, type Checksum, checksumAlgorithmOf } from "./checksums.ts";
import { readConditions, requireConditions } from "./conditions.ts";
import type { CopySource } from "./copy-source.ts";
import { putMarker } from "./directory-markers.ts";
import { checksumElements, clientChecksumOf, emptyEtag, xmlTime } from "./object-facts.ts";
import { headersOf, headersToKeep, keepNotes, type ObjectNotes, parseTags, tagsOf } from "./object-notes.ts";
import type { ObjectWriter } from "./object-writer.ts";
import { RequestBody } from "./request-body.ts";
import { S3Error } from "./s3-error.ts";
import { xmlDocument, xmlText } from "./xml-writing.ts";

const objectBytesMax = 5 * 1024 ** 4;

export type StoringParts = { readonly client: GatewayClient; readonly clock: Clock; readonly writer: ObjectWriter };
export type StoredAt = { readonly path: Path; readonly bucketPath: Path; readonly key: string };

export async function putObject(
  { client, writer }: StoringParts,
  { path, bucketPath, key }: StoredAt,
  request: HttpRequest,
  response: HttpResponse,
  checked: CheckedRequest,
): Promise<void> {
  const { headers, signal, threads } = request;
  const notes = notesToKeep(headers, key);
  const body = new RequestBody(request, checked);
  const stream = body.stream(objectBytesMax);
  if (key.endsWith("/")) {
    for await (const bytes of stream) if (bytes.length > 0) throw markerWithData();
    await putMarker(client, path, headers);
    response.empty(200, { etag: `"${emptyEtag}"`, ...body.confirmed });
    return;
  }
  const { sizeBytes } = body;
  const conditions = readConditions(headers);
  const checksum = () => body.checksum;
  const etag = await writer.write({
    path,
    bucketPath,
    body: stream,
    sizeBytes,
    conditions,
    notes,
    checksum,
    threads,
    signal,
  });
  response.empty(200, { etag, ...body.confirmed });
}

/** Returns the result document. */
export async function copyObject(
  { client, clock, writer }: StoringParts,
  { path, bucketPath, key }: StoredAt,
  headers: HttpRequest["headers"],
  source: CopySource,
): Promise<string> {
  const { file, stored } = source;
  const conditions = readConditions(headers);
  const replaces = (name: string): boolean => {
    const directive = headers[name] ?? "COPY";
    if (directive === "COPY" || directive === "REPLACE") return directive === "REPLACE";
    const details = { ArgumentName: name, ArgumentValue: directive };
    const kind = name.includes("tagging") ? "tagging" : "metadata";
    throw new S3Error("InvalidArgument", `Unknown ${kind} directive.`, { details });
  };
  const given = notesToKeep(headers, key);
  const notes: ObjectNotes = {
    headers: replaces("x-amz-metadata-directive") ? (given.headers ?? {}) : headersOf(stored),
    tags: replaces("x-amz-tagging-directive") ? (given.tags ?? {}) : tagsOf(stored),
  };
  if (source.path === path) {
    // Clients copy an object to itself to change its metadata; rclone sets the modification time this way.
    if (!replaces("x-amz-metadata-directive") && !replaces("x-amz-tagging-directive")) {
      const message =
        "This copy request is illegal because it is trying to copy an object to itself without changing the object's metadata, storage class, website redirect location or encryption attributes.";
      throw new S3Error("InvalidRequest", message);
    }
    requireConditions(conditions, stored);
    const status = await client.stat(path);
    // Otherwise this copy is ordered before the write that has replaced the content.
    if (status.etag === stored.etag) await keepNotes(client, path, status, notes);
    return copyResult(source.etag, stored.modifiedMs, clientChecksumOf(stored));
  }
  const checks = new BodyChecks({}, "", checksumAlgorithmOf(headers) ?? clientChecksumOf(stored)?.algorithm);
  // Use owned chunks: the write may still hold one when it requests the next.
  const body = checks.through(file.stream({ stallTimeoutMs: stallTimeoutMsDefault, failsEarly: true }));
  const checksum = () => checks.checksum;
  const etag = await writer.write({ path, bucketPath, body, sizeBytes: file.sizeBytes, conditions, notes, checksum });
  return copyResult(etag, clock.wallMs(), checks.checksum);
}

/** CopyObject to a key that ends with a slash. Returns the result document. */
export async function copyToMarker(
  { client, clock }: StoringParts,
  { path }: StoredAt,
  headers: HttpRequest["headers"],
  source: FileStatus,
): Promise<string> {
  if (source.kind === "file" && source.sizeBytes > 0) throw markerWithData();
  await putMarker(client, path, headers);
  return copyResult(`"${emptyEtag}"`, clock.wallMs(), undefined);
}

function markerWithData(): S3Error {
  return new S3Error("InvalidRequest", "A key that ends with a slash is a directory: it holds no bytes.");
}

function copyResult(etag: string, modifiedMs: number, checksum: Checksum | undefined): string {
  return xmlDocument(
    "CopyObjectResult",
    xmlText("LastModified", xmlTime(modifiedMs)),
    xmlText("ETag", etag),
    checksumElements(checksum === undefined ? [] : [checksum]),
  );
}

/** Returns the metadata to store. Throws `InvalidRequest` for object locks and `NotImplemented` for SSE-C. */
export function notesToKeep(headers: HttpRequest["headers"], key: string): ObjectNotes {
  if ("x-amz-object-lock-mode" in headers !== "x-amz-object-lock-retain-until-date" in headers) {
    const message = "x-amz-object-lock-retain-until-date and x-amz-object-lock-mode must both be supplied";
    throw new S3Error("InvalidArgument", message);
  }
  for (const name in headers) {
    if (name.startsWith("x-amz-object-lock-")) {
      throw new S3Error("InvalidRequest", "Bucket is missing ObjectLockConfiguration");
    }
    if (name.startsWith("x-amz-server-side-encryption-customer-")) {
      throw new S3Error(
        "NotImplemented",
        "Encryption with customer-provided keys is not supported: encrypt before uploading.",
      );
    }
  }
  return { headers: headersToKeep(headers, key), tags: parseTags(headers["x-amz-tagging"]) };
}
