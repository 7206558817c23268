/**
 * Explains TLS failures between cluster nodes and names the remedy: for clients from the codes of Node and OpenSSL, and
 * for servers when they reject a certificate.
 *
 * A server always sends its rejection as an HTTP response. Browsers and `curl` display it, and Headpond's clients
 * recognize its first bytes, which no other Headpond protocol starts with.
 */

import type tls from "node:tls";
import { type Address, formatAddress } from "../../base/address.ts";
import { errnoOf, errorFromDocument, HeadpondError } from "../../base/errors.ts";

/** Whether a connection failed because the peer does not use TLS: it sent something else, or disconnected. */
export function speaksNoTls(error: unknown): boolean {
  return noTlsCodes.has(errnoOf(error) ?? "") || endedEarly(error);
}

/** The peer closed the connection during the TLS handshake. */
export class HandshakeEnded extends Error {}

/** The peer may not use TLS, or may be restarting. */
function endedEarly(error: unknown): boolean {
  return errnoOf(error) === "ECONNRESET" || error instanceof HandshakeEnded;
}

const noTlsCodes: ReadonlySet<string> = new Set([
  "EPROTO",
  "ERR_SSL_WRONG_VERSION_NUMBER",
  "ERR_SSL_PACKET_LENGTH_TOO_LONG",
]);

const otherAuthority = "comes from another authority than those in tls.ca: add its CA there, or issue it with your CA";
const expired = "has expired: renew it; the new one is loaded without a restart";
const early = "is not valid yet: is a clock wrong?";

/** Problems with the peer's certificate, by error code. */
const faults: Readonly<Record<string, string>> = {
  CERT_HAS_EXPIRED: expired,
  CERT_NOT_YET_VALID: early,
  CERT_UNTRUSTED: otherAuthority,
  DEPTH_ZERO_SELF_SIGNED_CERT: otherAuthority,
  SELF_SIGNED_CERT_IN_CHAIN: otherAuthority,
  UNABLE_TO_GET_ISSUER_CERT: otherAuthority,
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: otherAuthority,
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: otherAuthority,
  CERT_SIGNATURE_FAILURE: otherAuthority,
  INVALID_PURPOSE: "is not made for this use: masters and workers need both serverAuth and clientAuth",
};

/** Explains a client-side failure. Undefined if it is unrelated to TLS. */
export function explained(error: unknown, address: Address): HeadpondError | undefined {
  const server = formatAddress(address);
  const code = errnoOf(error) ?? "";
  if (code === "ERR_TLS_CERT_ALTNAME_INVALID") {
    const names = (error as { cert?: tls.PeerCertificate }).cert?.subjectaltname ?? "no name";
    const remedy = "connect by a name that it has, issue one with this name, or set tls.serverName";
    return refused(
      `the certificate of ${server} is for ${names.slice(0, 500)}, not for ${address.host}: ${remedy}`,
      error,
    );
  }
  const fault = faults[code];
  if (fault !== undefined) return refused(`the certificate of ${server} ${fault}`, error);
  if (endedEarly(error)) {
    const message = `${server} ended the connection before it was secure: is TLS turned on there (tls.mode)?`;
    return new HeadpondError("unavailable", message, { cause: error });
  }
  if (!speaksNoTls(error)) return undefined;
  return refused(`${server} speaks no TLS: turn it on there, or off here (tls.mode)`, error);
}

/** Explains why a client's certificate was rejected. `code` is `tls.TLSSocket.authorizationError`. */
export function whyNotTaken(code: string, hasCertificate: boolean): HeadpondError {
  if (!hasCertificate) {
    return refused(
      "no certificate was shown: a token is enough only for a user's requests, and only while access control is on (`headpond access on` on a master)",
    );
  }
  return refused(`the certificate that was shown ${faults[code] ?? `is not taken (${code})`}`);
}

export function needsTls(): HeadpondError {
  return refused("this port takes TLS only: set tls.ca or HEADPOND_TLS_CA to the cluster's ca.pem, or use https://");
}

/** Retryable: another master may have a valid certificate, or this one may be renewed. */
function refused(message: string, cause?: unknown): HeadpondError {
  return new HeadpondError("unauthenticated", message, { cause, retryable: true });
}

const refusalStart = "HTTP/1.1 40";

/** The HTTP response for a rejected client. */
export function refusalBytes(error: HeadpondError, status: 400 | 403): Buffer {
  const body = Buffer.from(`${JSON.stringify(error)}\n`);
  const head = [
    `HTTP/1.1 ${status} ${status === 400 ? "Bad Request" : "Forbidden"}`,
    "content-type: application/json",
    `content-length: ${body.length}`,
    // Hub clients show only this header.
    `x-error-message: ${error.message.replace(/[^ -~]/g, "?")}`,
    "connection: close",
  ];
  return Buffer.concat([Buffer.from(`${head.join("\r\n")}\r\n\r\n`), body]);
}

/** The error in a server's first bytes, if they are a rejection by its TLS listener. */
export function refusalIn(bytes: Uint8Array): HeadpondError | undefined {
  if (bytes[0] !== 0x48 || bytes.length < refusalStart.length) return undefined;
  const text = Buffer.from(bytes.buffer, bytes.byteOffset, Math.min(bytes.byteLength, 4096)).toString();
  if (!text.startsWith(refusalStart)) return undefined;
  try {
    const error = errorFromDocument(JSON.parse(text.slice(text.indexOf("\r\n\r\n"))));
    return error.code === "unauthenticated" ? error : undefined;
  } catch {
    // Any other HTTP response is for the protocol above to report.
    return undefined;
  }
}
