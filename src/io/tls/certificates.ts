/** Parses the certificates in PEM text. */

import type { X509Certificate } from "node:crypto";
import { HeadpondError } from "../../base/errors.ts";

/** `name` is the setting or file, for errors. Throws `invalid` if there is no certificate or a malformed one. */
export function certificatesIn(name: string, text: string): X509Certificate[] {
  // Loaded on demand, since most short commands do not need it.
  const { X509Certificate: Certificate } = process.getBuiltinModule("node:crypto");
  const found = text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  try {
    if (found.length > 0) return found.map((pem) => new Certificate(pem));
  } catch (error) {
    throw new HeadpondError("invalid", `${name} has a damaged certificate: ${(error as Error).message}`);
  }
  throw new HeadpondError("invalid", `${name} has no certificate: it must be PEM, "-----BEGIN CERTIFICATE-----"`);
}
