/** The two ends of a connection in a `MemoryNetwork`. Each end sends into the other's inbox, in order. */

import type { Connection } from "../../io/network.ts";

export type Wire = {
  readonly windowBytes: number;
  /** Calls back after the latency of the network. */
  readonly later: (callback: () => void) => void;
  readonly passes: (from: string, to: string) => boolean;
  /** Calls back once, when a partition may have healed. */
  readonly onHeal: (callback: () => void) => void;
  readonly onClosed: (connection: MemoryConnection) => void;
};

type Segment = { readonly kind: "bytes"; readonly bytes: Uint8Array } | { readonly kind: "end" };

export function connectionPair(from: string, to: string, wire: Wire): [MemoryConnection, MemoryConnection] {
  const a = new MemoryConnection(from, to, wire);
  const b = new MemoryConnection(to, from, wire);
  a.attach(b);
  b.attach(a);
  return [a, b];
}

export class MemoryConnection implements Connection {
  readonly from: string;
  readonly to: string;
  onClose: (error: Error | undefined) => void = () => {};
  onDrain: () => void = () => {};
  #onData: ((chunk: Uint8Array) => void) | undefined;
  readonly #wire: Wire;
  #peer: MemoryConnection | undefined;
  /** Sent but not yet consumed by the peer, in order. */
  #outbox: Segment[] = [];
  #pendingBytes = 0;
  /** How many items of the peer's outbox have arrived and may be consumed. */
  #arrivedCount = 0;
  #paused = false;
  #ended = false;
  #closed = false;
  #muted = false;
  #needsDrain = false;

  constructor(from: string, to: string, wire: Wire) {
    this.from = from;
    this.to = to;
    this.#wire = wire;
  }

  get remote(): string {
    return this.to;
  }

  get pendingBytes(): number {
    return this.#pendingBytes;
  }

  get onData(): (chunk: Uint8Array) => void {
    return this.#onData ?? (() => {});
  }

  /** Bytes that arrived earlier are delivered in the next microtask. */
  set onData(consumer: (chunk: Uint8Array) => void) {
    const starts = this.#onData === undefined;
    this.#onData = consumer;
    if (starts) queueMicrotask(() => this.#take());
  }

  attach(peer: MemoryConnection): void {
    this.#peer = peer;
  }

  write(bytes: Uint8Array): boolean {
    if (this.#closed || this.#ended) return false;
    this.#pendingBytes += bytes.length;
    this.#send({ kind: "bytes", bytes });
    this.#needsDrain ||= this.#pendingBytes >= this.#wire.windowBytes;
    return !this.#needsDrain;
  }

  pause(): void {
    this.#paused = true;
  }

  resume(): void {
    this.#paused = false;
    queueMicrotask(() => this.#take());
  }

  end(): void {
    if (this.#closed || this.#ended) return;
    this.#ended = true;
    this.#send({ kind: "end" });
  }

  destroy(error?: Error): void {
    if (this.#closed) return;
    // Queued data is lost, but the peer still sees the end of the stream.
    this.#outbox = this.#outbox.filter(({ kind }) => kind === "end");
    this.#pendingBytes = 0;
    if (this.#peer !== undefined) this.#peer.#arrivedCount = 0;
    if (!this.#ended) this.#send({ kind: "end" });
    else if (this.#outbox.length > 0) this.#wire.later(() => this.#peer?.arrive());
    this.#ended = true;
    this.#close(error);
  }

  /** Breaks the connection with a network error. */
  fail(error: Error): void {
    this.#close(error);
  }

  /** Simulates the death of this end's process: it receives and sends nothing. */
  mute(): void {
    this.#muted = true;
    this.#closed = true;
  }

  #send(segment: Segment): void {
    this.#outbox.push(segment);
    this.#wire.later(() => this.#peer?.arrive());
  }

  /** One more item from the peer arrives, unless a partition blocks it. */
  arrive(): void {
    if (this.#muted) return;
    if (!this.#wire.passes(this.to, this.from)) {
      this.#wire.onHeal(() => this.arrive());
      return;
    }
    this.#arrivedCount++;
    this.#take();
  }

  #take(): void {
    const peer = this.#peer;
    while (peer !== undefined && !this.#paused && !this.#closed && this.#onData !== undefined) {
      const segment = this.#arrivedCount > 0 ? peer.#outbox.shift() : undefined;
      if (segment === undefined) return;
      this.#arrivedCount--;
      if (segment.kind === "bytes") {
        this.#onData(segment.bytes);
        peer.#taken(segment.bytes.length);
      } else {
        // Like a socket without half-open support, close this side too.
        this.end();
        this.#close(undefined);
      }
    }
  }

  #taken(bytes: number): void {
    this.#pendingBytes = Math.max(0, this.#pendingBytes - bytes);
    if (!this.#needsDrain || this.#pendingBytes > 0) return;
    this.#needsDrain = false;
    queueMicrotask(() => {
      if (!this.#closed) this.onDrain();
    });
  }

  #close(error: Error | undefined): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#wire.onClosed(this);
    queueMicrotask(() => this.onClose(error));
  }
}
