/**
 * Range reads of one object version over HTTP, for object stores and web servers. A response is accepted only if its
 * headers match the requested range and etag. A broken body resumes where it stopped. The reader gets each requested
 * byte exactly once. With `aheadBytes`, one request also serves the following read.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { CallerError, handOver, type ReadOptions } from "../under-store.ts";
import type { RequestGate } from "./gate.ts";
import { type ContentRange, parseContentRange } from "./http-headers.ts";
import type { OpenResponse } from "./open-responses.ts";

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
  const open = source.gate.openResponses.take(contentOf(options, source), position);
  if (open !== undefined) await continueResponse(open, options, source, progress);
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
    );
    if (progress.doneBytes === beforeBytes) {
      throw new HeadpondError("under-store", `${source.name}: the store sent no bytes of the range`);
    }
  }
}

/** Continues the response that the previous read left open. The caller requests whatever is still missing. */
async function continueResponse(
  answer: OpenResponse,
  options: ReadOptions,
  source: RangeSource,
  progress: { doneBytes: number },
): Promise<void> {
  noteLost(answer.response, options, source);
  try {
    await whileFollowed(options.signal, answer.life, () => takeFrom(answer, options, source, progress));
  } catch (error) {
    if (!isHeadpondError(error, "under-store") || !error.retryable) throw error;
  }
}

async function readOnce(options: ReadOptions, source: RangeSource, progress: { doneBytes: number }): Promise<void> {
  const { position, length, etag, signal, aheadBytes = 0 } = options;
  const first = position + progress.doneBytes;
  const last = position + length - 1;
  // A response with read-ahead outlives this read and its signal.
  const life = aheadBytes > 0 ? new AbortController() : undefined;
  const range = `bytes=${first}-${last + aheadBytes}`;
  const response = await whileFollowed(signal, life, () => requested(() => source.get(range, life?.signal ?? signal)));
  noteLost(response, options, source);
  let covered: ContentRange;
  try {
    if (response.status !== 206 && response.status !== 200) {
      const body = await requested(() => response.text(errorBodyBytesMax).catch(() => ""));
      throw source.error(response.status, response.headers, body);
    }
    if (!source.hasStoredEncoding(response.headers)) {
      const coding = response.headers["content-encoding"];
      throw new HeadpondError("unsupported", `${source.name}: the server sends it as ${coding}, unasked`);
    }
    covered = coveredRange(response, source.name, first);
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
  const answer = { response, last: covered.last, life };
  await whileFollowed(signal, life, () => takeFrom(answer, options, source, progress, first - covered.first));
}

/** Delivers the requested bytes after skipping `skipBytes`. With read-ahead, leaves the rest for the next read. */
async function takeFrom(
  answer: OpenResponse,
  options: ReadOptions,
  source: RangeSource,
  progress: { doneBytes: number },
  skipBytes = 0,
): Promise<void> {
  const { response, last: covered } = answer;
  const { position, length, signal, onChunk, onUnused, into, aheadBytes = 0 } = options;
  const last = position + length - 1;
  const goesOn = aheadBytes > 0 && covered > last && skipBytes === 0;
  let isKept = false;
  try {
    const how = {
      ...(into === undefined || skipBytes > 0 ? {} : { into: into.subarray(progress.doneBytes, length) }),
      ...(goesOn ? { lengthMax: length - progress.doneBytes } : {}),
    };
    await requested(() =>
      response.consume((chunk) => {
        source.count(chunk.length);
        const skipped = Math.min(skipBytes, chunk.length);
        skipBytes -= skipped;
        const wanted = chunk.subarray(skipped, skipped + length - progress.doneBytes);
        if (wanted.length < chunk.length) onUnused?.(chunk.length - wanted.length);
        if (wanted.length === 0) {
          if (progress.doneBytes === length) throw enough;
          return;
        }
        progress.doneBytes += wanted.length;
        const isLast = progress.doneBytes === length && covered > last && !goesOn;
        const taken = handOver(onChunk, wanted);
        if (isLast && taken === undefined) throw enough;
        return isLast ? taken?.then(() => Promise.reject(enough)) : taken;
      }, how),
    );
    const expected = Math.min(covered, last) - position + 1;
    if (progress.doneBytes < expected) {
      throw new HeadpondError(
        "under-store",
        `${source.name}: the body ended ${expected - progress.doneBytes} bytes early`,
      );
    }
    if (!goesOn || signal?.aborted === true) return;
    source.gate.openResponses.keep(contentOf(options, source), last + 1, answer);
    isKept = true;
  } catch (error) {
    if (error !== enough) throw error;
  } finally {
    // Harmless after the end of the body.
    if (!isKept) response.destroy();
  }
}

/** Attributes received but undelivered bytes to the read that last used the response. */
function noteLost(response: HttpClientResponse, { onUnused }: ReadOptions, source: RangeSource): void {
  response.onLost = (bytes) => {
    source.count(bytes);
    onUnused?.(bytes);
  };
}

function contentOf({ etag }: ReadOptions, { name }: RangeSource): string {
  return `${etag} ${name}`;
}

/** Forwards an abort of `signal` to `life`, but only while `step` runs. */
async function whileFollowed<T>(
  signal: AbortSignal | undefined,
  life: AbortController | undefined,
  step: () => Promise<T>,
): Promise<T> {
  if (signal === undefined || life === undefined) return step();
  const onAbort = (): void => life.abort(signal.reason);
  if (signal.aborted) onAbort();
  signal.addEventListener("abort", onAbort, { once: true });
  try {
    return await step();
  } finally {
    signal.removeEventListener("abort", onAbort);
  }
}

/** Thrown to stop consuming a body whose remainder is not needed. */
const enough = new Error("the rest of the body is not wanted");

/** The byte range of the object that a response contains. */
function coveredRange(response: HttpClientResponse, name: string, first: number): ContentRange {
  const { status, headers, lengthBytes } = response;
  if (status === 206) {
    const range = parseContentRange(headers["content-range"]);
    const isConsistent =
      range !== undefined && (lengthBytes === undefined || lengthBytes === range.last - range.first + 1);
    if (range !== undefined && isConsistent) return range;
    // Some servers answer a range past the end with an empty 206.
    const totalBytes = Number(/\/(\d{1,16})$/.exec(headers["content-range"] ?? "")?.[1]);
    if (lengthBytes === 0 && first >= totalBytes) {
      throw new HeadpondError("invalid", `${name} has ${totalBytes} bytes, none from ${first} on`);
    }
    const said = `content-range ${headers["content-range"]}, content-length ${lengthBytes}`;
    throw new HeadpondError("under-store", `${name}: the response has an invalid range: ${said}`);
  }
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
