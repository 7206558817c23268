/** State shared by the connections of one server, and their limits. */

import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { PeerCertificate } from "../io/network.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import type { Codec } from "./codec.ts";
import type { ClientHello, ServerHello } from "./hello.ts";
import type { RequestContext } from "./server-call.ts";

export type ConnectionLimits = {
  /** Maximum pending unary requests per connection, announced to clients. Beyond it the server stops reading. */
  readonly requestsPerConnectionMax: number;
  /** Maximum streams per connection. More are refused as `overloaded`. */
  readonly streamsPerConnectionMax: number;
  readonly requestFrameBytesMax: number;
  /** Maximum bytes that a client has not read. Beyond it the server stops reading. */
  readonly queuedBytesMax: number;
  readonly helloTimeoutMs: number;
  /** A connection is closed after this much silence. Clients ping more often. */
  readonly idleTimeoutMs: number;
  /** A client that reads none of its pending bytes for this long is disconnected. */
  readonly slowClientTimeoutMs: number;
};

/** A method as the server sees it. */
export type ServerMethod = {
  readonly name: string;
  readonly kind: "unary" | "stream";
  readonly request: Codec;
  /** A request with fewer fields is that of a release which is too old. */
  readonly fieldsMin: number;
  readonly answer: Codec;
  readonly handler: (request: unknown, context: RequestContext) => unknown;
};

export interface ServerHost {
  readonly limits: ConnectionLimits;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly tracer: Tracer | undefined;
  /** By number on the wire. */
  readonly methods: readonly ServerMethod[];
  /** The host that serves a connection with this hello: this one, or that of another service on the same port. */
  route(hello: ClientHello, certificate: PeerCertificate | undefined): ServerHost;
  /** Validates a client's hello and returns the server's. Throws the error to send to the client. */
  welcome(hello: ClientHello): ServerHello;
  /** Takes a slot for a request or stream. Throws `overloaded` or `unavailable` if there is none. */
  admit(kind: ServerMethod["kind"]): void;
  /** Releases a slot. */
  release(kind: ServerMethod["kind"]): void;
  /** For the metrics. `code` is an error code or `ok`. */
  answered(methodName: string, code: string): void;
  /** Gets the duration of the sampled requests. */
  readonly timed?: ((methodName: string, seconds: number) => void) | undefined;
}
