/**
 * One connection of the HTTP client. Bytes arrive in one buffer that the socket fills again and again (`onread`: a third
 * of the CPU of streams), or where their user wants them; a reader that stops leaves the rest of it where it is and the socket paused,
 * so nothing is copied and the peer is slowed down.
 */

import net from "node:net";
import type tls from "node:tls";
import { formatAddress } from "../../base/address.ts";
import { assert } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { AddressGuard } from "../address-guard.ts";
import type { LowWater, LowWaterMark } from "../low-water.ts";
import type { SystemCalls } from "../system/system-calls.ts";
import type { MutualTls } from "../tls/mutual-tls.ts";
import { unreadBytes } from "../unread-bytes.ts";

export type Origin = {
  readonly secure: boolean;
  readonly host: string;
  readonly port: number;
};

/** What uses the connection now. */
export type ConnectionUser = {
  /** Returns how many bytes were used up; less than all pauses the connection until `resume`. */
  readonly onBytes: (bytes: Uint8Array) => number;
  /** Whether the bytes last given are still in use, or no more are wanted: asked after each `onBytes`. */
  readonly paused: () => boolean;
  /**
   * Where the next bytes should arrive, asked after each `onBytes`; undefined: anywhere. No larger than what comes certainly. Nothing is
   * written there once the user is gone.
   */
  readonly room?: () => Uint8Array | undefined;
  /** How many bytes will come certainly before the peer waits for anything: asked after each `onBytes`. */
  readonly certainBytes?: () => number;
  /** The connection has ended; nothing follows. */
  readonly onClose: (error: Error | undefined) => void;
};

export type ConnectOptions = {
  readonly signal: AbortSignal | undefined;
  readonly readBufferBytes: number;
  /** For https. */
  readonly tls: tls.ConnectionOptions;
  /** For http: how parts of the cluster are reached, if by TLS. */
  readonly parts?: MutualTls | undefined;
  /** Where it must not go; absent: it may go anywhere. */
  readonly guard?: AddressGuard | undefined;
  /** Absent where the system has none. */
  readonly lowWater?: LowWater | undefined;
  readonly calls?: SystemCalls | undefined;
};

/**
 * Read at once while nobody has said where to: the head of a response, and what comes with it. Small, because what is behind the head
 * may have to be copied to its place.
 */
const firstReadBytes = 16 * 1024;
/** Decrypted bytes come in records of 16 KiB. In their user's place they wait for each other, until there are so many or the turn ends. */
const gatheredBytesMax = 128 * 1024;

/** For what nobody wants any more. */
const nowhere = Buffer.allocUnsafeSlow(firstReadBytes);

/** What Node does with the buffer of `onread`. */
type BufferedSocket = net.Socket & { readonly _handle?: { useUserBuffer?(buffer: Uint8Array): void } | null };

export class HttpClientConnection {
  readonly origin: Origin;
  readonly #socket: net.Socket;
  readonly #lowWater: LowWaterMark | undefined;
  readonly #calls: SystemCalls | undefined;
  #user: ConnectionUser | undefined;
  /** What arrived and was not used up, in order. The socket is paused while there is any. */
  #rest: Uint8Array[] = [];
  #paused = false;
  /** TLS gives what it has decrypted already in spite of a pause: that goes here. */
  #spare: Uint8Array | undefined;
  readonly #isEncrypted: boolean;
  /** Where the socket puts the next bytes; the first so many are there and not handed on yet. */
  #room: Uint8Array = new Uint8Array(0);
  #gatheredBytes = 0;
  /** The room is its user's place. He leaves it when it is full, or with the connection. */
  #isInPlace = false;
  #handsOnSoon = false;
  #closed = false;
  #error: Error | undefined;
  /** Whether a response has been read from it: only then may the peer have closed it out of boredom. */
  used = false;

  private constructor(
    origin: Origin,
    socket: net.Socket,
    isEncrypted: boolean,
    { lowWater, calls }: Pick<ConnectOptions, "lowWater" | "calls">,
  ) {
    this.origin = origin;
    this.#socket = socket;
    this.#isEncrypted = isEncrypted;
    this.#calls = calls;
    this.#lowWater = isEncrypted ? undefined : lowWater?.mark(socket);
  }

  /** Rejects with `unavailable`, or with the signal's reason. */
  static open(origin: Origin, options: ConnectOptions): Promise<HttpClientConnection> {
    if (!origin.secure) {
      const dial = (secure?: tls.ConnectionOptions): Promise<HttpClientConnection> =>
        this.#dial(origin, options, secure);
      return options.parts === undefined ? dial() : options.parts.reach(origin, dial).catch(asUnavailable);
    }
    const servername = net.isIP(origin.host) === 0 ? { servername: origin.host } : {};
    return this.#dial(origin, options, { ...servername, ...options.tls });
  }

  /** In plain text without `secure`. */
  static #dial(
    origin: Origin,
    options: ConnectOptions,
    secure: tls.ConnectionOptions | undefined,
  ): Promise<HttpClientConnection> {
    const { signal, readBufferBytes } = options;
    return new Promise((resolve, reject) => {
      if (signal?.aborted) {
        reject(signal.reason as Error);
        return;
      }
      const { guard } = options;
      guard?.check(origin.host);
      const lookup = guard === undefined ? {} : { lookup: guard.lookup };
      const target = { host: origin.host, port: origin.port, ...lookup };
      const own = Buffer.allocUnsafeSlow(readBufferBytes);
      const first = own.subarray(0, firstReadBytes);
      let isMade = false;
      const onread = {
        // Called once while the socket is made, and after each read.
        buffer: (): Uint8Array => (isMade ? opened.#nextRoom(own, first) : first),
        callback: (count: number): boolean => opened.#gather(count),
      };
      let socket: net.Socket;
      if (secure === undefined) socket = net.connect({ ...target, onread });
      else {
        // Loaded by the first connection that needs it: it would be a third of the start of a short command.
        const { connect } = process.getBuiltinModule("node:tls");
        const encrypted = { ...target, ALPNProtocols: ["http/1.1"], onread };
        socket = connect({ ...encrypted, ...secure });
      }
      const opened = new HttpClientConnection(origin, socket, secure !== undefined, options);
      opened.#room = first;
      isMade = true;
      const onAbort = (): void => {
        socket.destroy();
        reject(signal?.reason as Error);
      };
      signal?.addEventListener("abort", onAbort, { once: true });
      opened.use({
        onBytes: () => 0,
        paused: () => false,
        onClose: (error) => {
          signal?.removeEventListener("abort", onAbort);
          const why = error?.message ?? "it closed at once";
          const message = `cannot connect to ${formatAddress(origin)}: ${why}`;
          reject(isHeadpondError(error) ? error : new HeadpondError("unavailable", message, { cause: error }));
        },
      });
      socket.once(secure !== undefined ? "secureConnect" : "connect", () => {
        signal?.removeEventListener("abort", onAbort);
        opened.free();
        resolve(opened);
      });
      socket.setNoDelay(true);
      socket.setKeepAlive(true, 15_000);
      socket.on("error", (error) => {
        opened.#error ??= error;
      });
      socket.on("end", () => socket.destroy());
      socket.on("close", () => opened.#close());
    });
  }

  get closed(): boolean {
    return this.#closed || this.#socket.destroyed;
  }

  /** Whether something lies unread: then it belongs to nobody, and the connection is worth nothing. */
  get hasUnread(): boolean {
    return this.#rest.length > 0;
  }

  /** Of the next `leftBytes` that the peer sends: how many will have come for nothing if the connection is destroyed now. */
  lostBytes(leftBytes: number): number {
    const hereBytes = this.#rest.reduce((sum, { length }) => sum + length, this.#gatheredBytes);
    if (hereBytes >= leftBytes) return leftBytes;
    return hereBytes + unreadBytes(this.#socket, this.#calls, leftBytes - hereBytes);
  }

  use(user: ConnectionUser): void {
    assert(this.#user === undefined, "an HTTP/1 connection has one user at a time");
    this.#user = user;
  }

  /** Back to nobody: what arrives now is unasked for, and ends the connection. */
  free(): void {
    this.#user = undefined;
    this.#paused = false;
    // Only a socket that reads notices that the peer has closed.
    if (!this.hasUnread && !this.closed) this.#socket.resume();
  }

  /** Resolves when more may be written. */
  async write(bytes: Uint8Array | string): Promise<void> {
    if (this.closed) throw this.#broken();
    if (this.#socket.write(bytes)) return;
    await new Promise<void>((resolve, reject) => {
      const settle = (): void => {
        this.#socket.off("drain", settle);
        this.#socket.off("close", settle);
        if (this.closed) reject(this.#broken());
        else resolve();
      };
      this.#socket.on("drain", settle);
      this.#socket.on("close", settle);
    });
  }

  /** Offers the rest again, then lets more arrive. */
  resume(): void {
    const rest = this.#rest;
    this.#rest = [];
    this.#paused = false;
    for (const bytes of rest) this.receive(bytes);
    if (this.#paused) return;
    if (!this.#socket.destroyed) this.#socket.resume();
    else if (this.#closed) this.#tellClosed();
  }

  /** Idle connections do not keep the process alive. */
  keepAlive(keeps: boolean): void {
    if (keeps) this.#socket.ref();
    else this.#socket.unref();
  }

  destroy(): void {
    // Records that have come are still decrypted, into where the last one went: that has another owner by now.
    if (this.#isEncrypted && this.#isInPlace) (this.#socket as BufferedSocket)._handle?.useUserBuffer?.(nowhere);
    this.#socket.destroy();
  }

  /** So many bytes more are in the room; false pauses the socket. */
  #gather(count: number): boolean {
    this.#gatheredBytes += count;
    const enoughBytes = this.#isEncrypted && this.#isInPlace ? Math.min(gatheredBytesMax, this.#room.length) : 1;
    if (this.#gatheredBytes >= enoughBytes) return this.#handOn();
    if (this.#handsOnSoon) return true;
    this.#handsOnSoon = true;
    setImmediate(() => {
      this.#handsOnSoon = false;
      if (this.#gatheredBytes > 0 && !this.#handOn()) this.#socket.pause();
    });
    return true;
  }

  #handOn(): boolean {
    const bytes = this.#room.subarray(0, this.#gatheredBytes);
    this.#room = this.#room.subarray(this.#gatheredBytes);
    this.#gatheredBytes = 0;
    return this.receive(bytes);
  }

  /** Takes bytes from the socket; false pauses it. */
  receive(bytes: Uint8Array): boolean {
    if (this.#user === undefined) {
      this.#socket.destroy();
      return false;
    }
    if (bytes.buffer === this.#spare?.buffer) this.#spare = undefined;
    if (this.#paused) {
      this.#rest.push(bytes);
      return false;
    }
    const user = this.#user;
    const count = user.onBytes(bytes);
    if (count < bytes.length) this.#rest.push(bytes.subarray(count));
    this.#paused = this.hasUnread || (this.#user === user && user.paused());
    return !this.#paused;
  }

  #nextRoom(own: Uint8Array, first: Uint8Array): Uint8Array {
    if (this.#gatheredBytes > 0) return this.#room.subarray(this.#gatheredBytes);
    // One place is followed by another as a rule, and what comes before that is known has to be copied there.
    const beside = this.#isInPlace ? first : own;
    this.#isInPlace = false;
    this.#room = this.#chooseRoom(beside, first);
    return this.#room;
  }

  #chooseRoom(own: Uint8Array, first: Uint8Array): Uint8Array {
    const user = this.#user;
    if (this.#paused && this.#isEncrypted) return (this.#spare ??= Buffer.allocUnsafeSlow(firstReadBytes));
    // What waits unread lies in the own buffer, or where its user wants it; while it does the socket is paused.
    if (user === undefined || this.hasUnread) {
      this.#lowWater?.expect(0);
      return first;
    }
    const room = user.room?.();
    this.#lowWater?.expect(room === undefined ? Math.min(user.certainBytes?.() ?? 0, own.length) : room.length);
    this.#isInPlace = room !== undefined;
    return room ?? own;
  }

  #broken(): HeadpondError {
    const message = `the connection to ${formatAddress(this.origin)} broke: ${this.#error?.message ?? "closed"}`;
    return new HeadpondError("unavailable", message, { cause: this.#error });
  }

  #close(): void {
    this.#closed = true;
    if (this.#gatheredBytes > 0) this.#handOn();
    // A reader that stopped in the middle of the last bytes gets them first.
    if (!this.hasUnread) this.#tellClosed();
  }

  #tellClosed(): void {
    const user = this.#user;
    this.#user = undefined;
    user?.onClose(this.#error);
  }
}

/** For whoever asks several peers, one whose certificate is wrong is as good as absent. */
function asUnavailable(error: unknown): never {
  if (!isHeadpondError(error, "unauthenticated")) throw error;
  throw new HeadpondError("unavailable", error.message, { cause: error });
}
