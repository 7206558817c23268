/** A TCP proxy on loopback that can be partitioned silently, and can alter the blocks that peers fetch through it. */

import { once } from "node:events";
import net from "node:net";
import type { Address } from "../../base/address.ts";

export class LinkProxy implements AsyncDisposable {
  /** Sees each piece of a response to a peer's block request, and may alter it in place. */
  onBlockBytes: (piece: Buffer) => void = () => {};
  readonly #server: net.Server;
  readonly #sockets = new Set<net.Socket>();
  /** Connections that have lost bytes. They break when the partition heals, as real ones would. */
  readonly #broken = new Set<net.Socket>();
  #isCut = false;

  private constructor(target: Address) {
    this.#server = net.createServer({ noDelay: true, allowHalfOpen: true }, (client) => {
      const server = net.connect({ ...target, noDelay: true, allowHalfOpen: true });
      let isBlock = false;
      this.#forward(client, server, (piece) => {
        isBlock = piece.toString("latin1", 0, 15) === "GET /v1/blocks/";
      });
      this.#forward(server, client, (piece) => {
        if (isBlock) this.onBlockBytes(piece);
      });
    });
  }

  static async start(port: number, target: Address): Promise<LinkProxy> {
    const proxy = new LinkProxy(target);
    await once(proxy.#server.listen(port, "127.0.0.1"), "listening");
    return proxy;
  }

  cut(): void {
    this.#isCut = true;
  }

  heal(): void {
    this.#isCut = false;
    for (const socket of this.#broken) socket.destroy();
    this.#broken.clear();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
    await once(this.#server, "close");
  }

  #forward(from: net.Socket, to: net.Socket, inspect: (piece: Buffer) => void): void {
    const unlessCut = (pass: () => void): void => {
      if (this.#isCut) this.#broken.add(from).add(to);
      else pass();
    };
    this.#sockets.add(from);
    from.on("data", (piece: Buffer) =>
      unlessCut(() => {
        inspect(piece);
        if (!to.write(piece)) from.pause();
      }),
    );
    to.on("drain", () => from.resume());
    from.on("end", () => unlessCut(() => to.end()));
    from.on("error", () => {});
    from.on("close", (hadError) => {
      this.#sockets.delete(from);
      unlessCut(() => (hadError ? to.destroy() : to.destroySoon()));
    });
  }
}
