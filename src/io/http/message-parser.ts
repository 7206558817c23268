/**
 * The part of an incremental HTTP/1.1 parser (RFC 9112) that requests and responses share: the end of the head, header
 * fields, and fixed-length, chunked and close-delimited bodies. It is strict wherever leniency could make two parties
 * disagree about the end of a message. Body bytes are never copied.
 */

import { assert } from "../../base/assert.ts";

export type BodyHandlers = {
  /** Receives body bytes and returns how many it consumed. Fewer than all stops the parser there. */
  readonly onBody: (bytes: Uint8Array) => number;
  readonly onEnd: () => void;
};

/** The body framing that the head declares. */
export type BodyFraming =
  { readonly kind: "length"; left: number } | { readonly kind: "chunk-size" } | { readonly kind: "until-close" };

type State =
  | BodyFraming
  | { readonly kind: "head" }
  | { readonly kind: "chunk-data"; left: number }
  | { readonly kind: "chunk-end" }
  | { readonly kind: "trailers" }
  | { readonly kind: "ended" };

/** Limit for a chunk-size line, including extensions, as in node:http. */
const chunkLineBytesMax = 16 * 1024;
/** More input than this is searched for the end of the head before it is decoded. */
const decodedBytesMax = 4096;

export abstract class HttpMessageParser {
  readonly #handlers: BodyHandlers;
  readonly #headerBytesMax: number;
  #state: State = { kind: "head" };
  /** The incomplete part of a head, chunk-size line or trailers. */
  #held = "";

  constructor(headerBytesMax: number, handlers: BodyHandlers) {
    this.#handlers = handlers;
    this.#headerBytesMax = headerBytesMax;
  }

  get ended(): boolean {
    return this.#state.kind === "ended";
  }

  /** The number of contiguous body bytes that are certain to follow. */
  get bodyLeftBytes(): number {
    const { kind } = this.#state;
    return kind === "length" || kind === "chunk-data" ? (this.#state as { left: number }).left : 0;
  }

  /** Whether further chunks may follow `bodyLeftBytes`. */
  get isInChunks(): boolean {
    const { kind } = this.#state;
    return kind === "chunk-size" || kind === "chunk-data" || kind === "chunk-end";
  }

  /** Returns the bytes consumed: fewer than all if the reader stopped or the message ended. Throws `malformed`. */
  feed(bytes: Uint8Array): number {
    let at = 0;
    while (at < bytes.length && this.#state.kind !== "ended") {
      const state = this.#state;
      switch (state.kind) {
        case "length":
        case "chunk-data": {
          const piece = bytes.subarray(at, at + state.left);
          const taken = this.#handlers.onBody(piece);
          at += taken;
          state.left -= taken;
          if (state.left === 0) {
            if (state.kind === "length") this.end();
            else this.#state = { kind: "chunk-end" };
          }
          if (taken < piece.length) return at;
          break;
        }
        case "until-close": {
          const piece = at === 0 ? bytes : bytes.subarray(at);
          return at + this.#handlers.onBody(piece);
        }
        case "head":
        case "trailers":
          at = this.#feedLines(bytes, at);
          break;
        case "chunk-size":
        case "chunk-end":
          at = this.#feedChunkLine(bytes, at, state.kind);
          break;
        default:
          return state satisfies never;
      }
    }
    return at;
  }

  /** Accounts for bytes of a body with a length that have bypassed `feed`. */
  skipBody(bytes: number): void {
    const state = this.#state;
    assert(state.kind === "length" && bytes <= state.left, "only the rest of a body with a length can be skipped");
    state.left -= bytes;
    if (state.left === 0) this.end();
  }

  /** Parses a head without its empty line. Calls `expectBody`, unless another head follows. */
  protected abstract parseHead(text: string): void;
  /** Throws if no valid head starts with `text`. The part before `from` has been checked before. */
  protected abstract checkPartialHead(text: string, from: number): void;
  protected abstract malformed(why: string, isTooLarge?: boolean): Error;

  protected get state(): Readonly<State> {
    return this.#state;
  }

  protected expectBody(framing: BodyFraming): void {
    this.#state = framing;
  }

  protected end(): void {
    this.#state = { kind: "ended" };
    this.#handlers.onEnd();
  }

  /** Parses the fields from `at` on, each preceded by CRLF. Names are in lower case; repeated ones are joined by `, `. */
  protected joinedFields(text: string, at: number): Record<string, string> {
    const fields = Object.create(null) as Record<string, string>;
    this.forEachField(text, at, lenientFields, (name, value) => {
      fields[name] = fields[name] === undefined ? value : `${fields[name]}, ${value}`;
    });
    return fields;
  }

  /** `syntax` is a sticky expression that matches any number of fields. Takes linear time on any input. */
  protected forEachField(
    text: string,
    from: number,
    syntax: RegExp,
    visit: (name: string, value: string) => void,
  ): void {
    syntax.lastIndex = from;
    syntax.test(text);
    if (syntax.lastIndex < text.length) {
      const start = text.lastIndexOf("\r\n", syntax.lastIndex) + 2;
      // Only the name is shown, because the value may be a secret.
      throw this.malformed(`${JSON.stringify(text.slice(start, start + 40).split(/[:\r]/)[0])} is not a valid header`);
    }
    for (let at = from; at < text.length;) {
      const colon = text.indexOf(":", at);
      const lineEnd = text.indexOf("\r", colon);
      const next = lineEnd === -1 ? text.length : lineEnd;
      let start = colon + 1;
      let end = next;
      while (start < end && isBlank(text.charCodeAt(start))) start++;
      while (end > start && isBlank(text.charCodeAt(end - 1))) end--;
      visit(text.slice(at + 2, colon).toLowerCase(), text.slice(start, end));
      at = next;
    }
  }

  /** A head or trailers: lines up to an empty one. */
  #feedLines(bytes: Uint8Array, from: number): number {
    const before = this.#held.length;
    let to = Math.min(bytes.length, from + this.#headerBytesMax - before);
    if (to - from > decodedBytesMax) {
      const blank = asBuffer(bytes).indexOf("\r\n\r\n", from, "latin1");
      if (blank !== -1) to = Math.min(to, blank + 4);
    }
    const held = this.#held + asBuffer(bytes).toString("latin1", from, to);
    const isHead = this.#state.kind === "head";
    // Trailers may be nothing but the empty line.
    const startsEmpty = !isHead && held.startsWith("\r\n");
    const end = startsEmpty ? 0 : held.indexOf("\r\n\r\n", Math.max(0, before - 3));
    if (end === -1) {
      if (held.length >= this.#headerBytesMax) {
        throw this.malformed(`its head is larger than ${this.#headerBytesMax} bytes`, true);
      }
      if (isHead) this.checkPartialHead(held, before);
      this.#held = held;
      return to;
    }
    const text = held.slice(0, end);
    this.#held = "";
    if (isHead) this.parseHead(text);
    else {
      // Trailers are checked like headers, and dropped.
      if (text !== "") this.joinedFields(`\r\n${text}`, 0);
      this.end();
    }
    if (this.#state.kind === "length" && this.#state.left === 0) this.end();
    return from + end + (startsEmpty ? 2 : 4) - before;
  }

  #feedChunkLine(bytes: Uint8Array, from: number, kind: "chunk-size" | "chunk-end"): number {
    const newline = bytes.indexOf(10, from);
    const to = newline === -1 ? bytes.length : newline + 1;
    this.#held += asBuffer(bytes).toString("latin1", from, Math.min(to, from + chunkLineBytesMax + 1));
    if (this.#held.length > chunkLineBytesMax) throw this.malformed("a chunk size line is too long");
    if (newline === -1) return to;
    const line = this.#held;
    this.#held = "";
    if (!line.endsWith("\r\n")) throw this.malformed("a line of a chunk ends without a carriage return");
    if (kind === "chunk-end") {
      if (line !== "\r\n") throw this.malformed("a chunk is longer than its size");
      this.#state = { kind: "chunk-size" };
      return to;
    }
    const match = /^0*([0-9a-fA-F]{1,12})[ \t]*(;[^\r\n]*)?\r\n$/.exec(line);
    if (match === null) throw this.malformed(`${JSON.stringify(line.slice(0, 20))} is not the size of a chunk`);
    const size = Number.parseInt(match[1] ?? "", 16);
    this.#state = size === 0 ? { kind: "trailers" } : { kind: "chunk-data", left: size };
    return to;
  }
}

const lenientFields = /(?:\r\n[!#$%&'*+\-.^_`|~0-9A-Za-z]+:[^\0\r\n]*)*/y;

function isBlank(code: number): boolean {
  return code === 0x20 || code === 0x09;
}

function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
