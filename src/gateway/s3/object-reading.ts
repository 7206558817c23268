/**
 * GetObject and HeadObject. HEAD is handled like GET, including ranges, because some clients start every download with
 * one. A checksum is sent only with the bytes that it covers. Response headers go out early, even if the first block
 * must still be fetched, because clients consider a server dead after a second of silence.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { baseName, type Path } from "../../base/path.ts";
import { readCurrent } from "../../client/read-current.ts";
import type { Clock } from "../../io/clock.ts";
import { httpDate, judge } from "../../io/http/conditions.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpHeaders, HttpResponse } from "../../io/http/response.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import type { AbortedDownloads } from "../aborted-downloads.ts";
import { contentType } from "../content-type.ts";
import { sendFile } from "../send-file.ts";
import type { Checksum } from "./checksums.ts";
import { quoted } from "./conditions.ts";
import type { DownloadName, Downloads } from "./downloads.ts";
import { checksumHeaders, checksumsOf, clientChecksumOf, emptyEtag, type StoredObject } from "./object-facts.ts";
import { type OpenObject, refuseWeightsOfAlias } from "./object-lookup.ts";
import { headersOf, tagsOf } from "./object-notes.ts";
import type { ObjectOpener } from "./object-opener.ts";
import { partsOf } from "./object-parts.ts";
import { readPartNumber } from "./query-numbers.ts";
import { S3Error } from "./s3-error.ts";
import type { S3Exchange } from "./s3-exchange.ts";

/** On a slower cache miss the headers are sent first. A later error can then only close the connection. */
const headWithinMs = 400;

export type ObjectReadingParts = {
  readonly opener: ObjectOpener;
  readonly downloads: Downloads;
  readonly clock: Clock;
  readonly refused: AbortedDownloads;
  /** Timeout while no worker delivers a byte. */
  readonly idleTimeoutMs: number;
  readonly sender?: FileSender | undefined;
};

export async function readObject(
  parts: ObjectReadingParts,
  path: Path,
  { request, response, checked }: S3Exchange,
): Promise<void> {
  const { opener, downloads } = parts;
  const part = partOf(request);
  const isRanged = part !== undefined || request.headers["range"] !== undefined;
  const wanted = isRanged ? quoted(request.headers["if-match"]) : undefined;
  const name: DownloadName = `${checked.accessKeyId ?? ""}\n${path}`;
  const lookUp = (): Promise<OpenObject> => opener.open(path);
  const send = async (): Promise<void> => {
    const object = await downloads.open(name, wanted, lookUp);
    // The response to HEAD could not say why.
    if (request.method === "GET") refuseWeightsOfAlias(path, object);
    try {
      await respond(parts, object, part, request, response);
    } catch (error) {
      if (isHeadpondError(error, "compacted")) downloads.forget(name, object.etag);
      throw error;
    }
  };
  await readCurrent(send, { clock: parts.clock, hasSent: () => response.headSent });
}

function respond(
  { clock, refused, idleTimeoutMs, sender }: ObjectReadingParts,
  object: OpenObject,
  part: number | undefined,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { file } = object;
  const { descriptor } = file;
  const { sizeBytes, modifiedMs } = descriptor;
  const { known, all } = factsOf(object);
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
      return Promise.resolve();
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
      const numbered = part === undefined ? undefined : numberedPart(object, part);
      const isPart = verdict.kind === "part" || numbered !== undefined;
      const { position, length } = verdict.kind === "part" ? verdict : (numbered ?? { position: 0, length: sizeBytes });
      const isPlain = numbered === undefined && headers["x-amz-checksum-mode"] === undefined && !request.hasQuery;
      return sendFile(request, response, {
        file,
        position,
        length,
        headers: isPlain ? all : { ...all, ...requestedHeaders(request, object, length, numbered) },
        isPart: isPart && length > 0,
        clock,
        idleTimeoutMs,
        headWithinMs,
        refused,
        sender,
      });
    }
  }
}

/** The headers that only some requests ask for. */
function requestedHeaders(
  request: HttpRequest,
  object: OpenObject,
  length: number,
  numbered: NumberedPart | undefined,
): HttpHeaders {
  const wantsChecksum = request.headers["x-amz-checksum-mode"]?.toUpperCase() === "ENABLED";
  return {
    ...(numbered?.count === undefined ? {} : { "x-amz-mp-parts-count": numbered.count }),
    ...(wantsChecksum ? checksumHeaders(checksumsFor(object, length, numbered?.checksum)) : {}),
    ...overrides(request),
  };
}

type NumberedPart = {
  readonly position: number;
  readonly length: number;
  /** Only for an object with recorded parts. Any other object is its own first part. */
  readonly count: number | undefined;
  readonly checksum: string | undefined;
};

function numberedPart(object: OpenObject, number: number): NumberedPart {
  const parts = partsOf(object.stored);
  const part = (parts ?? [{ position: 0, sizeBytes: object.stored.sizeBytes, checksum: undefined }])[number - 1];
  if (part !== undefined) {
    return { position: part.position, length: part.sizeBytes, count: parts?.length, checksum: part.checksum };
  }
  const headers = factsOf(object).known;
  throw new S3Error("InvalidPartNumber", "The requested partnumber is not satisfiable.", { headers });
}

/** Clients verify the bytes of the response against these. */
function checksumsFor({ stored }: OpenObject, length: number, ofPart: string | undefined): readonly Checksum[] {
  const sent = clientChecksumOf(stored);
  if (sent !== undefined && ofPart !== undefined) return [{ ...sent, value: ofPart }];
  return length === stored.sizeBytes ? checksumsOf(stored) : [];
}

type Facts = {
  readonly known: { readonly etag: string; readonly "last-modified": string; readonly "accept-ranges": "bytes" };
  /** For a response with a body. */
  readonly all: HttpHeaders;
};

/** Cached, because they are the same for thousands of range requests. */
const facts = new WeakMap<StoredObject, Facts>();

function factsOf({ file, etag, stored }: OpenObject): Facts {
  let found = facts.get(stored);
  if (found === undefined) {
    const tagCount = Object.keys(tagsOf(stored)).length;
    const known = { etag, "last-modified": httpDate(stored.modifiedMs), "accept-ranges": "bytes" } as const;
    const all = {
      ...known,
      "content-type": contentType(baseName(file.descriptor.path as Path)),
      ...headersOf(stored),
      ...(tagCount === 0 ? {} : { "x-amz-tagging-count": tagCount }),
    };
    found = { known, all };
    facts.set(stored, found);
  }
  return found;
}

/** Reads `partNumber`. */
function partOf(request: HttpRequest): number | undefined {
  if (!request.hasQuery || !request.target.includes("partNumber=")) return undefined;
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
