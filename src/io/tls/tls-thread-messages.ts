/** Messages between the main thread (`tls-threads.ts`) and a TLS thread (`tls-thread.ts`). */

import type { AcceptorSettings } from "./acceptor.ts";
import type { Handshake } from "./handshake.ts";

export type TlsThreadData = {
  /** Counts the sockets that the thread has adopted. If it dies, the main thread closes the others. */
  readonly taken: Int32Array;
  readonly lingerMs: number;
};

export type TlsOrder =
  /** `socket` is a duplicated descriptor, which the thread closes. `greeting` has already been read from it. */
  | {
      readonly kind: "accept";
      readonly listener: number;
      readonly settings: AcceptorSettings;
      readonly socket: number;
      readonly greeting: Uint8Array;
    }
  /** The main thread has closed its end; data already written must still be sent. */
  | { readonly kind: "left"; readonly id: number };

/** The addresses of the client's socket. */
export type Ends = {
  readonly remoteAddress: string | undefined;
  readonly remotePort: number | undefined;
  readonly localAddress: string | undefined;
};

export type TlsReport =
  /** `socket` is the main thread's end of the plain-text socket pair. */
  | {
      readonly kind: "secure";
      readonly listener: number;
      readonly id: number;
      readonly socket: number;
      readonly ends: Ends;
      readonly handshake: Handshake;
    }
  | { readonly kind: "failed"; readonly listener: number; readonly remote: string; readonly reason: string }
  /** Sent once for each `accept`, whatever its outcome. */
  | { readonly kind: "ended"; readonly listener: number };
