/** An HTTP request as a handler sees it. The body is read at most once, and always with a size limit. */

import type { IncomingMessage, ServerResponse } from "node:http";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import type { PeerCertificate } from "../network.ts";
import type { PendingRead } from "../read-waits.ts";
import { socketAddress } from "../tcp-connection.ts";
import { handshakeOf } from "../tls/handshake.ts";
import type { HttpLimits } from "./limits.ts";

export class HttpRequest {
  readonly method: string;
  /** The raw path and query. */
  readonly target: string;
  /** The part of `target` before the question mark, undecoded. */
  readonly path: string;
  /** Names in lower case. */
  headers: Readonly<Record<string, string | undefined>>;
  /** `host:port` of the client. */
  readonly remote: string;
  /** The caller's name for the audit log, set by the handler. */
  caller: string | undefined;
  /** Set for a read at a gateway. The handler adds what is being read. */
  read: PendingRead | undefined;
  readonly #incoming: IncomingMessage;
  readonly #limits: HttpLimits;
  readonly #clock: Clock;
  readonly #gone = new AbortController();
  /** Sends `100 Continue`. Deferred until the body is read, so that a rejected request never uploads one. */
  #askForBody: (() => void) | undefined;
  #query: URLSearchParams | undefined;

  constructor(incoming: IncomingMessage, outgoing: ServerResponse, limits: HttpLimits, clock: Clock) {
    this.#incoming = incoming;
    this.#limits = limits;
    this.#clock = clock;
    this.method = incoming.method ?? "GET";
    this.target = originForm(incoming.url ?? "/");
    const mark = this.target.indexOf("?");
    this.path = mark === -1 ? this.target : this.target.slice(0, mark);
    this.headers = incoming.headers as Record<string, string | undefined>;
    this.remote = socketAddress(incoming.socket);
    if (incoming.headers.expect?.toLowerCase() === "100-continue") this.#askForBody = () => outgoing.writeContinue();
    outgoing.once("close", () => {
      if (!outgoing.writableFinished) this.#gone.abort(clientGone(this.remote));
    });
  }

  /** The identity in the client's certificate; undefined without a trusted one. */
  get certificate(): PeerCertificate | undefined {
    return handshakeOf(this.#incoming.socket)?.certificate;
  }

  /** Whether it arrived over TLS, directly or according to a proxy. */
  get isEncrypted(): boolean {
    return (
      handshakeOf(this.#incoming.socket) !== undefined || /^https\b/i.test(this.headers["x-forwarded-proto"] ?? "")
    );
  }

  /** Fires if the client disconnects before the response is sent. */
  get signal(): AbortSignal {
    return this.#gone.signal;
  }

  get connectionSignal(): AbortSignal {
    return this.signal;
  }

  get hasQuery(): boolean {
    return this.target.length > this.path.length;
  }

  get query(): URLSearchParams {
    this.#query ??= new URLSearchParams(this.target.slice(this.path.length + 1));
    return this.#query;
  }

  /** The separate values of a repeated header, which `headers` joins. */
  valuesOf(name: string): readonly string[] {
    return this.#incoming.headersDistinct[name] ?? [];
  }

  /** `Content-Length`, if the client gave one. */
  get lengthBytes(): number | undefined {
    const text = this.headers["content-length"];
    return text === undefined ? undefined : Number(text);
  }

  /** Whether the whole body has arrived. */
  get complete(): boolean {
    return this.#incoming.complete;
  }

  /**
   * Yields the body in chunks, with backpressure. Throws `invalid` beyond `bytesMax`, `timeout` if the client stalls,
   * and `cancelled` if it disconnects.
   */
  async *stream(bytesMax: number): AsyncGenerator<Uint8Array, void, undefined> {
    if ((this.lengthBytes ?? 0) > bytesMax) throw this.#tooLarge(bytesMax);
    this.#askForBody?.();
    this.#askForBody = undefined;
    let count = 0;
    let timedOut = false;
    const watch = (): { clear(): void } =>
      this.#clock.timer(this.#limits.bodyTimeoutMs, () => {
        timedOut = true;
        this.#incoming.destroy();
      });
    let timer = watch();
    try {
      // The server drains what a reader leaves, so the stream must stay intact.
      for await (const chunk of this.#incoming.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>) {
        timer.clear();
        count += chunk.length;
        if (count > bytesMax) throw this.#tooLarge(bytesMax);
        yield chunk;
        timer = watch();
      }
    } catch (error) {
      const code = (error as NodeJS.ErrnoException).code;
      if (timedOut) {
        const message = `${this.method} ${this.path}: the body paused for ${this.#limits.bodyTimeoutMs} ms after ${count} bytes`;
        throw new HeadpondError("timeout", message, { cause: error });
      }
      if (code === "ECONNRESET" || code === "ERR_STREAM_PREMATURE_CLOSE" || code === "ABORT_ERR") {
        throw clientGone(this.remote, error);
      }
      throw error;
    } finally {
      timer.clear();
    }
    if (!this.complete) throw clientGone(this.remote);
  }

  async bytes(bytesMax: number = this.#limits.bodyBytesMax): Promise<Buffer> {
    const chunks: Uint8Array[] = [];
    for await (const chunk of this.stream(bytesMax)) chunks.push(chunk);
    return Buffer.concat(chunks);
  }

  async text(bytesMax?: number): Promise<string> {
    return (await this.bytes(bytesMax)).toString("utf8");
  }

  /** Throws `invalid` if the body is not JSON. */
  async json(bytesMax?: number): Promise<unknown> {
    const text = await this.text(bytesMax);
    try {
      return JSON.parse(text) as unknown;
    } catch (error) {
      throw new HeadpondError("invalid", `${this.method} ${this.path}: the body is not JSON`, { cause: error });
    }
  }

  #tooLarge(bytesMax: number): HeadpondError {
    return new HeadpondError("invalid", `${this.method} ${this.path}: the body is larger than ${bytesMax} bytes`);
  }
}

export function clientGone(remote: string, cause?: unknown): HeadpondError {
  return new HeadpondError("cancelled", `the client ${remote} left before the end`, { cause });
}

/** `http://host/path`, as proxies send it, → `/path`. */
function originForm(target: string): string {
  if (target.startsWith("/") || target === "*") return target;
  const match = /^https?:\/\/[^/?#]*/i.exec(target);
  const rest = match === null ? target : target.slice(match[0].length);
  return rest.startsWith("/") ? rest : `/${rest}`;
}
