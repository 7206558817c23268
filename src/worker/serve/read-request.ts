/** The request for a range of a file, and the sink that takes its bytes. */

import type { DigestCheck } from "../../rpc/worker-service.ts";

export type ByteSink = {
  /** Resolves when the buffer may be reused. May be called before earlier writes have resolved. */
  write(bytes: Uint8Array): Promise<void>;
  /**
   * Sends a file range by descriptor, after all writes have resolved. Resolves with the bytes sent, which are fewer
   * than requested if the file was short. Absent if the sink only takes bytes.
   */
  readonly sendFile?: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  /**
   * Like `write`, on a thread, for a shared buffer (`io/system/shared-buffers.ts`). No other write may be in flight.
   */
  readonly sendShared?: (bytes: Uint8Array) => Promise<void>;
};

export type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

export type ReadRequest = {
  readonly position: number;
  readonly length: number;
  readonly signal?: AbortSignal | undefined;
  /** Given by a client that can continue a whole read in another request. */
  readonly check?: DigestCheck | undefined;
  /** See `base/reader-id.ts`. Requests without one count as a single reader. */
  readonly reader?: string | undefined;
  /** The path that the client has opened, if the descriptor may be of another with the same content. */
  readonly path?: string | undefined;
};
