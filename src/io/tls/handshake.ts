/** What the handshake of a TLS connection has shown of its other end, whichever thread took part in it. */

import type net from "node:net";
import type tls from "node:tls";
import type { PeerCertificate } from "../network.ts";

/** It can be posted. */
export type Handshake = {
  /** Undefined: none that an authority of ours vouches for. */
  readonly certificate: PeerCertificate | undefined;
  readonly hasShownCertificate: boolean;
  /** Why it was not taken, in OpenSSL's words. */
  readonly doubt: string;
};

/** Extended key usage `server auth` (RFC 5280, 4.2.1.12). */
const serverAuth = "1.3.6.1.5.5.7.3.1";

const handshakes = new WeakMap<net.Socket, Handshake>();

/** Of a connection that is established. Undefined: it is in plain text. */
export function handshakeOf(socket: net.Socket): Handshake | undefined {
  if (!handshakes.has(socket) && (socket as Partial<tls.TLSSocket>).encrypted === true) {
    handshakes.set(socket, read(socket as tls.TLSSocket));
  }
  return handshakes.get(socket);
}

/** The socket carries the plain text of a connection whose TLS another thread takes off. */
export function noteHandshake(socket: net.Socket, handshake: Handshake): void {
  handshakes.set(socket, handshake);
}

function read(socket: tls.TLSSocket): Handshake {
  const shown = socket.getPeerX509Certificate();
  // Whoever may be a server passes for a master or worker at the other end of a connection, too. One that does not say what it is for may not.
  const isPart = shown?.keyUsage?.includes(serverAuth) ?? false;
  return {
    certificate: socket.authorized && shown !== undefined ? { name: commonName(shown.subject), isPart } : undefined,
    hasShownCertificate: shown !== undefined,
    doubt: String(socket.authorizationError),
  };
}

/** `subject`: one attribute a line. Several common names: the last one, as OpenSSL has it for host names. */
function commonName(subject: string | undefined): string {
  const names = (subject ?? "").split("\n").filter((line) => line.startsWith("CN="));
  return names.at(-1)?.slice("CN=".length) ?? "";
}
