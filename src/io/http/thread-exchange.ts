/**
 * Runs an HTTP request on an I/O thread, which owns the connection. The main thread gets the head. It then orders the
 * body into a ring with `receiveBody`, or reads it like any other, piece by piece, which suits error documents.
 */

import { present } from "../../base/assert.ts";
import { KiB } from "../../base/units.ts";
import type { Call, CallOptions } from "../io-threads.ts";
import type { ReceiveOrder, ReceiveOutcome, ReceiveUpdate, receiveRun } from "../ring/receive-run.ts";
import { HttpClientResponse } from "./client-response.ts";
import type { FileUpload, UploadUpdate } from "./file-upload.ts";

type Fields = Readonly<Record<string, string>>;

export type ExchangeUpdate =
  | ReceiveUpdate
  | UploadUpdate
  /** Both are answered with a command. */
  | { readonly kind: "head"; readonly status: number; readonly headers: Fields }
  | { readonly kind: "piece"; readonly piece: Uint8Array }
  /** The idle timeout has expired. Answered with whether to keep waiting. */
  | { readonly kind: "silent" }
  /** Bytes that were received or in flight, but not delivered. */
  | { readonly kind: "lost"; readonly bytes: number };

export type ExchangeResult = {
  readonly framingBytes: number;
  readonly outcome?: ReceiveOutcome;
};

type Command = "next-piece" | ReceiveOrder;

const pieceBytes = 256 * KiB;
/** Responses whose whole body is still on an I/O thread. */
const exchanges = new WeakMap<HttpClientResponse, ThreadExchange>();

export function exchangeOf(response: HttpClientResponse): ThreadExchange | undefined {
  return exchanges.get(response);
}

/** The I/O thread's side. */
export async function serveExchange(
  response: HttpClientResponse,
  call: Call<ExchangeUpdate, unknown>,
  receive: typeof receiveRun,
): Promise<ExchangeResult> {
  response.onLost = (bytes) => call.notify({ kind: "lost", bytes });
  const ending = (): ExchangeResult => ({ framingBytes: response.framingBytes });
  try {
    let command = (await call.ask({ kind: "head", status: response.status, headers: response.headers })) as Command;
    for (let buffer: Uint8Array | undefined; command === "next-piece";) {
      buffer ??= new Uint8Array(pieceBytes);
      const piece = buffer.slice(0, await response.readSome(buffer));
      if (piece.length === 0) return ending();
      command = (await call.ask({ kind: "piece", piece }, [piece.buffer])) as Command;
    }
    return { outcome: await receive(response, command, call), ...ending() };
  } finally {
    response.destroy();
  }
}

/** The main thread's side. */
export class ThreadExchange {
  readonly #aborter = new AbortController();
  readonly #head = Promise.withResolvers<HttpClientResponse>();
  readonly #keepWaiting: (() => Promise<boolean>) | undefined;
  readonly #upload: FileUpload | undefined;
  /** Settles when the thread has finished with the request. */
  readonly result: Promise<ExchangeResult>;
  #response: HttpClientResponse | undefined;
  /** Set while the thread waits for a command. */
  #command: ((command: Command) => void) | undefined;
  #piece: Uint8Array = new Uint8Array(0);
  #onReceived: CallOptions<ReceiveUpdate, unknown>["onUpdate"];

  constructor(
    start: (options: CallOptions<ExchangeUpdate, unknown>) => Promise<ExchangeResult>,
    {
      signal,
      keepWaiting,
      upload,
    }: {
      readonly upload?: FileUpload | undefined;
      readonly signal?: AbortSignal | undefined;
      readonly keepWaiting?: (() => Promise<boolean>) | undefined;
    },
  ) {
    this.#keepWaiting = keepWaiting;
    this.#upload = upload;
    const onAbort = (): void => this.abort(signal?.reason);
    if (signal?.aborted) onAbort();
    signal?.addEventListener("abort", onAbort, { once: true });
    this.result = start({ signal: this.#aborter.signal, onUpdate: (update) => this.#handle(update) });
    void this.result
      .then(({ framingBytes }) => {
        if (this.#response !== undefined) this.#response.framingBytes = framingBytes;
        this.#response?.finish(undefined);
      })
      .catch((error: unknown) => {
        if (this.#piece.length > 0) this.#response?.onLost?.(this.#piece.length);
        this.#head.reject(error);
        this.#response?.finish(error as Error);
      })
      .finally(() => signal?.removeEventListener("abort", onAbort));
  }

  get head(): Promise<HttpClientResponse> {
    return this.#head.promise;
  }

  abort(reason: unknown): void {
    this.#aborter.abort(reason);
  }

  async receive(
    order: ReceiveOrder,
    { signal, onUpdate }: CallOptions<ReceiveUpdate, unknown>,
  ): Promise<ReceiveOutcome> {
    const onAbort = (): void => this.abort(signal?.reason);
    signal?.addEventListener("abort", onAbort, { once: true });
    this.#onReceived = onUpdate;
    if (signal?.aborted) onAbort();
    else this.#command?.(order);
    try {
      return present((await this.result).outcome, "the outcome of a run");
    } finally {
      signal?.removeEventListener("abort", onAbort);
    }
  }

  #handle(update: ExchangeUpdate): unknown {
    if (typeof update === "number" || update.kind === "frames") return this.#onReceived?.(update);
    if (update.kind === "silent") return this.#keepWaiting?.().catch(() => false);
    if (update.kind === "sent") return this.#upload?.onProgress(update.position);
    if (update.kind === "read") return this.#upload?.beforeEnd(update);
    if (update.kind === "lost") return this.#response?.onLost?.(update.bytes);
    const command = new Promise<Command>((resolve) => (this.#command = resolve));
    if (update.kind === "piece") {
      this.#piece = update.piece;
      // Part of the body is on this thread now, so the rest must come here too.
      exchanges.delete(this.#response as HttpClientResponse);
      this.#deliver();
    } else if (!this.#aborter.signal.aborted) {
      this.#response = new HttpClientResponse(update, {
        resume: () => this.#deliver(),
        destroy: (error) => this.abort(error),
      });
      exchanges.set(this.#response, this);
      this.#head.resolve(this.#response);
    }
    return command;
  }

  #deliver(): void {
    const response = this.#response;
    if (response === undefined || this.#aborter.signal.aborted) return;
    this.#piece = this.#piece.subarray(response.deliver(this.#piece));
    if (this.#piece.length === 0 && response.wanted) this.#command?.("next-piece");
  }
}
