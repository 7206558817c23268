/**
 * An incremental parser of one HTTP/1.1 request. It throws a `Refusal` for everything that a proxy in front might frame
 * differently (RFC 9112, section 11.2): bare line feeds, folded lines, a space before a colon, two lengths, a length
 * beside `transfer-encoding`, and any coding but `chunked`.
 */

import { type BodyFraming, type BodyHandlers, HttpMessageParser } from "./message-parser.ts";
import { Refusal } from "./refusal.ts";

export type RequestHead = {
  readonly method: string;
  readonly target: string;
  readonly isHttp10: boolean;
  /** Names in lower case. Values have one character per byte. */
  readonly headers: Readonly<Record<string, string | undefined>>;
  /** The separate values of the headers that occur more than once. */
  readonly repeated: ReadonlyMap<string, readonly string[]> | undefined;
  readonly hasBody: boolean;
  readonly expectsContinue: boolean;
  /** Whether the client allows another request on the connection. */
  readonly keepAlive: boolean;
};

export type RequestHandlers = BodyHandlers & { readonly onHead: (head: RequestHead) => void };

/** Header fields per request. */
const fieldsMax = 1000;

const requestLine = /[A-Z][A-Z-]{0,19} +(?:\/[!-~]*|\*|[A-Za-z]+:\/\/[!-~]*) +HTTP\/1\.[01](?=\r\n|$)/y;
const fields = /(?:\r\n[!#$%&'*+\-.^_`|~0-9A-Za-z]+:[\t\x20-\x7e\x80-\xff]*)*/y;
/** Headers that are not lists. If one is repeated, the first value counts. */
const singleValued = new Set([
  ...["authorization", "proxy-authorization", "content-type", "if-modified-since", "if-unmodified-since"],
  ...["referer", "user-agent", "expires"],
]);
/** Objects with this prototype inherit nothing, like those without one, but V8 does not turn them into hash tables. */
const emptyPrototype: object = Object.create(null) as object;

export class HttpRequestParser extends HttpMessageParser {
  readonly #handlers: RequestHandlers;

  constructor(headerBytesMax: number, handlers: RequestHandlers) {
    super(headerBytesMax, handlers);
    this.#handlers = handlers;
  }

  protected override parseHead(text: string): void {
    requestLine.lastIndex = 0;
    if (!requestLine.test(text)) throw this.#badRequestLine(text);
    const lineEnd = requestLine.lastIndex;
    const space = text.indexOf(" ");
    const isHttp10 = text[lineEnd - 1] === "0";
    const headers = Object.create(emptyPrototype) as Record<string, string | undefined>;
    let repeated: Map<string, string[]> | undefined;
    let count = 0;
    this.forEachField(text, lineEnd, fields, (name, value) => {
      if (++count > fieldsMax) throw new Refusal(431, `the request has more than ${fieldsMax} headers`);
      const earlier = headers[name];
      if (earlier === undefined) {
        headers[name] = value;
        return;
      }
      if (name === "host" && value === earlier) return;
      if (name === "content-length" || name === "host") throw this.malformed(`it has two ${name} headers`);
      repeated ??= new Map();
      repeated.getOrInsertComputed(name, () => [earlier]).push(value);
      if (!singleValued.has(name)) headers[name] = `${earlier}${name === "cookie" ? "; " : ", "}${value}`;
    });
    if (!isHttp10 && headers["host"] === undefined) throw this.malformed("it has no host header");
    const target = text.slice(space + 1, lineEnd - " HTTP/1.1".length).trim();
    // The authority of an absolute target replaces the header (RFC 9112, section 3.2.2).
    if (target[0] !== "/")
      headers["host"] = /^[a-z]+:\/\/(?:[^/?#@]*@)?([^/?#]+)/i.exec(target)?.[1] ?? headers["host"];
    const expect = isHttp10 ? undefined : headers["expect"];
    if (expect !== undefined && !/^100-continue(?:[ \t]*,[ \t]*100-continue)*$/i.test(expect)) {
      throw new Refusal(417, "the only supported expectation is 100-continue");
    }
    const body = this.#framing(headers, isHttp10);
    const connection = headers["connection"];
    const closes = connection !== undefined && /\bclose\b/i.test(connection);
    this.expectBody(body);
    this.#handlers.onHead({
      method: text.slice(0, space),
      target,
      isHttp10,
      headers,
      repeated,
      hasBody: body.kind !== "length" || body.left > 0,
      expectsContinue: expect !== undefined,
      keepAlive: !closes && (!isHttp10 || /\bkeep-alive\b/i.test(connection ?? "")),
    });
  }

  protected override checkPartialHead(text: string, from: number): void {
    if (!/^[A-Z][A-Z-]{0,19}(?: |$)/.test(text)) throw this.malformed("it does not start with a method");
    if (/[^\r]\n/.test(text.slice(Math.max(0, from - 1))))
      throw this.malformed("a line ends without a carriage return");
  }

  protected override malformed(why: string, isTooLarge = false): Refusal {
    return isTooLarge
      ? new Refusal(431, "the head of the request is too large")
      : new Refusal(400, `not a request of HTTP/1.1 (${why})`);
  }

  #framing(headers: RequestHead["headers"], isHttp10: boolean): BodyFraming {
    const length = headers["content-length"];
    const encoding = headers["transfer-encoding"];
    if (encoding !== undefined) {
      if (length !== undefined) throw this.malformed("it has both content-length and transfer-encoding");
      if (isHttp10 || encoding.toLowerCase() !== "chunked")
        throw this.malformed("its transfer-encoding is not supported");
      return { kind: "chunk-size" };
    }
    if (length !== undefined && !/^0*[0-9]{1,15}$/.test(length))
      throw this.malformed("its content-length is not a number");
    return { kind: "length", left: length === undefined ? 0 : Number(length) };
  }

  #badRequestLine(text: string): Refusal {
    const target = /^[A-Z]+ (\/[^\r\n]*) HTTP\/1\.[01](?:\r\n|$)/.exec(text)?.[1];
    const isTargetBad = target !== undefined && /[^!-~]/.test(target);
    return isTargetBad ? Refusal.ofTarget(target) : this.malformed("its first line is malformed");
  }
}
