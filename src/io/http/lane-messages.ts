/** What the owner of lanes (`lanes.ts`) and a lane (`lane-thread.ts`) say to each other. */

import type { ErrorDocument } from "../../base/errors.ts";
import type { SenderBell } from "../sendfile/file-sender-messages.ts";
import type { SharedMemory } from "../system/shared-buffers.ts";
import type { PostableClientOptions } from "./client.ts";

/** What a lane is begun with. */
export type LaneData = { readonly bells: readonly SenderBell[] };

/** A part of a buffer that both sides see. */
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
      /** Before it gives up a silent peer it asks whether to go on. */
      readonly asks: boolean;
    }
  /** The next bytes of the body belong there. */
  | { readonly kind: "read"; readonly id: number; readonly place: LanePlace }
  /** The next bytes of the body are wanted as a piece of their own. */
  | { readonly kind: "take"; readonly id: number }
  /** The xxh64 of the bytes there is wanted. */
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
  /** So many more bytes lie in their place. */
  | { readonly kind: "came"; readonly id: number; readonly bytes: number }
  /**
   * So many more bytes, and the place is full or the body has ended. With `trailers` it has; without them a small `piece` of what follows comes without
   * being asked for.
   */
  | { readonly kind: "read"; readonly id: number; readonly bytes: number; readonly trailers?: HttpTrailers }
  | { readonly kind: "piece"; readonly id: number; readonly piece: Uint8Array; readonly trailers?: HttpTrailers }
  /** The lane has let go of everything that belongs to the request. */
  | { readonly kind: "failed"; readonly id: number; readonly error: ErrorDocument }
  | { readonly kind: "summed"; readonly id: number; readonly sum: Uint8Array }
  | { readonly kind: "silent"; readonly id: number }
  /** The answer to `abort`: so many bytes came, or were about to come, and will not be told of otherwise. */
  | { readonly kind: "lost"; readonly id: number; readonly bytes: number };
