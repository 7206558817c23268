/**
 * Calls in both directions over a Unix socket, with descriptors attached. Each packet is one JSON message
 * (docs/formats/fuse.md). The socket's file mode is the only access control: a peer is fully trusted.
 */

import fs from "node:fs";
import { constants } from "node:os";
import { basename, dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { errnoOf, errorFromDocument, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { parseJson } from "../../base/lenient.ts";
import { Mutex } from "../../base/mutex.ts";
import { KiB } from "../../base/units.ts";
import { checked, type Linux, type Watch } from "./linux.ts";

/** A value with descriptors. A sender keeps its descriptors; a receiver owns those that it gets. */
export type Packet<Value> = { readonly value: Value; readonly descriptors?: readonly number[] };

/** Method names with their argument and result. */
export type Methods = Record<string, { readonly takes: unknown; readonly gives: unknown }>;

/** A handler owns the descriptors that it is given. */
export type Handlers<M extends Methods> = {
  readonly [Name in keyof M]: (
    value: M[Name]["takes"],
    descriptors: readonly number[],
  ) => Packet<M[Name]["gives"]> | Promise<Packet<M[Name]["gives"]>>;
};

export type Listener = {
  /** False once a successor has replaced the socket file. */
  readonly isCurrent: boolean;
  close(): void;
};

type Message = { readonly id: number; readonly method?: string; readonly value?: unknown; readonly error?: unknown };

/** The largest message between the processes of a FUSE mount. */
const messageBytesMax = 128 * KiB;
const fullRetryMs = 2;
const { EAGAIN, EINTR } = constants.errno;
const inbox = Buffer.allocUnsafeSlow(messageBytesMax);

export class Channel<Remote extends Methods, Local extends Methods> {
  readonly closed: Promise<void>;
  readonly #linux: Linux;
  readonly #socket: number;
  readonly #watch: Watch;
  readonly #calls = new Map<number, PromiseWithResolvers<Packet<unknown>>>();
  readonly #markClosed: () => void;
  #handlers: Partial<Handlers<Local>> = {};
  /** Keeps messages in order while the socket is full. */
  readonly #sending = new Mutex();
  #lastId = 0;
  #isClosed = false;

  /** Takes ownership of the socket. */
  constructor(linux: Linux, socket: number) {
    this.#linux = linux;
    this.#socket = socket;
    ({ promise: this.closed, resolve: this.#markClosed } = Promise.withResolvers<void>());
    this.#watch = linux.watch(socket, () => this.#receive());
  }

  /** Must be called in the tick that created the channel. */
  handle(handlers: Handlers<Local>): void {
    this.#handlers = handlers;
  }

  /** Rejects with the peer's error, or with `unavailable` once the channel is closed. */
  async call<Name extends keyof Remote & string>(
    method: Name,
    value: Remote[Name]["takes"],
    descriptors: readonly number[] = [],
  ): Promise<Required<Packet<Remote[Name]["gives"]>>> {
    if (this.#isClosed) throw closedError();
    const id = ++this.#lastId;
    const reply = Promise.withResolvers<Packet<unknown>>();
    this.#calls.set(id, reply);
    this.#send({ id, method, value }, descriptors);
    return (await reply.promise) as Required<Packet<Remote[Name]["gives"]>>;
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#watch.close();
    fs.closeSync(this.#socket);
    for (const { reject } of this.#calls.values()) reject(closedError());
    this.#calls.clear();
    this.#markClosed();
  }

  #send(message: Message, descriptors: readonly number[]): void {
    const bytes = Buffer.from(JSON.stringify(message));
    void this.#sending.run(async () => {
      while (!this.#isClosed) {
        const result = bytes.length > messageBytesMax ? -1 : this.#linux.send(this.#socket, bytes, descriptors);
        if (result >= 0) return;
        if (result === -EAGAIN || result === -EINTR) await sleep(fullRetryMs);
        else this.close();
      }
    });
  }

  #receive(): void {
    while (!this.#isClosed) {
      const descriptors: number[] = [];
      const length = this.#linux.receive(this.#socket, inbox, descriptors);
      if (length === -EAGAIN || length === -EINTR) return;
      const message = length > 0 ? parse(inbox.toString("utf8", 0, length)) : undefined;
      const call = message?.method === undefined ? this.#calls.get(message?.id ?? 0) : undefined;
      if (message?.method !== undefined) void this.#answer(message, message.method, descriptors);
      else if (message === undefined || call === undefined) {
        closeAll(descriptors);
        this.close();
      } else {
        this.#calls.delete(message.id);
        if (message.error === undefined) call.resolve({ value: message.value, descriptors });
        else call.reject(errorFromDocument(message.error));
      }
    }
  }

  async #answer({ id, value }: Message, method: string, descriptors: readonly number[]): Promise<void> {
    try {
      const handler = Object.hasOwn(this.#handlers, method) ? this.#handlers[method] : undefined;
      if (handler === undefined) {
        closeAll(descriptors);
        throw new HeadpondError("unsupported", `the other process of the mount does not know ${method}: upgrade it`);
      }
      const result = await handler(value, descriptors);
      this.#send({ id, value: result.value }, result.descriptors ?? []);
    } catch (error) {
      this.#send({ id, error: toHeadpondError(error).toJSON() }, []);
    }
  }
}

/** Throws an error with the `code` of connect(2), such as `ENOENT`, `ECONNREFUSED` or `EACCES`. */
export function connectSocket(linux: Linux, path: string): number {
  return withSocket(linux, path, (socket, address) => checked(linux.connect(socket, address), `connect ${path}`));
}

/** The errno with which a connection to the socket fails now, if any. */
export function connectProblem(linux: Linux, path: string): string | undefined {
  try {
    closeAll([connectSocket(linux, path)]);
    return undefined;
  } catch (error) {
    return errnoOf(error) ?? "EIO";
  }
}

/** Listens on a socket that only its owner and root can use. Replaces an existing socket file. */
export function listenOn(linux: Linux, path: string, onSocket: (socket: number) => void): Listener {
  fs.rmSync(path, { force: true });
  const listener = withSocket(linux, path, (socket, address) => {
    checked(linux.bind(socket, address), `bind ${path}`);
    // No client can connect before `listen`.
    fs.chmodSync(path, 0o600);
    checked(linux.listen(socket), `listen ${path}`);
  });
  const { ino } = fs.statSync(path);
  const watch = linux.watch(listener, () => {
    for (let socket = linux.accept(listener); socket >= 0; socket = linux.accept(listener)) onSocket(socket);
  });
  const isCurrent = (): boolean => fs.statSync(path, { throwIfNoEntry: false })?.ino === ino;
  return {
    get isCurrent() {
      return isCurrent();
    },
    close: () => {
      watch.close();
      if (isCurrent()) fs.rmSync(path, { force: true });
      fs.closeSync(listener);
    },
  };
}

export function socketPair(linux: Linux): readonly [number, number] {
  const pair = linux.socketPair();
  if (typeof pair === "number") checked(pair, "socketpair");
  return pair as readonly [number, number];
}

export function closeAll(descriptors: readonly number[]): void {
  for (const descriptor of descriptors) fs.closeSync(descriptor);
}

/** Addresses the path through its open directory, since a socket address has at most 107 bytes. */
function withSocket(linux: Linux, path: string, use: (socket: number, address: string) => unknown): number {
  const directory = fs.openSync(dirname(path), "r");
  let socket: number | undefined;
  try {
    socket = checked(linux.socket(), "socket");
    use(socket, `/proc/self/fd/${directory}/${basename(path)}`);
    return socket;
  } catch (error) {
    if (socket !== undefined) fs.closeSync(socket);
    throw error;
  } finally {
    fs.closeSync(directory);
  }
}

function parse(text: string): Message | undefined {
  const message = parseJson(text) as Message | null | undefined;
  return typeof message?.id === "number" ? message : undefined;
}

function closedError(): HeadpondError {
  return new HeadpondError("unavailable", "the other process of the mount has closed its socket");
}
