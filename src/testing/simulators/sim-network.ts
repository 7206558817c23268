/**
 * TCP between simulated processes: streams in order, with delays, stalls (a lost packet that is sent again), cuts that hold bytes
 * back until they end, resets, hosts that lose power without a word, and sockets that the kernel closes behind a killed process.
 */

import type { Address } from "../../base/address.ts";
import type { Random } from "../../base/random.ts";
import type { Connection, Listener, Network } from "../../io/network.ts";
import type { SimProcess, SimWorld } from "./sim-world.ts";

/** The network's faults. They may be changed at any time. */
export class NetworkTroubles {
  /** Maximum one-way delay. */
  delayMs = 1;
  /** Probability that a piece stalls its direction for `stallMs`. */
  stall = 0;
  stallMs = 200;
  /** Directions that are interrupted, as `from>to` of hosts. */
  readonly cuts = new Set<string>();
  /** Directions that lose large packets, as with a wrong MTU. A connection stops at its first one. */
  readonly narrow = new Set<string>();
  /** Directions in which connections are refused, although the process listens. */
  readonly refusals = new Set<string>();
}

type Place = { readonly process: SimProcess; readonly accept: (connection: Connection) => void };

const packetBytesMax = 1400;
const windowBytes = 256 * 1024;
/** Retry interval for an unanswered connection attempt. */
const connectAgainMs = 100;

export class SimNetwork {
  readonly world: SimWorld;
  readonly troubles = new NetworkTroubles();
  readonly #listeners = new Map<string, Place>();
  readonly #pairs = new Set<Pair>();
  readonly #withoutPower = new Set<string>();
  #nextPort = 40_000;

  constructor(world: SimWorld) {
    this.world = world;
  }

  /** The network as a process on `host` sees it. */
  at(host: string, process: SimProcess): Network {
    process.onDeath(() => this.#died(process));
    return {
      connect: (address, signal) => this.#connect(host, process, address, signal),
      listen: (address, onConnection) => this.#listen(host, process, address, onConnection),
    };
  }

  passes(from: string, to: string): boolean {
    return !this.troubles.cuts.has(`${from}>${to}`) && !this.#withoutPower.has(from) && !this.#withoutPower.has(to);
  }

  /** Call before the process is killed, so that its peers get no reset. */
  losePower(host: string): void {
    this.#withoutPower.add(host);
  }

  hasPower(host: string): boolean {
    return !this.#withoutPower.has(host);
  }

  regainPower(host: string): void {
    this.#withoutPower.delete(host);
    this.wake();
  }

  /** Delivers held-back bytes where possible. Call it after the partitions have changed. */
  wake(): void {
    for (const pair of this.#pairs) pair.wake();
  }

  /** Breaks some connections between hosts that chance picks. */
  reset(probability: number): number {
    let count = 0;
    for (const pair of [...this.#pairs]) {
      if (!this.world.random.chance(probability)) continue;
      pair.break();
      count++;
    }
    return count;
  }

  /** Resets the connections between two hosts, and refuses new ones until `troubles.refusals` is cleared. */
  refuse(one: string, other: string): void {
    this.troubles.refusals.add(`${one}>${other}`).add(`${other}>${one}`);
    for (const pair of [...this.#pairs]) {
      const hosts = [pair.calling.side.host, pair.called.side.host];
      if (hosts.includes(one) && hosts.includes(other)) pair.break();
    }
  }

  forget(pair: Pair): void {
    this.#pairs.delete(pair);
  }

  get connectionCount(): number {
    return this.#pairs.size;
  }

  #died(process: SimProcess): void {
    for (const [key, listener] of this.#listeners) if (listener.process === process) this.#listeners.delete(key);
    for (const pair of [...this.#pairs]) pair.died(process);
  }

  #listen(
    host: string,
    process: SimProcess,
    address: Address,
    accept: (connection: Connection) => void,
  ): Promise<Listener> {
    return new Promise((resolve, reject) => {
      const port = address.port === 0 ? this.#nextPort++ : address.port;
      const key = `${host}:${port}`;
      process.after(0, () => {
        if (this.#listeners.has(key)) {
          reject(networkError("EADDRINUSE", key));
          return;
        }
        const place: Place = { process, accept };
        this.#listeners.set(key, place);
        resolve({
          address: { host, port },
          close: async () => {
            if (this.#listeners.get(key) === place) this.#listeners.delete(key);
          },
        });
      });
    });
  }

  #connect(from: string, process: SimProcess, address: Address, signal: AbortSignal | undefined): Promise<Connection> {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) {
        reject(signal.reason as Error);
        return;
      }
      let isOver = false;
      const end = (run: () => void): void => {
        if (isOver) return;
        isOver = true;
        signal?.removeEventListener("abort", onAbort);
        run();
      };
      const onAbort = (): void => end(() => reject(signal?.reason as Error));
      signal?.addEventListener("abort", onAbort, { once: true });
      const attempt = (): void => {
        if (isOver || !process.isAlive) return;
        if (!this.passes(from, address.host) || !this.passes(address.host, from)) {
          this.world.events.after(connectAgainMs, attempt);
          return;
        }
        const key = `${address.host}:${address.port}`;
        const place = this.#listeners.get(key);
        if (place === undefined || this.troubles.refusals.has(`${from}>${address.host}`)) {
          process.enter(() => end(() => reject(networkError("ECONNREFUSED", key))));
          return;
        }
        const pair = new Pair(this, { host: from, process }, { host: address.host, process: place.process });
        this.#pairs.add(pair);
        place.process.enter(() => place.accept(pair.called));
        process.after(this.delay(), () => {
          if (isOver) pair.calling.destroy();
          else end(() => resolve(pair.calling));
        });
      };
      this.world.events.after(this.delay(), attempt);
    });
  }

  delay(): number {
    const { delayMs, stall, stallMs } = this.troubles;
    const random: Random = this.world.random;
    return random.float() * delayMs + (random.chance(stall) ? stallMs : 0);
  }
}

type Side = { readonly host: string; readonly process: SimProcess };

/** Both ends of one connection. */
class Pair {
  readonly calling: SimConnection;
  readonly called: SimConnection;
  readonly #network: SimNetwork;

  constructor(network: SimNetwork, caller: Side, callee: Side) {
    this.#network = network;
    this.calling = new SimConnection(network, caller, callee.host);
    this.called = new SimConnection(network, callee, caller.host);
    this.calling.attach(this.called, () => this.#closed());
    this.called.attach(this.calling, () => this.#closed());
  }

  wake(): void {
    this.calling.wake();
    this.called.wake();
  }

  break(): void {
    for (const end of [this.calling, this.called]) end.fail("ECONNRESET");
  }

  /** The kernel of a killed process resets its connections, unless the machine has lost power too. */
  died(process: SimProcess): void {
    for (const end of [this.calling, this.called]) if (end.side.process === process) end.abandon();
  }

  #closed(): void {
    if (this.calling.isClosed && this.called.isClosed) this.#network.forget(this);
  }
}

type Packet = { readonly bytes: Uint8Array } | { readonly end: "fin" | "reset" };

class SimConnection implements Connection {
  readonly side: Side;
  readonly remote: string;
  onClose: (error: Error | undefined) => void = () => {};
  onDrain: () => void = () => {};
  readonly #network: SimNetwork;
  readonly #to: string;
  #peer: SimConnection | undefined;
  #onPairClosed: () => void = () => {};
  #onData: ((chunk: Uint8Array) => void) | undefined;
  /** Packets that were sent and have not reached the other end's kernel. */
  #inFlight: Packet[] = [];
  #underWayBytes = 0;
  #isMoving = false;
  /** Packets that have arrived from the other end, and that the process has not read. */
  #arrived: Packet[] = [];
  #isPaused = false;
  #needsDrain = false;
  #hasEnded = false;
  #isClosed = false;

  constructor(network: SimNetwork, side: Side, to: string) {
    this.#network = network;
    this.side = side;
    this.#to = to;
    this.remote = to;
  }

  attach(peer: SimConnection, onPairClosed: () => void): void {
    this.#peer = peer;
    this.#onPairClosed = onPairClosed;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  get pendingBytes(): number {
    return Math.max(0, this.#underWayBytes - windowBytes);
  }

  get onData(): (chunk: Uint8Array) => void {
    return this.#onData ?? ((): void => {});
  }

  set onData(consumer: (chunk: Uint8Array) => void) {
    const isFirst = this.#onData === undefined;
    this.#onData = consumer;
    if (isFirst && this.#arrived.length > 0) this.side.process.after(0, () => this.#take());
  }

  write(bytes: Uint8Array): boolean {
    if (this.#isClosed || this.#hasEnded) return false;
    this.#underWayBytes += bytes.length;
    this.#send({ bytes: new Uint8Array(bytes) });
    this.#needsDrain ||= this.#underWayBytes > windowBytes;
    return !this.#needsDrain;
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    if (this.#arrived.length > 0) this.side.process.after(0, () => this.#take());
  }

  end(): void {
    if (this.#isClosed || this.#hasEnded) return;
    this.#hasEnded = true;
    this.#send({ end: "fin" });
  }

  destroy(error?: Error): void {
    if (this.#isClosed) return;
    // Queued packets are lost, and the other end sees the connection end.
    this.#inFlight = [];
    this.#hasEnded = true;
    this.#send({ end: "fin" });
    this.#close(error);
  }

  fail(code: string): void {
    this.side.process.after(0, () => this.#close(networkError(code, this.remote)));
  }

  /** Its process is dead. */
  abandon(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#inFlight = [];
    // A host without power sends nothing. A peer that keeps sending gets a reset when the host is back.
    if (this.#network.hasPower(this.side.host)) this.#send({ end: "reset" });
    this.#onPairClosed();
  }

  wake(): void {
    this.#move();
  }

  #send(packet: Packet): void {
    this.#inFlight.push(packet);
    this.#move();
  }

  /** Packets cross the network one at a time. */
  #move(): void {
    if (this.#isMoving || this.#inFlight.length === 0) return;
    if (!this.#network.passes(this.side.host, this.#to)) return;
    this.#isMoving = true;
    this.#network.world.events.after(this.#network.delay(), () => {
      this.#isMoving = false;
      if (!this.#network.passes(this.side.host, this.#to)) return;
      // All bytes written in one tick arrive in one piece.
      const isNarrow = this.#network.troubles.narrow.has(`${this.side.host}>${this.#to}`);
      const lostAt = isNarrow ? this.#inFlight.findIndex(isLarge) : -1;
      const packets = this.#inFlight.splice(0, lostAt < 0 ? this.#inFlight.length : lostAt);
      for (const packet of packets) this.#peer?.arrive(packet);
      if (lostAt >= 0) return;
      this.#underWayBytes = 0;
      if (!this.#needsDrain) return;
      this.#needsDrain = false;
      this.side.process.enter(() => !this.#isClosed && this.onDrain());
    });
  }

  arrive(packet: Packet): void {
    if (this.#isClosed) {
      // The process is dead, so its kernel responds.
      if ("bytes" in packet) this.#peer?.answerForTheDead();
      return;
    }
    this.#arrived.push(packet);
    this.side.process.enter(() => this.#take());
  }

  answerForTheDead(): void {
    if (this.#isClosed) return;
    this.#network.world.events.after(this.#network.delay(), () => this.fail("ECONNRESET"));
  }

  #take(): void {
    while (!this.#isPaused && !this.#isClosed && this.#onData !== undefined) {
      const packet = this.#arrived.shift();
      if (packet === undefined) return;
      if ("bytes" in packet) {
        this.#onData(packet.bytes);
      } else if (packet.end === "fin") {
        this.end();
        this.#close(undefined);
      } else {
        this.#close(networkError("ECONNRESET", this.remote));
      }
    }
  }

  #close(error: Error | undefined): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#arrived = [];
    this.#onPairClosed();
    queueMicrotask(() => this.side.process.enter(() => this.onClose(error)));
  }
}

function isLarge(packet: Packet): boolean {
  return "bytes" in packet && packet.bytes.length > packetBytesMax;
}

function networkError(code: string, what: string): Error {
  return Object.assign(new Error(`${code}: ${what}`), { code });
}
