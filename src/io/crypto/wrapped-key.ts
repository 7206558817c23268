/**
 * Something secret for one receiver, through hands that must not read it: the receiver tells a public key, which is good for as long as its process lives, and whoever has
 * the secret packs it for that key. X25519 (RFC 7748), HKDF (RFC 5869), AES-256-GCM. Says nothing of who packed it, nor of who asked: whoever packs must know that.
 */

import {
  createCipheriv,
  createDecipheriv,
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  hkdfSync,
  type KeyObject,
} from "node:crypto";
import { HeadpondError } from "../../base/errors.ts";

const cipherName = "aes-256-gcm";
/** Each key of a parcel seals one text only. */
const nonce = Buffer.alloc(12);
const tagBytes = 16;

/** `to`: what the receiver tells as its `address`. Throws `invalid` if it is none. */
export function pack(text: string, to: string): string {
  const { privateKey, publicKey } = generateKeyPairSync("x25519");
  const from = exported(publicKey);
  const cipher = createCipheriv(cipherName, sharedKey(privateKey, to, from, to), nonce);
  const sealed = Buffer.concat([cipher.update(text, "utf8"), cipher.final(), cipher.getAuthTag()]);
  return `${from}.${sealed.toString("base64url")}`;
}

export class Receiver {
  readonly address: string;
  readonly #privateKey: KeyObject;

  constructor() {
    const { privateKey, publicKey } = generateKeyPairSync("x25519");
    this.#privateKey = privateKey;
    this.address = exported(publicKey);
  }

  /** Throws `invalid` for a parcel that is not for this receiver. */
  unpack(parcel: string): string {
    const [from = "", body = ""] = parcel.split(".");
    try {
      const bytes = Buffer.from(body, "base64url");
      const key = sharedKey(this.#privateKey, from, from, this.address);
      const decipher = createDecipheriv(cipherName, key, nonce, { authTagLength: tagBytes });
      decipher.setAuthTag(bytes.subarray(-tagBytes));
      return Buffer.concat([decipher.update(bytes.subarray(0, -tagBytes)), decipher.final()]).toString();
    } catch (error) {
      throw new HeadpondError("invalid", "this was packed for another receiver, or one that has restarted: ask again", {
        cause: error,
      });
    }
  }
}

function exported(key: KeyObject): string {
  return key.export({ format: "jwk" }).x ?? "";
}

function sharedKey(own: KeyObject, other: string, from: string, to: string): Uint8Array {
  let secret: Buffer;
  try {
    const publicKey = createPublicKey({ format: "jwk", key: { kty: "OKP", crv: "X25519", x: other } });
    secret = diffieHellman({ privateKey: own, publicKey });
  } catch (error) {
    throw new HeadpondError("invalid", "this is no address of a receiver", { cause: error });
  }
  return new Uint8Array(hkdfSync("sha256", secret, "", `headpond parcel ${from} ${to}`, 32));
}
