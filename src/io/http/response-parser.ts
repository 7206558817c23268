/** An incremental HTTP/1.1 response parser. A malformed response throws `corrupt`. */

import { HeadpondError } from "../../base/errors.ts";
import { type BodyFraming, type BodyHandlers, HttpMessageParser } from "./message-parser.ts";

export type ResponseHead = {
  readonly status: number;
  readonly reason: string;
  /** Names in lower case; repeated ones are joined by `, `. */
  readonly headers: Readonly<Record<string, string>>;
  /** Whether the connection may serve another request afterwards. */
  readonly keepAlive: boolean;
};

export type ResponseHandlers = BodyHandlers & {
  /** Once, unless the response is malformed. Interim (1xx) responses are skipped. */
  readonly onHead: (head: ResponseHead) => void;
  /** Called for `100 Continue`. */
  readonly onContinue?: () => void;
};

export class HttpResponseParser extends HttpMessageParser {
  readonly #handlers: ResponseHandlers;
  readonly #isHead: boolean;

  constructor(options: { readonly method: string; readonly headerBytesMax: number }, handlers: ResponseHandlers) {
    super(options.headerBytesMax, handlers);
    this.#handlers = handlers;
    this.#isHead = options.method === "HEAD";
  }

  /** Call when the connection closes. Throws `unavailable` if that truncates the response. */
  finish(): void {
    const { state } = this;
    if (state.kind === "ended") return;
    if (state.kind === "until-close") {
      this.end();
      return;
    }
    const missing = state.kind === "length" ? `${state.left} bytes` : "the end";
    throw new HeadpondError("unavailable", `the connection closed before ${missing} of the response had arrived`);
  }

  protected override checkPartialHead(text: string): void {
    if (!"HTTP/1.".startsWith(text.slice(0, 7))) throw this.malformed("it is not HTTP/1");
  }

  protected override malformed(why: string): HeadpondError {
    return new HeadpondError("corrupt", `malformed HTTP response: ${why}`);
  }

  protected override parseHead(text: string): void {
    const [statusLine = ""] = text.split("\r\n", 1);
    const match = /^HTTP\/1\.([01]) ([1-9][0-9]{2})(?: (.*))?$/.exec(statusLine);
    if (match === null) throw this.malformed(`${JSON.stringify(statusLine.slice(0, 40))} is not a status line`);
    const status = Number(match[2]);
    if (status === 101) throw this.malformed("it switches protocols unasked");
    if (status === 100) this.#handlers.onContinue?.();
    if (status < 200) return;
    const headers = this.joinedFields(text, statusLine.length);
    const connection = (headers["connection"] ?? "").toLowerCase();
    const body = this.#bodyState(status, headers);
    const wantsKeep = match[1] === "1" ? !/\bclose\b/.test(connection) : /\bkeep-alive\b/.test(connection);
    const ambiguous = headers["transfer-encoding"] !== undefined && headers["content-length"] !== undefined;
    const keepAlive = wantsKeep && body.kind !== "until-close" && !ambiguous;
    this.expectBody(body);
    this.#handlers.onHead({ status, reason: match[3] ?? "", headers, keepAlive });
  }

  #bodyState(status: number, headers: Readonly<Record<string, string>>): BodyFraming {
    if (this.#isHead || status === 204 || status === 304) return { kind: "length", left: 0 };
    const encoding = headers["transfer-encoding"];
    if (encoding !== undefined) {
      if (encoding.toLowerCase() !== "chunked")
        throw this.malformed(`its transfer-encoding is ${JSON.stringify(encoding)}`);
      return { kind: "chunk-size" };
    }
    const length = headers["content-length"];
    if (length === undefined) return { kind: "until-close" };
    // The same length twice is tolerated, as RFC 9110 section 8.6 allows.
    const values = new Set(length.split(",").map((value) => value.trim()));
    const [value = ""] = values;
    if (values.size !== 1 || !/^[0-9]{1,15}$/.test(value))
      throw this.malformed(`its length is ${JSON.stringify(length)}`);
    return { kind: "length", left: Number(value) };
  }
}
