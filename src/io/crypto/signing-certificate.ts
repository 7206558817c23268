/** A certificate by which somebody signs texts, e.g. the messages of Amazon SNS. Whether it is his, is known by where it came from. */

import { verify, X509Certificate } from "node:crypto";
import { HeadpondError } from "../../base/errors.ts";

export class SigningCertificate {
  readonly #certificate: X509Certificate;

  /** Throws `invalid`. */
  constructor(pem: string) {
    try {
      this.#certificate = new X509Certificate(pem);
    } catch (error) {
      throw new HeadpondError("invalid", "this is no certificate", { cause: error });
    }
  }

  isGoodAt(wallMs: number): boolean {
    return Date.parse(this.#certificate.validFrom) <= wallMs && wallMs <= Date.parse(this.#certificate.validTo);
  }

  /** `signature` in base64; RSA, with PKCS #1 padding. */
  hasSigned(algorithm: "sha1" | "sha256", text: string, signature: string): boolean {
    return verify(algorithm, Buffer.from(text), this.#certificate.publicKey, Buffer.from(signature, "base64"));
  }
}
