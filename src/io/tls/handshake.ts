/** The peer identity from a TLS handshake, whichever thread performed it. */

import type net from "node:net";
import type tls from "node:tls";
import type { PeerCertificate } from "../network.ts";

/** Can be posted to another thread. */
export type Handshake = {
  /** Undefined unless a trusted CA issued it. */
  readonly certificate: PeerCertificate | undefined;
  readonly hasShownCertificate: boolean;
  /** OpenSSL's verification error. */
  readonly doubt: string;
};

/** Extended key usage `server auth` (RFC 5280, 4.2.1.12). */
const serverAuth = "1.3.6.1.5.5.7.3.1";

const handshakes = new WeakMap<net.Socket, Handshake>();

/** For an established connection; undefined if it is plain text. */
export function handshakeOf(socket: net.Socket): Handshake | undefined {
  if (!handshakes.has(socket) && (socket as Partial<tls.TLSSocket>).encrypted === true) {
    handshakes.set(socket, read(socket as tls.TLSSocket));
  }
  return handshakes.get(socket);
}

/** Attaches a handshake to a plain socket whose TLS is terminated by another thread. */
export function noteHandshake(socket: net.Socket, handshake: Handshake): void {
  handshakes.set(socket, handshake);
}

function read(socket: tls.TLSSocket): Handshake {
  const shown = socket.getPeerX509Certificate();
  // A certificate with serverAuth can act as a master or worker anyway. One without any key usage does not count.
  const isPart = shown?.keyUsage?.includes(serverAuth) ?? false;
  return {
    certificate: socket.authorized && shown !== undefined ? { name: commonName(shown.subject), isPart } : undefined,
    hasShownCertificate: shown !== undefined,
    doubt: String(socket.authorizationError),
  };
}

/** `subject` has one attribute per line. Like OpenSSL, uses the last of several common names. */
function commonName(subject: string | undefined): string {
  const names = (subject ?? "").split("\n").filter((line) => line.startsWith("CN="));
  return names.at(-1)?.slice("CN=".length) ?? "";
}
