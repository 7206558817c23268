/** A certificate for verifying signed messages, such as Amazon SNS's. The caller must get it from a trusted source. */

import { verify, X509Certificate } from "node:crypto";
import { HeadpondError } from "../../base/errors.ts";

export class SigningCertificate {
  readonly #certificate: X509Certificate;

  /** Throws `invalid`. */
  constructor(pem: string) {
    try {
      this.#certificate = new X509Certificate(pem);
    } catch (error) {
      throw new HeadpondError("invalid", "not a valid certificate", { cause: error });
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
