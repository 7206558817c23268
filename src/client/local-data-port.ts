/**
 * Data port for a worker in the same process, used by gateways. It needs no socket and half the copies of a loopback
 * connection. Requests for other workers go over the network.
 */

import { cancellation, toHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { DigestCheck } from "../rpc/worker-service.ts";
import {
  asGone,
  type ByteSink,
  type DataPort,
  type DataRange,
  type ObjectPut,
  type WrittenObject,
} from "./data-port.ts";
import { Handover } from "./handover.ts";

/** A worker's in-process read interface: verified bytes in order, with backpressure from the sink. */
export type LocalReader = {
  read(
    file: FileDescriptor,
    request: {
      readonly position: number;
      readonly length: number;
      readonly signal?: AbortSignal | undefined;
      readonly check?: DigestCheck | undefined;
      readonly reader?: string | undefined;
    },
    sink: ByteSink,
  ): Promise<void>;
};

/**
 * A worker's in-process write interface.
 * @internal
 */
export type LocalWriter = { put(object: ObjectPut & { readonly signal: AbortSignal }): Promise<WrittenObject> };

/** @internal */
export class LocalDataPort implements DataPort {
  readonly #address: string;
  readonly #reader: LocalReader;
  readonly #writer: LocalWriter | undefined;
  readonly #others: DataPort;

  constructor(parts: {
    readonly address: string;
    readonly reader: LocalReader;
    readonly writer: LocalWriter | undefined;
    readonly others: DataPort;
  }) {
    this.#address = parts.address;
    this.#reader = parts.reader;
    this.#writer = parts.writer;
    this.#others = parts.others;
  }

  stream(range: DataRange): AsyncIterable<Uint8Array> {
    return range.address === this.#address ? this.#stream(range) : this.#others.stream(range);
  }

  async send(range: DataRange, sink: ByteSink): Promise<void> {
    if (range.address !== this.#address) return this.#others.send(range, sink);
    try {
      await this.#reader.read(range.file, range, sink);
    } catch (error) {
      throw asGone(toHeadpondError(error));
    }
  }

  async read(range: DataRange): Promise<Uint8Array> {
    if (range.address !== this.#address) return this.#others.read(range);
    const bytes = new Uint8Array(range.length);
    let filled = 0;
    const write = async (chunk: Uint8Array): Promise<void> => {
      bytes.set(chunk, filled);
      filled += chunk.length;
    };
    try {
      await this.#reader.read(range.file, range, { write });
    } catch (error) {
      throw asGone(toHeadpondError(error));
    }
    return bytes;
  }

  /** Only staged writes, whose failures are always definite, bypass the socket. */
  async put(object: ObjectPut): Promise<WrittenObject> {
    const { address, handle, signal = new AbortController().signal } = object;
    if (address !== this.#address || handle === undefined || this.#writer === undefined)
      return this.#others.put(object);
    try {
      return await this.#writer.put({ ...object, signal });
    } catch (error) {
      throw signal.aborted ? cancellation(signal) : toHeadpondError(error);
    }
  }

  readonly call: DataPort["call"] = (...call) => this.#others.call(...call);

  close(): Promise<void> {
    return this.#others.close();
  }

  async *#stream(range: DataRange): AsyncGenerator<Uint8Array, void, undefined> {
    const { file, position, length, signal, check, reader } = range;
    const stop = new AbortController();
    const stopped = signal === undefined ? stop.signal : AbortSignal.any([signal, stop.signal]);
    const handover = new Handover();
    const done = this.#reader
      .read(file, { position, length, signal: stopped, check, reader }, { write: (chunk) => handover.give(chunk) })
      .then(
        () => handover.end(),
        (error: unknown) => handover.fail(error),
      );
    try {
      for (let chunk = await handover.take(); chunk !== undefined; chunk = await handover.take()) yield chunk;
    } catch (error) {
      throw asGone(toHeadpondError(error));
    } finally {
      stop.abort();
      handover.close();
      await done;
    }
  }
}
