/** A load generator for small range requests over keep-alive connections. It discards the responses. */

import { connect as connectSocket, type Socket } from "node:net";
import { MiB } from "../../src/base/units.ts";
import { signHead } from "../../src/testing/signed-s3-requests.ts";

/** The head of a request for a range. */
export type MakeHead = (first: number, last: number) => string;
export type RangeRequest = { readonly head: string; readonly lengthBytes: number };

/** Signs a request as an S3 client does. `target` is `/BUCKET/KEY`. */
export function signedHead(port: number, target: string): MakeHead {
  return (first, last) => {
    const { headers } = signHead("GET", `http://127.0.0.1:${port}`, target, {
      headers: { range: `bytes=${first}-${last}` },
    });
    const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
    return `GET ${target} HTTP/1.1\r\n${lines.join("")}\r\n`;
  };
}

export function plainHead(first: number, last: number): string {
  return `GET /model.safetensors HTTP/1.1\r\nhost: bench\r\nrange: bytes=${first}-${last}\r\n\r\n`;
}

/**
 * Prepares `count` requests for ranges across the file. Signing one costs the client a tenth of reading 8 MiB, and only
 * the servers are to be compared.
 */
export function rangeRequests(head: MakeHead, count: number, bytes: number, fileBytes: number): RangeRequest[] {
  return Array.from({ length: count }, (_, i) => {
    const first = (i * bytes) % fileBytes;
    const last = Math.min(first + bytes, fileBytes) - 1;
    return { head: head(first, last), lengthBytes: last - first + 1 };
  });
}

/** Over that many connections. */
export async function readRanges(port: number, connections: number, requests: readonly RangeRequest[]): Promise<void> {
  const left = requests.values();
  const loop = async (): Promise<void> => {
    const reader = await RangeReader.open(port);
    for (const { head, lengthBytes } of left) await reader.read(head, lengthBytes);
    reader.close();
  };
  await Promise.all(Array.from({ length: Math.min(connections, requests.length) }, loop));
}

/** A keep-alive connection that discards responses, using one buffer. */
class RangeReader {
  readonly #socket: Socket;
  #left = 0;
  #isInBody = false;
  #done: () => void = () => {};
  #fail: (error: Error) => void = () => {};

  private constructor(port: number) {
    const buffer = Buffer.allocUnsafeSlow(MiB);
    const callback = (length: number): boolean => {
      this.#take(buffer.subarray(0, length));
      return true;
    };
    this.#socket = connectSocket({ port, host: "127.0.0.1", onread: { buffer, callback } });
    this.#socket.on("error", (error) => this.#fail(error));
    this.#socket.on("close", () => this.#fail(new Error("the server closed the connection")));
  }

  static async open(port: number): Promise<RangeReader> {
    const reader = new RangeReader(port);
    await new Promise<void>((done, fail) => {
      reader.#socket.once("connect", done);
      reader.#fail = fail;
    });
    return reader;
  }

  read(head: string, bytes: number): Promise<void> {
    this.#left = bytes;
    this.#isInBody = false;
    return new Promise((done, fail) => {
      this.#done = done;
      this.#fail = fail;
      this.#socket.write(head);
    });
  }

  close(): void {
    this.#fail = () => {};
    this.#socket.destroy();
  }

  #take(bytes: Buffer): void {
    let { length } = bytes;
    if (!this.#isInBody) {
      // Both servers send the head in one piece.
      const end = bytes.indexOf("\r\n\r\n");
      const status = bytes.toString("latin1", 9, 12);
      if (end === -1 || status !== "206") return this.#fail(new Error(`answered ${bytes.toString("latin1", 0, 500)}`));
      this.#isInBody = true;
      length -= end + 4;
    }
    this.#left -= length;
    if (this.#left === 0) this.#done();
  }
}
