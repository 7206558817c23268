/** A TCP load balancer without health checks: it deals connections to its targets in turn, and can lose them. */

import net, { type AddressInfo } from "node:net";
import type { Address } from "../../io/network.ts";

/** `dead`: its connections are reset. `silent`: they stay open, and nothing passes. */
export type TargetFault = "dead" | "silent";

type Pair = { readonly target: number; readonly near: net.Socket; readonly far: net.Socket };

export class Balancer {
  /** The bytes that each target has sent to clients. */
  readonly sentBytes: number[];
  /** Called after each chunk to a client. */
  onSent: (() => void) | undefined;
  readonly #targets: readonly Address[];
  readonly #server = net.createServer({ noDelay: true }, (near) => this.#pass(near));
  readonly #pairs = new Set<Pair>();
  readonly #faults = new Map<number, TargetFault>();
  #turn = 0;

  private constructor(targets: readonly Address[]) {
    this.#targets = targets;
    this.sentBytes = targets.map(() => 0);
  }

  static async listen(targets: readonly Address[], host = "127.0.0.1", port = 0): Promise<Balancer> {
    const balancer = new Balancer(targets);
    await new Promise<void>((listening) => balancer.#server.listen(port, host, listening));
    return balancer;
  }

  /** `host:port`. */
  get address(): string {
    const { address, port } = this.#server.address() as AddressInfo;
    return `${address}:${port}`;
  }

  get totalBytes(): number {
    return this.sentBytes.reduce((sum, bytes) => sum + bytes, 0);
  }

  fail(target: number, fault: TargetFault): void {
    this.#faults.set(target, fault);
    for (const pair of this.#pairs) if (pair.target === target) apply(pair, fault);
  }

  /** New connections work again. Silent ones stay silent. */
  heal(): void {
    this.#faults.clear();
  }

  async close(): Promise<void> {
    const closed = new Promise((done) => this.#server.close(done));
    for (const pair of this.#pairs) apply(pair, "dead");
    await closed;
  }

  #pass(near: net.Socket): void {
    const target = this.#turn++ % this.#targets.length;
    const far = net.connect({ ...(this.#targets[target] as Address), noDelay: true });
    const pair = { target, near, far };
    this.#pairs.add(pair);
    for (const socket of [near, far]) socket.on("error", () => apply(pair, "dead"));
    near.on("close", () => {
      this.#pairs.delete(pair);
      far.destroy();
    });
    near.pipe(far).pipe(near);
    far.on("data", (chunk: Buffer) => {
      this.sentBytes[target] = (this.sentBytes[target] ?? 0) + chunk.length;
      this.onSent?.();
    });
    const fault = this.#faults.get(target);
    if (fault !== undefined) apply(pair, fault);
  }
}

function apply({ near, far }: Pair, fault: TargetFault): void {
  if (fault === "dead") {
    near.destroy();
    far.destroy();
    return;
  }
  near.unpipe(far).resume();
  far.unpipe(near).pause();
}
