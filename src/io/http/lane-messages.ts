/** Messages between the main thread (`lanes.ts`) and a lane, which is a receive thread (`lane-thread.ts`). */

import type { ErrorDocument } from "../../base/errors.ts";
import type { SenderBell } from "../sendfile/file-sender-messages.ts";
import type { SharedMemory } from "../system/shared-buffers.ts";
import type { PostableClientOptions } from "./client.ts";

/** The `workerData` of a lane. */
export type LaneData = { readonly bells: readonly SenderBell[] };

/** A range of a shared buffer. */
export type LanePlace = { readonly memory: number; readonly offset: number; readonly lengthBytes: number };

export type LaneOrder =
  | { readonly kind: "client"; readonly client: number; readonly options: PostableClientOptions }
  | { readonly kind: "close"; readonly client: number }
  | { readonly kind: "memory"; readonly memory: number; readonly shared: SharedMemory }
  | {
      readonly kind: "request";
      readonly id: number;
      readonly client: number;
      readonly method: string;
      readonly url: string;
      readonly target: string | undefined;
      readonly headers: Readonly<Record<string, string>>;
      readonly connectTimeoutMs: number | undefined;
      readonly idleTimeoutMs: number | undefined;
      /** On an idle timeout, ask the main thread whether to keep waiting. */
      readonly asks: boolean;
    }
  /** Read the next body bytes into `place`. */
  | { readonly kind: "read"; readonly id: number; readonly place: LanePlace }
  /** Send the next body bytes as a separate chunk. */
  | { readonly kind: "take"; readonly id: number }
  /** Compute the xxh64 of `place`. */
  | { readonly kind: "sum"; readonly id: number; readonly place: LanePlace }
  | { readonly kind: "abort"; readonly id: number }
  | { readonly kind: "go-on"; readonly id: number; readonly goesOn: boolean };

export type HttpTrailers = Readonly<Record<string, string>>;

export type LaneReport =
  | {
      readonly kind: "head";
      readonly id: number;
      readonly status: number;
      readonly headers: Readonly<Record<string, string>>;
    }
  /** Progress: this many more bytes are in the destination. */
  | { readonly kind: "came"; readonly id: number; readonly bytes: number }
  /**
   * This many more bytes have arrived, and the destination is full or the body has ended. `trailers` marks the end;
   * without it, a small `piece` follows unrequested.
   */
  | { readonly kind: "read"; readonly id: number; readonly bytes: number; readonly trailers?: HttpTrailers }
  | { readonly kind: "piece"; readonly id: number; readonly piece: Uint8Array; readonly trailers?: HttpTrailers }
  /** The lane no longer uses any memory of the request. */
  | { readonly kind: "failed"; readonly id: number; readonly error: ErrorDocument }
  | { readonly kind: "summed"; readonly id: number; readonly sum: Uint8Array }
  | { readonly kind: "silent"; readonly id: number }
  /** The reply to `abort`: bytes that were received or in flight, and are not reported otherwise. */
  | { readonly kind: "lost"; readonly id: number; readonly bytes: number };
