/** The peer identity from a TLS handshake, whichever thread performed it. */

import type net from "node:net";
import type tls from "node:tls";
import { holderOf } from "./certificates.ts";
import type { PeerCertificate } from "./options.ts";

/** Can be posted to another thread. */
export type Handshake = {
  /** Undefined unless a trusted CA issued it. */
  readonly certificate: PeerCertificate | undefined;
  readonly hasShownCertificate: boolean;
  /** OpenSSL's verification error. */
  readonly doubt: string;
};

/** OpenSSL's default limit for the depth of a chain. */
const chainLengthMax = 100;

const handshakes = new WeakMap<net.Socket, Handshake>();

/** For an established connection; undefined if it is plain text. */
export function handshakeOf(socket: net.Socket): Handshake | undefined {
  if (!handshakes.has(socket) && (socket as Partial<tls.TLSSocket>).encrypted === true) {
    handshakes.set(socket, read(socket as tls.TLSSocket));
  }
  return handshakes.get(socket);
}

/** Attaches a handshake to a stream whose TLS is terminated by another thread. */
export function noteHandshake(socket: net.Socket, handshake: Handshake): void {
  handshakes.set(socket, handshake);
}

function read(socket: tls.TLSSocket): Handshake {
  const { X509Certificate } = process.getBuiltinModule("node:crypto");
  const chain = chainOf(socket);
  const [shown] = chain;
  const isTrusted = socket.authorized && shown !== undefined;
  return {
    certificate: isTrusted ? { ...holderOf(new X509Certificate(Buffer.from(shown, "base64"))), chain } : undefined,
    hasShownCertificate: shown !== undefined,
    doubt: String(socket.authorizationError),
  };
}

function chainOf(socket: tls.TLSSocket): string[] {
  const chain: string[] = [];
  // Null after the socket has closed, and empty if the peer has no certificate.
  let link = socket.getPeerCertificate(true) as Partial<tls.DetailedPeerCertificate> | null | undefined;
  while (link?.raw !== undefined && chain.length < chainLengthMax) {
    chain.push(link.raw.toString("base64"));
    // A root is its own issuer.
    link = link.issuerCertificate === link ? undefined : link.issuerCertificate;
  }
  return chain;
}
