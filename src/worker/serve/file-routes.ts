/** `GET|HEAD /v1/files/<fileVersionId>`: verified bytes for readers. */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { errorTable, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import { hostReader, readerIdLengthMax } from "../../base/reader-id.ts";
import { Slots } from "../../base/slots.ts";
import { readerPriority } from "../../base/urgency.ts";
import { httpDate, judge } from "../../io/http/conditions.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { ReadWaits } from "../../io/read-waits.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import { clusterParameter, type DigestCheck, digestStateHeader, readerHeader } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { ChargeSite } from "../egress/site-traffic.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import type { Redact } from "./admission.ts";
import { openedPathOf } from "./opened-path.ts";
import type { ByteSink } from "./read-request.ts";
import type { Reader } from "./reader.ts";

/** Streams that each mount may have, even if those of other mounts have reached the limit. */
const streamsPerMount = 64;

export class FileRoutes {
  readonly #cache: Pick<BlockCache, "clusterId">;
  readonly #descriptors: Descriptors;
  readonly #reader: Reader;
  readonly #chargeSite: ChargeSite;
  readonly #waits: ReadWaits;
  readonly #sender: FileSender | undefined;
  readonly #streamsMax: number;
  readonly #streams: Slots;

  constructor(options: {
    readonly cache: Pick<BlockCache, "clusterId">;
    readonly descriptors: Descriptors;
    readonly reader: Reader;
    readonly chargeSite: ChargeSite;
    readonly waits: ReadWaits;
    /** Absent: the main thread sends all bytes. */
    readonly sender?: FileSender | undefined;
    /** Concurrent response bodies; further requests get `429`. */
    readonly streamsMax: number;
  }) {
    this.#cache = options.cache;
    this.#descriptors = options.descriptors;
    this.#reader = options.reader;
    this.#chargeSite = options.chargeSite;
    this.#waits = options.waits;
    this.#sender = options.sender;
    this.#streamsMax = options.streamsMax;
    this.#streams = new Slots({ name: "streams", limit: options.streamsMax, reserve: { perStore: streamsPerMount } });
  }

  get openStreams(): number {
    return this.#streams.takenCount;
  }

  /** `redact` prepares errors for the client. `site` is its location, if it is a site. */
  async serve(
    request: HttpRequest,
    response: HttpResponse,
    idText: string,
    redact: Redact,
    site?: PriceLocation,
  ): Promise<void> {
    const { id } = parseFileVersionId(idText);
    requireCluster(request.query.get(clusterParameter), this.#cache.clusterId);
    const path = openedPathOf(request);
    const file = await this.#descriptors.findForReader(id, request.headers[readerHeader] !== undefined, path);
    const etag = `"${id}"`;
    const { headers } = request;
    const range = judge(headers, { etag, modifiedMs: file.modifiedMs, sizeBytes: file.sizeBytes });
    if (range.kind === "not-modified") return response.empty(304, { etag });
    if (range.kind === "failed") {
      const wanted = headers["if-match"] ?? `unmodified since ${headers["if-unmodified-since"]}`;
      throw new HeadpondError("version-mismatch", `${file.path} is ${etag}, not ${wanted}`);
    }
    if (range.kind === "unsatisfiable") {
      const message = `${file.path} has ${file.sizeBytes} bytes: ${headers["range"]} is outside`;
      return response.error(toHeadpondError(redact(new HeadpondError("invalid", message))), 416, {
        "content-range": `bytes */${file.sizeBytes}`,
        "accept-ranges": "bytes",
        etag,
      });
    }
    const { position, length } = range.kind === "part" ? range : { position: 0, length: file.sizeBytes };
    const head = {
      "content-length": length,
      "content-type": "application/octet-stream",
      "accept-ranges": "bytes",
      "last-modified": httpDate(file.modifiedMs),
      etag,
      ...(range.kind === "part"
        ? { "content-range": `bytes ${position}-${position + length - 1}/${file.sizeBytes}` }
        : {}),
    };
    const status = range.kind === "part" ? 206 : 200;
    if (request.method === "HEAD" || length === 0) {
      response.head(status, head);
      return response.end();
    }
    if (site !== undefined) {
      await this.#chargeSite({
        file,
        to: site,
        bytes: length,
        plainBytes: length,
        priority: () => readerPriority,
        signal: request.signal,
      });
    }
    await this.#stream(request, response, file, { position, length, path }, () => response.head(status, head)).catch(
      (error: unknown) => {
        if (response.headSent) throw error;
        answerReadError(response, redact(error));
      },
    );
  }

  async #stream(
    request: HttpRequest,
    response: HttpResponse,
    file: FileDescriptor,
    range: { readonly position: number; readonly length: number; readonly path: string | undefined },
    sendHead: () => void,
  ): Promise<void> {
    const release = this.#streams.tryTake({ store: file.mountId });
    if (release === undefined) {
      throw new HeadpondError("overloaded", `this worker has reached its limit of ${this.#streamsMax} streams`, {
        details: { retryAfterMs: 1000 },
      });
    }
    const read = this.#waits.begin("sdk", request);
    try {
      // Delay the head until the first verified bytes, so that an earlier error can still set the status.
      const begin = (): void => {
        if (!response.headSent) sendHead();
      };
      const sink: ByteSink = {
        write: (bytes) => {
          begin();
          return response.write(bytes);
        },
        ...response.pastThisThread(this.#sender, begin),
      };
      const check = request.headers[digestStateHeader] === undefined ? undefined : stateInHeader(response);
      const reader = request.headers[readerHeader]?.slice(0, readerIdLengthMax) ?? hostReader(request.remote);
      await this.#reader.read(
        file,
        { ...range, signal: request.signal, check, reader },
        read.follow(file, range.position, sink),
      );
      response.end();
    } catch (error) {
      read.error = error;
      throw error;
    } finally {
      read.end();
      release();
    }
  }
}

/** A remote client computes the block checksums itself. */
function stateInHeader(response: HttpResponse): DigestCheck {
  const begin: DigestCheck["begin"] = (state) => {
    response.set({ [digestStateHeader]: state });
    return undefined;
  };
  return { begin, block: () => {} };
}

/** Throws `not-found` if a request has named another cluster than `own`, where a version id may be another file's. */
export function requireCluster(named: string | null, own: string | undefined): void {
  if (named === null || own === undefined || named === own) return;
  throw new HeadpondError(
    "not-found",
    `the request is for a file of cluster ${named}, and this worker belongs to another one`,
  );
}

/** Follows the error table, except that permanently lost content is `410`, not a failed precondition. */
export function answerReadError(
  response: HttpResponse,
  thrown: unknown,
  headers: Readonly<Record<string, string>> = {},
): void {
  const error = toHeadpondError(thrown);
  const isGone = isHeadpondError(error, "version-mismatch") && error.details?.["gone"] === true;
  response.error(error, isGone ? 410 : errorTable[error.code].httpStatus, headers);
}
