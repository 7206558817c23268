/** The server's side of TLS, for connections that somebody else has accepted. Judges nobody: whoever gets through the handshake is handed on. */

import type net from "node:net";
import type tls from "node:tls";
import { socketAddress } from "../tcp-connection.ts";

/** It can be posted. */
export type AcceptorSettings = {
  /** Another `version` is another certificate. */
  readonly identity: { readonly ca: string; readonly cert: string; readonly key: string; readonly version: number };
  readonly asksForCertificate: boolean;
  readonly handshakeTimeoutMs: number;
};

export type AcceptorEvents = {
  /** Its first byte is still to be read; `handshakeOf` tells who it is. */
  readonly onSecure: (socket: net.Socket) => void;
  /** The connection is ended. */
  readonly onFailed: (remote: string, reason: string) => void;
};

export class TlsAcceptor {
  readonly #server: tls.Server;
  #version: number;

  constructor({ identity, asksForCertificate, handshakeTimeoutMs }: AcceptorSettings, events: AcceptorEvents) {
    this.#version = identity.version;
    this.#server = process.getBuiltinModule("node:tls").createServer({
      ...contextOf(identity),
      handshakeTimeout: handshakeTimeoutMs,
      requestCert: asksForCertificate,
      // Looked at by the door, so that who is refused hears the reason.
      rejectUnauthorized: false,
    });
    this.#server.on("secureConnection", events.onSecure);
    this.#server.on("tlsClientError", (error, socket) => {
      events.onFailed(socketAddress(socket), error.message);
      // Node leaves the socket open when the handshake took too long.
      socket.destroy();
    });
  }

  /** Bytes that have been read of the socket must have been unshifted. `identity`: as it is now. */
  accept(socket: net.Socket, identity: AcceptorSettings["identity"]): void {
    if (identity.version !== this.#version) this.#server.setSecureContext(contextOf(identity));
    this.#version = identity.version;
    this.#server.emit("connection", socket);
  }
}

function contextOf({ ca, cert, key }: AcceptorSettings["identity"]): tls.SecureContextOptions {
  const { constants } = process.getBuiltinModule("node:crypto");
  // Our own parts keep their connections, and each new one is to show a certificate that is still good.
  return { ca, cert, key, minVersion: "TLSv1.2", secureOptions: constants.SSL_OP_NO_TICKET };
}
