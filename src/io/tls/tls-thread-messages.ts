/** What the owner of TLS threads (`tls-threads.ts`) and one of them (`tls-thread.ts`) say to each other. */

import type { AcceptorSettings } from "./acceptor.ts";
import type { Handshake } from "./handshake.ts";

export type TlsThreadData = {
  /** Counts the sockets that the thread has taken over: if it dies, the others are still the owner's to close. */
  readonly taken: Int32Array;
  readonly lingerMs: number;
};

export type TlsOrder =
  /** `socket`: a duplicate, which the thread closes. `greeting`: what has been read of it. */
  | {
      readonly kind: "accept";
      readonly door: number;
      readonly settings: AcceptorSettings;
      readonly socket: number;
      readonly greeting: Uint8Array;
    }
  /** The owner has closed its end: what it has written is still to be sent. */
  | { readonly kind: "left"; readonly id: number };

/** As a socket has them. */
export type Ends = {
  readonly remoteAddress: string | undefined;
  readonly remotePort: number | undefined;
  readonly localAddress: string | undefined;
};

export type TlsReport =
  /** `socket`: the owner's end of the plain text. */
  | {
      readonly kind: "secure";
      readonly door: number;
      readonly id: number;
      readonly socket: number;
      readonly ends: Ends;
      readonly handshake: Handshake;
    }
  | { readonly kind: "failed"; readonly door: number; readonly remote: string; readonly reason: string }
  /** Once for each `accept`, whatever became of it. */
  | { readonly kind: "ended"; readonly door: number };
