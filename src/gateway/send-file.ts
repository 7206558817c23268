/**
 * A file's bytes as the body of a response. The status goes out only when the first bytes are there (or are very late), so that a file
 * that cannot be had is answered with an error and not with a broken body; what breaks later cuts the connection. The client's
 * pace is the workers' pace.
 */

import { HeadpondError } from "../base/errors.ts";
import type { ByteSink } from "../client/data-port.ts";
import type { HeadpondFile } from "../client/file.ts";
import { within } from "../client/within.ts";
import type { Clock } from "../io/clock.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpHeaders, HttpResponse } from "../io/http/response.ts";
import type { FileSender } from "../io/sendfile/file-sender.ts";
import type { RefusedEnds } from "./refused-ends.ts";

export type FileBody = {
  readonly file: HeadpondFile;
  readonly position: number;
  readonly length: number;
  readonly status: 200 | 206;
  /** Without `content-length`, which is added. */
  readonly headers: HttpHeaders;
  readonly clock: Clock;
  /** How long to go on while no worker gives a byte. */
  readonly patienceMs: number;
  /** How long the first bytes may take. Absent: as long as the under store may, as its mount says. */
  readonly firstBytesMs?: number;
  /** After it the status goes out without them, for clients that would take the silence for a dead server. Absent: never. */
  readonly headWithinMs?: number;
  readonly refused: RefusedEnds;
  /** Sends what this machine holds past this process. Absent: all bytes go through it. */
  readonly sender?: FileSender | undefined;
};

export async function sendFile(request: HttpRequest, response: HttpResponse, body: FileBody): Promise<void> {
  const { file, position, length, status, clock, patienceMs, firstBytesMs, sender } = body;
  const headers = { ...body.headers, "content-length": length };
  if (length === 0 || request.method === "HEAD") {
    response.head(status, headers);
    response.end();
    return;
  }
  // Whoever waits for as long as it takes does without the signals and promises of a limit.
  const limit = firstBytesMs === undefined ? undefined : new FirstBytesLimit(request.signal);
  const begin = (): void => {
    limit?.begin();
    late?.clear();
    if (!response.headSent) response.head(status, headers);
  };
  const late =
    body.headWithinMs === undefined
      ? undefined
      : clock.timer(body.headWithinMs, () => {
          if (response.ended) return;
          response.head(status, headers);
          response.flushHead();
        });
  const sink: ByteSink = {
    write: async (bytes) => {
      begin();
      await response.write(bytes);
    },
    ...response.pastThisThread(sender, begin),
  };
  try {
    const sending = file.sendTo(sink, { position, length, signal: limit?.signal ?? request.signal, patienceMs });
    await limit?.wait(sending, clock, firstBytesMs as number, file.descriptor.path);
    await sending;
    response.end();
  } catch (error) {
    late?.clear();
    body.refused.note(file.descriptor, error);
    limit?.stop(new HeadpondError("cancelled", `${file.descriptor.path}: the response ended early`));
    throw error;
  }
}

/** Ends a body whose first bytes take too long. */
class FirstBytesLimit {
  /** Of the body; `ofRequest` fires it, too. */
  readonly signal: AbortSignal;
  readonly #ofRequest: AbortSignal;
  readonly #stop = new AbortController();
  readonly #begun = Promise.withResolvers<void>();

  constructor(ofRequest: AbortSignal) {
    this.#ofRequest = ofRequest;
    this.signal = AbortSignal.any([ofRequest, this.#stop.signal]);
  }

  /** Throws when it is too late. */
  begin(): void {
    this.#stop.signal.throwIfAborted();
    this.#begun.resolve();
  }

  /** Until the first bytes are there. */
  async wait(sending: Promise<void>, clock: Clock, timeoutMs: number, path: string): Promise<void> {
    const first = Promise.race([this.#begun.promise, sending]);
    try {
      await within(first, clock, { timeoutMs, signal: this.#ofRequest }, `first bytes of ${path}`);
    } catch (error) {
      // It may go on for a moment, and nobody waits for it.
      sending.catch(() => {});
      throw error;
    }
  }

  stop(reason: Error): void {
    this.#stop.abort(reason);
  }
}
