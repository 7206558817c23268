/**
 * Range reads of one object version over HTTP, for object stores and web servers. A response is accepted only if its
 * headers match the requested range and etag. A broken body resumes where it stopped. The reader gets each requested
 * byte exactly once.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { RangeProgress } from "../../base/progress-deadline.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { CallerError, handOver, type ReadOptions } from "../under-store.ts";
import type { RequestGate } from "./gate.ts";
import { type ContentRange, parseContentRange } from "./http-headers.ts";

export type HttpHeaders = Readonly<Record<string, string>>;

export type RangeSource = {
  readonly gate: RequestGate;
  /** For messages. */
  readonly name: string;
  /** Sends a conditional GET with this `Range`; resolves once the headers arrive. */
  readonly get: (range: string, signal: AbortSignal | undefined) => Promise<HttpClientResponse>;
  /** The etag of the object in a response; undefined if the headers do not identify it. */
  readonly etagOf: (headers: HttpHeaders, totalBytes: number | undefined) => string | undefined;
  /** Whether the response has the stored encoding. On-the-fly compression would change the bytes. */
  readonly hasStoredEncoding: (headers: HttpHeaders) => boolean;
  /** Converts a response other than 200 or 206 to an error. */
  readonly error: (status: number, headers: HttpHeaders, body: string) => HeadpondError;
  /** Decides on a response that ignores the range: returns the size of its body, or throws. Default: only small ones pass. */
  readonly acceptWhole?: (lengthBytes: number | undefined) => number;
  /** Counts all received bytes, including discarded ones. */
  readonly count: (bytes: number) => void;
};

/** Largest object for which a response that ignores the range is accepted. */
const wholeBodyBytesMax = 16 * MiB;
const errorBodyBytesMax = 16 * 1024;

export async function readRange(options: ReadOptions, source: RangeSource): Promise<void> {
  const { position, length, signal } = options;
  if (!Number.isSafeInteger(position) || !Number.isSafeInteger(length) || position < 0 || length < 1) {
    throw new HeadpondError("invalid", `${source.name}: not a range: ${position} + ${length}`);
  }
  const progress = { doneBytes: 0 };
  while (progress.doneBytes < length) {
    const beforeBytes = progress.doneBytes;
    await source.gate.run(
      "read",
      signal,
      async () => {
        // Bytes that a failed attempt delivered are not requested again.
        if (progress.doneBytes < length) await readOnce(options, source, progress);
      },
      options.budget,
      new RangeProgress(() => progress.doneBytes),
    );
    if (progress.doneBytes === beforeBytes) {
      throw new HeadpondError("under-store", `${source.name}: the store sent no bytes of the range`);
    }
  }
}

async function readOnce(options: ReadOptions, source: RangeSource, progress: { doneBytes: number }): Promise<void> {
  const { position, length, etag, signal } = options;
  const first = position + progress.doneBytes;
  const last = position + length - 1;
  const response = await requested(() => source.get(`bytes=${first}-${last}`, signal));
  response.onLost = (bytes) => {
    source.count(bytes);
    options.onUnused?.(bytes);
  };
  let covered: ContentRange;
  try {
    if (response.status !== 206 && response.status !== 200) {
      const body = await requested(() => response.text(errorBodyBytesMax).catch(() => ""));
      throw source.error(response.status, response.headers, body);
    }
    if (!source.hasStoredEncoding(response.headers)) {
      const coding = response.headers["content-encoding"];
      throw new HeadpondError(
        "unsupported",
        `${source.name}: the server sends it as ${coding}, an encoding that was not requested`,
      );
    }
    covered = coveredRange(response, source, first);
    const { totalBytes } = covered;
    const found = source.etagOf(response.headers, totalBytes);
    if (found !== etag) {
      throw new HeadpondError("version-mismatch", `${source.name} is ${found ?? "of no known content"}, not ${etag}`);
    }
    if (totalBytes !== undefined && last >= totalBytes) {
      throw new HeadpondError("invalid", `${source.name} has ${totalBytes} bytes, not ${position} + ${length}`);
    }
    if (covered.first > first || covered.last < first) {
      throw new HeadpondError(
        "under-store",
        `${source.name}: asked for bytes from ${first}, got ${covered.first}-${covered.last}`,
      );
    }
  } catch (error) {
    response.destroy();
    throw error;
  }
  try {
    await requested(() => takeFrom(response, covered, options, source, progress));
  } catch (error) {
    if (error !== enough) throw error;
  } finally {
    // Harmless after the end of the body.
    response.destroy();
  }
  const missingBytes = Math.min(covered.last, last) - position + 1 - progress.doneBytes;
  if (missingBytes > 0)
    throw new HeadpondError("under-store", `${source.name}: the body ended ${missingBytes} bytes early`);
}

/** Delivers the missing bytes of the range, after skipping those of the response that come before them. */
async function takeFrom(
  response: HttpClientResponse,
  covered: ContentRange,
  { position, length, onChunk, onUnused, into, receive }: ReadOptions,
  source: RangeSource,
  progress: { doneBytes: number },
): Promise<void> {
  const endsBody = covered.last < position + length;
  const onBytes = (bytes: number): void => {
    source.count(bytes);
    progress.doneBytes += bytes;
  };
  const lengthMax = position + progress.doneBytes - covered.first;
  if (lengthMax > 0) {
    let skippedBytes = 0;
    const skip = (chunk: Uint8Array): void => {
      skippedBytes += chunk.length;
      source.count(chunk.length);
      onUnused?.(chunk.length);
    };
    await response.consume(skip, { lengthMax });
    if (skippedBytes < lengthMax) return;
  }
  if (receive !== undefined) return receive(response, { endsBody, onBytes });
  const take = (chunk: Uint8Array): void | Promise<void> => {
    const wanted = chunk.subarray(0, length - progress.doneBytes);
    onBytes(wanted.length);
    if (wanted.length < chunk.length) response.onLost?.(chunk.length - wanted.length);
    if (wanted.length === 0) throw enough;
    const isLast = progress.doneBytes === length && !endsBody;
    const taken = handOver(onChunk, wanted);
    if (isLast && taken === undefined) throw enough;
    return isLast ? taken?.then(() => Promise.reject(enough)) : taken;
  };
  return response.consume(take, into === undefined ? {} : { into: into.subarray(progress.doneBytes, length) });
}

/** Thrown to stop consuming a body whose remainder is not needed. */
const enough = new Error("the rest of the body is not wanted");

/** The byte range of the object that a response contains. */
function coveredRange(response: HttpClientResponse, { name, acceptWhole }: RangeSource, first: number): ContentRange {
  const { status, headers, lengthBytes } = response;
  if (status === 206) {
    const range = parseContentRange(headers["content-range"]);
    const isConsistent =
      range !== undefined && (lengthBytes === undefined || lengthBytes === range.last - range.first + 1);
    if (range !== undefined && isConsistent) return range;
    // Some servers answer a range past the end with an empty 206.
    const totalBytes = Number(/\/(\d{1,16})$/.exec(headers["content-range"] ?? "")?.[1]);
    if (lengthBytes === 0 && first >= totalBytes) {
      throw new HeadpondError("invalid", `${name} has ${totalBytes} bytes: offset ${first} is past its end`);
    }
    const detail = `content-range ${headers["content-range"]}, content-length ${lengthBytes}`;
    throw new HeadpondError("under-store", `${name}: the response has an invalid range: ${detail}`);
  }
  const totalBytes = acceptWhole?.(lengthBytes);
  if (totalBytes !== undefined) return { first: 0, last: totalBytes - 1, totalBytes };
  if (lengthBytes === undefined || lengthBytes > wholeBodyBytesMax) {
    const size = lengthBytes === undefined ? "an unknown number of" : lengthBytes;
    throw new HeadpondError(
      "unsupported",
      `${name}: the server ignores ranges, and ${size} bytes are too many to download for each read: use a server that supports range requests`,
    );
  }
  return { first: 0, last: lengthBytes - 1, totalBytes: lengthBytes };
}

/** Runs one step of a request and converts transport errors into retryable `under-store` errors. */
export async function requested<T>(step: () => Promise<T>): Promise<T> {
  try {
    return await step();
  } catch (error) {
    if (error === enough || error instanceof CallerError) throw error;
    const ours = toHeadpondError(error);
    if (ours.code === "cancelled" || ours.code === "unsupported" || ours.code === "denied") throw ours;
    if (ours.code === "invalid" || ours.code === "under-store" || ours.code === "overloaded") throw ours;
    throw new HeadpondError("under-store", ours.message, { cause: error });
  }
}
