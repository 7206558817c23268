/** A TCP proxy on loopback that can be partitioned silently, and can alter some responses. */

import { once } from "node:events";
import net from "node:net";
import type { Address } from "../../base/address.ts";

export class LinkProxy implements AsyncDisposable {
  /** Sees each piece of a response to a request that begins with `inspected`, and may alter it in place. */
  onResponse: (piece: Buffer) => void = () => {};
  readonly #server: net.Server;
  readonly #sockets = new Set<net.Socket>();
  /** Connections that have lost bytes. They break when the partition heals, as real ones would. */
  readonly #broken = new Set<net.Socket>();
  #isCut = false;

  private constructor(target: Address, inspected: string | undefined) {
    this.#server = net.createServer({ noDelay: true, allowHalfOpen: true }, (client) => {
      const server = net.connect({ ...target, noDelay: true, allowHalfOpen: true });
      let isInspected = false;
      this.#forward(client, server, (piece) => {
        isInspected = piece.toString("latin1", 0, inspected?.length ?? 0) === inspected;
      });
      this.#forward(server, client, (piece) => {
        if (isInspected) this.onResponse(piece);
      });
    });
  }

  static async start(port: number, target: Address, inspected?: string): Promise<LinkProxy> {
    const proxy = new LinkProxy(target, inspected);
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
