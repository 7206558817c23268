/** Messages between the main thread (`file-sender.ts`) and a sender thread (`file-sender-thread.ts`). */

import type { SharedMemory } from "../system/shared-buffers.ts";

type Send = {
  readonly id: number;
  /** A duplicated descriptor, which the thread closes. */
  readonly socket: number;
  readonly lengthBytes: number;
  readonly stallTimeoutMs: number;
};

export type SenderRequest =
  /** `file` stays open until the thread is done with it. */
  | (Send & { readonly kind: "send"; readonly file: number; readonly position: number })
  /** Send from a buffer that may still be filling. */
  | (Send & { readonly kind: "send-shared"; readonly memory: number; readonly offset: number })
  | { readonly kind: "memory"; readonly memory: number; readonly shared: SharedMemory }
  | { readonly kind: "cancel"; readonly id: number };

export type SendOutcome =
  /** `sent` includes a file that ended early. */
  "sent" | "gone" | "stalled" | "cancelled";

export type SenderReport =
  | { readonly kind: "progress"; readonly id: number; readonly sentBytes: number }
  /** The next bytes are not in the page cache: the main thread should start reading them. */
  | { readonly kind: "cold"; readonly id: number; readonly position: number; readonly lengthBytes: number }
  | {
      readonly kind: "done";
      readonly id: number;
      /** The total for this send. */
      readonly sentBytes: number;
      readonly outcome: SendOutcome;
    };

export type SenderThreadData = {
  /** Signalled after each request, because the thread may be blocked in epoll. */
  readonly bell: SenderBell;
};

/** Lets threads that fill buffers wake a sender thread (`Bell` in io/system/shared-buffers.ts). */
export type SenderBell = { readonly counter: number; readonly flag: Int32Array };
