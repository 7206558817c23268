/** What the main thread and a thread that sends files (`file-sender.ts`, `file-sender-thread.ts`) say to each other. */

import type { SharedMemory } from "../system/shared-buffers.ts";

type Send = {
  readonly id: number;
  /** A duplicate, which the thread closes. */
  readonly socket: number;
  readonly lengthBytes: number;
  readonly stallTimeoutMs: number;
};

export type SenderRequest =
  /** `file` stays open until the thread is done with it. */
  | (Send & { readonly kind: "send"; readonly file: number; readonly position: number })
  /** Out of a buffer that may still be growing. */
  | (Send & { readonly kind: "send-shared"; readonly memory: number; readonly offset: number })
  | { readonly kind: "memory"; readonly memory: number; readonly shared: SharedMemory }
  | { readonly kind: "cancel"; readonly id: number };

export type SendOutcome =
  /** All of it, or all that the file gave. */
  "sent" | "gone" | "stalled" | "cancelled";

export type SenderReport =
  | { readonly kind: "progress"; readonly id: number; readonly sentBytes: number }
  /** The next bytes are not in memory: whoever can wait for the disk should bring them there. */
  | { readonly kind: "cold"; readonly id: number; readonly position: number; readonly lengthBytes: number }
  | {
      readonly kind: "done";
      readonly id: number;
      /** In all. */
      readonly sentBytes: number;
      readonly outcome: SendOutcome;
    };

export type SenderThreadData = {
  /** Its counter is raised after each request: the thread may be waiting for sockets. */
  readonly bell: SenderBell;
};

/** How threads that fill buffers wake one that sends from them (`Bell` in io/system/shared-buffers.ts). */
export type SenderBell = { readonly counter: number; readonly flag: Int32Array };
