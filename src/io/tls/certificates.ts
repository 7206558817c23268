/** Parses the certificates in PEM text, and reads a certificate's role. */

import type { X509Certificate } from "node:crypto";
import { HeadpondError } from "../../base/errors.ts";
import type { PeerCertificate } from "./options.ts";

/** The organizational unit (OU) in the subject of a certificate that may act only as a worker. */
export const workerUnit = "headpond-worker";

/** Extended key usage `server auth` (RFC 5280, 4.2.1.12). */
const serverAuth = "1.3.6.1.5.5.7.3.1";
/** OpenSSL's `X509_CERT_AUX` in DER: trusted for `server auth` and `client auth`. */
const trustedUses = Buffer.from("3016301406082b0601050507030106082b06010505070302", "hex");

/** Splits `text` into one PEM text for each certificate, without parsing them. Throws `invalid` if there is none. */
export function pemsIn(name: string, text: string): string[] {
  const found = text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g);
  if (found !== null) return found;
  throw new HeadpondError("invalid", `${name} has no certificate: it must be PEM, "-----BEGIN CERTIFICATE-----"`);
}

/** `name` is the setting or file, for errors. Throws `invalid` if there is no certificate or a malformed one. */
export function certificatesIn(name: string, text: string): X509Certificate[] {
  // Loaded on demand, since most short commands do not need it.
  const { X509Certificate: Certificate } = process.getBuiltinModule("node:crypto");
  const found = pemsIn(name, text);
  try {
    return found.map((pem) => new Certificate(pem));
  } catch (error) {
    throw new HeadpondError("invalid", `${name} has a damaged certificate: ${(error as Error).message}`);
  }
}

/**
 * Returns PEM in which every CA is a trust anchor. OpenSSL accepts an intermediate CA without its root only if it is
 * marked as trusted, as by `openssl x509 -addtrust`. Node's `allowPartialTrustChain` does not apply to servers.
 */
export function trustAnchors(authorities: readonly X509Certificate[]): string {
  const anchors = authorities.map((authority) => {
    if (!authority.ca || authority.subject === authority.issuer) return authority.toString();
    const lines = Buffer.concat([authority.raw, trustedUses])
      .toString("base64")
      .replace(/.{1,64}/g, "$&\n");
    return `-----BEGIN TRUSTED CERTIFICATE-----\n${lines}-----END TRUSTED CERTIFICATE-----\n`;
  });
  return anchors.join("");
}

export function isIssuedBy(certificate: X509Certificate, authority: X509Certificate): boolean {
  return certificate.checkIssued(authority) && certificate.verify(authority.publicKey);
}

export type Certificate = X509Certificate;

/** `encoded` is DER in base64, as in a peer's chain. */
export function decodeCertificate(encoded: string): Certificate {
  return new (process.getBuiltinModule("node:crypto").X509Certificate)(Buffer.from(encoded, "base64"));
}

/** False if `host` is not an IP address. */
export function hasAddress(certificate: Certificate, host: string): boolean {
  return process.getBuiltinModule("node:net").isIP(host) !== 0 && certificate.checkIP(host) !== undefined;
}

/** The SHA-256 of the public key, in hexadecimal. Renewal keeps it. */
export function keyIdOf({ publicKey }: X509Certificate): string {
  return process.getBuiltinModule("node:crypto").hash("sha256", publicKey.export({ type: "spki", format: "der" }));
}

/** The name and role that a certificate states. Does not verify it. */
export function holderOf({ subject, keyUsage: uses }: X509Certificate): PeerCertificate {
  // Like OpenSSL, uses the last of several common names.
  const name = attributes(subject, "CN").at(-1) ?? "";
  // A certificate with serverAuth can act as a master or worker anyway. One without any key usage does not count.
  const isNode = uses?.includes(serverAuth) ?? false;
  if (attributes(subject, "OU").includes(workerUnit)) return { name, isNode, limitedTo: "worker" };
  return uses === undefined || isNode ? { name, isNode } : { name, isNode, limitedTo: "client" };
}

/** Node separates attributes by newlines, or by ` + ` within one set, and escapes both in values. */
function attributes(subject: string | undefined, type: string): string[] {
  const all = (subject ?? "").split(/\n| \+ /);
  return all.filter((attribute) => attribute.startsWith(`${type}=`)).map((found) => found.slice(type.length + 1));
}
