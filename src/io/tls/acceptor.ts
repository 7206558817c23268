/** Performs server-side TLS handshakes on already accepted connections. Leaves authorization to the caller. */

import type net from "node:net";
import type tls from "node:tls";
import { socketAddress } from "../tcp-connection.ts";

/** Can be posted to another thread. */
export type AcceptorSettings = {
  /** `version` changes with the certificate. */
  readonly identity: {
    readonly anchors: string;
    readonly cert: string;
    readonly key: string;
    readonly version: number;
  };
  readonly asksForCertificate: boolean;
  readonly handshakeTimeoutMs: number;
};

export type AcceptorEvents = {
  /** No application data has been read yet. `handshakeOf` gives the client's identity. */
  readonly onSecure: (socket: net.Socket) => void;
  /** The connection has been closed. */
  readonly onFailed: (remote: string, reason: string) => void;
};

export class TlsAcceptor {
  readonly #server: tls.Server;
  #version: number;

  /** `eventsOf` selects which listener is notified about a TLS socket. */
  constructor(
    { identity, asksForCertificate, handshakeTimeoutMs }: AcceptorSettings,
    eventsOf: (socket: net.Socket) => AcceptorEvents | undefined,
  ) {
    this.#version = identity.version;
    this.#server = process.getBuiltinModule("node:tls").createServer({
      ...contextOf(identity),
      handshakeTimeout: handshakeTimeoutMs,
      requestCert: asksForCertificate,
      // The listener verifies the certificate, so that it can send the reason for a rejection.
      rejectUnauthorized: false,
    });
    this.#server.on("secureConnection", (socket) => eventsOf(socket)?.onSecure(socket));
    this.#server.on("tlsClientError", (error, socket) => {
      eventsOf(socket)?.onFailed(socketAddress(socket), error.message);
      // Node leaves the socket open after a handshake timeout.
      socket.destroy();
    });
  }

  /** Bytes already read must have been unshifted. `identity` is the current certificate. */
  accept(socket: net.Socket, identity: AcceptorSettings["identity"]): void {
    if (identity.version !== this.#version) this.#server.setSecureContext(contextOf(identity));
    this.#version = identity.version;
    this.#server.emit("connection", socket);
  }
}

function contextOf({ anchors, cert, key }: AcceptorSettings["identity"]): tls.SecureContextOptions {
  const { constants } = process.getBuiltinModule("node:crypto");
  // No session tickets: connections are long-lived, and each new one must present a valid certificate.
  return { ca: anchors, cert, key, minVersion: "TLSv1.2", secureOptions: constants.SSL_OP_NO_TICKET };
}
