/** The byte stream interface, implemented by `tcp-network.ts` and, for tests, `memory/memory-network.ts`. */

import type { MutualTls } from "./tls/mutual-tls.ts";
import type { PeerCertificate } from "./tls/options.ts";

export type Address = { readonly host: string; readonly port: number };

export type { PeerCertificate };

/** An established stream. Set the callbacks once, in the tick in which the connection is handed over. */
export interface Connection {
  readonly remote: string;
  /** The peer's certificate, if it presented a trusted one. */
  readonly certificate?: PeerCertificate | undefined;
  /** For an accepted connection: why its peer does not count as local (local-rule.ts). */
  readonly outsider?: string | undefined;
  /** `chunk` is only valid during the call. */
  onData: (chunk: Uint8Array) => void;
  /** Called once: the peer ended or the stream broke (`error`). */
  onClose: (error: Error | undefined) => void;
  /** Called when `write` returned false and the buffer has drained. */
  onDrain: () => void;
  /** Queues `bytes` (owned by the connection until `pendingBytes` is 0). False: stop until `onDrain`. */
  write(bytes: Uint8Array): boolean;
  /** Pausing applies backpressure to the peer. */
  pause(): void;
  resume(): void;
  /** Bytes not yet passed to the kernel. At 0, all buffers given to `write` may be reused. */
  readonly pendingBytes: number;
  /** Sends what is queued, then ends. */
  end(): void;
  /** Ends at once. */
  destroy(error?: Error): void;
}

export interface Listener {
  readonly address: Address;
  /** Stops accepting; existing connections live on. */
  close(): Promise<void>;
}

/** Creates connections and listeners. */
export interface Network {
  /** The cluster's TLS settings, if TLS is on, for HTTP clients and servers, which manage their own sockets. */
  readonly tls?: MutualTls | undefined;
  /** Rejects with Node's `code` (`ECONNREFUSED`, ...), or when the signal fires. */
  connect(address: Address, signal?: AbortSignal): Promise<Connection>;
  /** Port 0: any free one. With TLS, clients need a certificate unless `knowsCallers`: the service checks tokens. */
  listen(
    address: Address,
    onConnection: (connection: Connection) => void,
    knowsCallers?: () => boolean,
  ): Promise<Listener>;
}
