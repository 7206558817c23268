/**
 * A TCP proxy in front of a worker's data port. It records the requested ranges, and can break the responses on demand.
 */

import net, { type AddressInfo } from "node:net";
import type { Address } from "../../io/network.ts";
import { FrameParser, frameKinds } from "../../rpc/frame.ts";
import { preface } from "../../rpc/hello.ts";

const frameBytesMax = 1024 * 1024;

export class Wire {
  /** Every GET of a file's bytes: `id first-last`, or `id whole`. */
  readonly ranges: string[] = [];
  /** Requests on framed connections. */
  smallReads = 0;
  /** Breaks the connection after the given number of body bytes, the given number of times. */
  cut: { readonly afterBytes: number; times: number } | undefined;
  readonly #server = net.createServer({ noDelay: true }, (near) => this.#pass(near));
  readonly #sockets = new Set<net.Socket>();
  #target: Address | undefined;

  /** Listens, and refuses connections until `connectTo` is called. */
  static async listen(): Promise<Wire> {
    const wire = new Wire();
    await new Promise<void>((listening) => wire.#server.listen(0, "127.0.0.1", listening));
    return wire;
  }

  /** `host:port`. */
  get address(): string {
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  connectTo(target: Address): void {
    this.#target = target;
  }

  async close(): Promise<void> {
    const closed = new Promise((done) => this.#server.close(done));
    for (const socket of this.#sockets) socket.destroy();
    await closed;
  }

  #pass(near: net.Socket): void {
    if (this.#target === undefined) return void near.destroy();
    const far = net.connect({ ...this.#target, noDelay: true });
    for (const [socket, other] of [
      [near, far],
      [far, near],
    ] as const) {
      this.#sockets.add(socket);
      // Closing one end closes the other.
      socket.on("error", () => {});
      socket.on("close", () => {
        this.#sockets.delete(socket);
        other.destroy();
      });
    }
    /** Bytes received of a file's body; undefined during any other response. */
    let bodyBytes: number | undefined;
    const frames = this.#framesOf(near);
    near.on("data", (chunk: Buffer) => {
      const head = /^GET \/v1\/files\/([^\s?]+)/.exec(chunk.toString("latin1", 0, 200));
      bodyBytes = head === null ? undefined : -1;
      if (head === null) return frames(chunk);
      const range = /\r\nrange: bytes=(\S+)/i.exec(chunk.toString("latin1"));
      this.ranges.push(`${head[1]} ${range?.[1] ?? "whole"}`);
    });
    near.pipe(far);
    far.on("data", (chunk: Buffer) => {
      let at = 0;
      if (bodyBytes === -1) {
        // A worker sends the head in one piece.
        at = chunk.indexOf("\r\n\r\n") + 4;
        bodyBytes = 0;
      }
      if (bodyBytes !== undefined) bodyBytes += chunk.length - at;
      const excess = (bodyBytes ?? 0) - (this.cut?.afterBytes ?? Number.POSITIVE_INFINITY);
      if (this.cut !== undefined && excess > 0 && this.cut.times > 0) {
        this.cut.times--;
        far.removeAllListeners("data");
        near.end(chunk.subarray(0, chunk.length - excess));
      } else if (!near.write(chunk)) far.pause();
    });
    near.on("drain", () => far.resume());
  }

  #framesOf(near: net.Socket): (chunk: Buffer) => void {
    let isFramed: boolean | undefined;
    const parser = new FrameParser({
      maxFrameBytes: frameBytesMax,
      onFrame: (kind) => {
        if (kind === frameKinds.request) this.smallReads++;
        return true;
      },
    });
    return (chunk) => {
      isFramed ??= chunk.subarray(0, preface.length).equals(preface);
      if (isFramed) parser.push(near.bytesRead === chunk.length ? chunk.subarray(preface.length) : chunk);
    };
  }
}
