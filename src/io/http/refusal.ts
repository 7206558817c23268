/** The JSON error response to a request that reaches no handler. Its connection is closed afterwards. */

import { isUtf8 } from "node:buffer";
import { HeadpondError } from "../../base/errors.ts";
import { statusLine } from "./response-head.ts";

export class Refusal extends Error {
  readonly #status: number;
  readonly #location: string | undefined;

  constructor(status: 308 | 400 | 408 | 417 | 431, message: string, location?: string) {
    super(message);
    this.#status = status;
    this.#location = location;
  }

  /** For a request target with characters that must be percent-encoded. */
  static ofTarget(target: string): Refusal {
    const hint = "percent-encode spaces and non-ASCII characters (UTF-8) in the path";
    const location = encodedTarget(target);
    return new Refusal(
      location === undefined ? 400 : 308,
      `not a request of HTTP/1.1 (invalid URL): ${hint}`,
      location,
    );
  }

  toResponse(): string {
    const body = JSON.stringify(new HeadpondError(this.#status === 408 ? "timeout" : "invalid", this.message));
    const fields = [
      "content-type: application/json",
      `content-length: ${Buffer.byteLength(body)}`,
      ...(this.#location === undefined ? [] : [`location: ${this.#location}`]),
      "connection: close",
    ];
    return `${statusLine(this.#status)}${fields.join("\r\n")}\r\n\r\n${body}`;
  }
}

/**
 * Some clients (curl) send non-ASCII names unescaped. Returns the percent-encoded target to redirect them to, as a
 * relative URL because a proxy may have added a path prefix. Undefined if the target cannot be recovered.
 */
function encodedTarget(target: string): string | undefined {
  if (!/^\/[^ \r\n]*$/.test(target) || !isUtf8(Buffer.from(target, "latin1"))) return undefined;
  const encoded = target.replace(
    /[^!-~]|["#<>\\^`{|}]/g,
    (byte) => `%${Buffer.from(byte, "latin1").toString("hex").toUpperCase()}`,
  );
  const [path = ""] = encoded.split("?", 1);
  const depth = path.split("/").length - 2;
  // The leading dot keeps a name from being read as a scheme or host.
  return `${depth === 0 ? "./" : "../".repeat(depth)}${encoded.replace(/^\/+/, "")}`;
}
