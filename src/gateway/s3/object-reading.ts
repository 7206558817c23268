/**
 * GetObject and HeadObject. HEAD is handled like GET, including ranges, because some clients start every download with
 * one. A checksum is sent only with the whole content. Response headers go out early, even if the first block must
 * still be fetched, because clients consider a server dead after a second of silence.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { contentKeyOf, type FileDescriptor, type FileStatus } from "../../base/file.ts";
import { baseName, type Path } from "../../base/path.ts";
import type { HeadpondFile } from "../../client/file.ts";
import type { Clock } from "../../io/clock.ts";
import { httpDate, judge } from "../../io/http/conditions.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpHeaders, HttpResponse } from "../../io/http/response.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import { contentType } from "../content-type.ts";
import type { GatewayClient } from "../gateway-client.ts";
import type { RefusedEnds } from "../refused-ends.ts";
import { sendFile } from "../send-file.ts";
import { checksumHeaders, emptyEtag, objectEtag } from "./object-facts.ts";
import { headersOf } from "./object-notes.ts";
import type { ObjectOpener } from "./object-opener.ts";
import { readPartNumber } from "./query-numbers.ts";
import { S3Error } from "./s3-error.ts";

/** On a slower cache miss the headers are sent first. A later error can then only close the connection. */
const headWithinMs = 400;

export type ObjectReadingParts = {
  readonly client: GatewayClient;
  readonly opener: ObjectOpener;
  readonly clock: Clock;
  readonly refused: RefusedEnds;
  /** Timeout while no worker delivers a byte. */
  readonly idleTimeoutMs: number;
  readonly sender?: FileSender | undefined;
};

export async function readObject(
  parts: ObjectReadingParts,
  path: Path,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const ifMatch = quoted(request.headers["if-match"]);
  const part = partOf(request);
  const tryNow = async (): Promise<void> => {
    const opening = parts.opener.open(path, ifMatch);
    const [file, notes] = await Promise.all([opening, notesFor(parts, path, request)]);
    const key = notes === undefined ? undefined : contentKeyOf(notes);
    const isSame = key?.inodeId === file.descriptor.inodeId && key.contentVersion === file.descriptor.contentVersion;
    await respond(parts, file, notes !== undefined && isSame ? headersOf(notes) : {}, part, request, response);
  };
  try {
    await tryNow();
  } catch (error) {
    if (!isHeadpondError(error, "compacted")) throw error;
    // The object was replaced in its under store, and the masters have synced it by now.
    parts.opener.forget(path);
    if (response.headSent) throw error;
    await tryNow();
  }
}

/** Fetches user metadata for whole-object reads only. Engines that read thousands of ranges do not need it. */
async function notesFor(
  { client }: ObjectReadingParts,
  path: Path,
  { headers, signal }: HttpRequest,
): Promise<FileStatus | undefined> {
  if (headers["range"] !== undefined) return undefined;
  // If `open` fails too, its error is reported.
  return client.stat(path, { signal }).catch(() => undefined);
}

async function respond(
  { clock, refused, idleTimeoutMs, sender }: ObjectReadingParts,
  file: HeadpondFile,
  notes: HttpHeaders,
  part: number | undefined,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { descriptor } = file;
  const { sizeBytes, modifiedMs } = descriptor;
  const known = factsOf(descriptor);
  const { etag } = known;
  const { headers } = request;
  const isConditional = headers["if-match"] !== undefined || headers["if-none-match"] !== undefined;
  const conditions: typeof headers = isConditional
    ? { ...headers, "if-match": quoted(headers["if-match"]), "if-none-match": quoted(headers["if-none-match"]) }
    : headers;
  const verdict = judge(refused.followed(descriptor, conditions), { etag, modifiedMs, sizeBytes });
  switch (verdict.kind) {
    case "not-modified":
      response.empty(304, known);
      return;
    case "failed": {
      const message = "At least one of the pre-conditions you specified did not hold.";
      throw new S3Error("PreconditionFailed", message, { headers: known });
    }
    case "unsatisfiable": {
      const details = { RangeRequested: headers["range"] ?? "", ActualObjectSize: String(sizeBytes) };
      const range = { "content-range": `bytes */${sizeBytes}` };
      throw new S3Error("InvalidRange", "The requested range is not satisfiable.", {
        headers: { ...known, ...range },
        details,
      });
    }
    case "part":
    case "whole": {
      if (part !== undefined && part !== 1) {
        throw new S3Error("InvalidPartNumber", "The requested partnumber is not satisfiable.", { headers: known });
      }
      const isPart = verdict.kind === "part" || part === 1;
      const { position, length } = verdict.kind === "part" ? verdict : { position: 0, length: sizeBytes };
      const range = isPart ? { "content-range": `bytes ${position}-${position + length - 1}/${sizeBytes}` } : {};
      const wantsChecksum = headers["x-amz-checksum-mode"]?.toUpperCase() === "ENABLED" && length === sizeBytes;
      await sendFile(request, response, {
        file,
        position,
        length,
        status: isPart && length > 0 ? 206 : 200,
        headers: {
          ...known,
          "content-type": contentType(baseName(descriptor.path as Path)),
          ...notes,
          ...(length === 0 ? {} : range),
          ...(wantsChecksum ? checksumHeaders(descriptor.digest) : {}),
          ...overrides(request),
        },
        clock,
        idleTimeoutMs,
        headWithinMs,
        refused,
        sender,
      });
    }
  }
}

type Facts = { readonly etag: string; readonly "last-modified": string; readonly "accept-ranges": "bytes" };

/** Cached, because they are the same for thousands of range requests. */
const facts = new WeakMap<FileDescriptor, Facts>();

function factsOf(file: FileDescriptor): Facts {
  let known = facts.get(file);
  if (known === undefined) {
    known = { etag: objectEtag(file.etag), "last-modified": httpDate(file.modifiedMs), "accept-ranges": "bytes" };
    facts.set(file, known);
  }
  return known;
}

/** Reads `partNumber`. Every object appears to have a single part. */
function partOf(request: HttpRequest): number | undefined {
  if (!request.target.includes("partNumber=")) return undefined;
  const part = readPartNumber(request);
  if (request.headers["range"] === undefined) return part;
  throw new S3Error("InvalidRequest", "Cannot specify both Range header and partNumber query parameter");
}

const overridable: Readonly<Record<string, string>> = {
  "response-content-type": "content-type",
  "response-content-language": "content-language",
  "response-expires": "expires",
  "response-cache-control": "cache-control",
  "response-content-disposition": "content-disposition",
  "response-content-encoding": "content-encoding",
};

/** Returns the response headers that the signed query overrides. */
function overrides(request: HttpRequest): HttpHeaders {
  if (!request.target.includes("response-")) return {};
  const headers: Record<string, string> = {};
  for (const [name, header] of Object.entries(overridable)) {
    const value = request.query.get(name);
    if (value === null) continue;
    if (!/^[\x20-\x7e]*$/.test(value)) throw new S3Error("InvalidArgument", `${name} is not printable ASCII.`);
    headers[header] = value;
  }
  return headers;
}

/** S3 also accepts an ETag without quotes. */
function quoted(etag: string | undefined): string | undefined {
  return etag === undefined || etag.includes('"') || etag.trim() === "*" ? etag : `"${etag.trim()}"`;
}

/** Serves a directory as the empty marker object that some tools create. */
export function answerDirectory(request: HttpRequest, response: HttpResponse, modifiedMs: number): void {
  if (request.headers["range"] !== undefined) throw new S3Error("InvalidRange", "The object has no bytes.");
  response.head(200, {
    etag: `"${emptyEtag}"`,
    "last-modified": httpDate(modifiedMs),
    "accept-ranges": "bytes",
    "content-type": "application/x-directory; charset=UTF-8",
    "content-length": 0,
  });
  response.end();
}
