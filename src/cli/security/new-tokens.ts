/**
 * Generates tokens and S3 keys locally. Only a token's hash is registered, so its secret leaves this machine only when
 * its owner authenticates.
 */

import { createHash, randomBytes, randomInt } from "node:crypto";
import type { NewCredential } from "../../client/connect.ts";

const idLetters = "abcdefghijkmnpqrstuvwxyz23456789";
const idLength = 10;
const secretBytes = 32;
/** The format of AWS keys, which some clients check: a 20-character id and a 40-character secret. */
const keyIdLetters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const keyIdLength = 18;
const keySecretBytes = 30;

export type Drawn = { readonly secret: string; readonly credential: Pick<NewCredential, "id" | "hash" | "secret"> };

/** `secret` is the complete token that its owner presents. */
export function drawToken(): Drawn {
  const id = draw(idLetters, idLength);
  const secret = randomBytes(secretBytes).toString("base64url");
  return { secret: `hp_${id}_${secret}`, credential: { id, hash: createHash("sha256").update(secret).digest("hex") } };
}

/** S3 clients sign with the secret, so the masters must store it rather than a hash. */
export function drawKey(): Drawn {
  const id = `HP${draw(keyIdLetters, keyIdLength)}`;
  const secret = randomBytes(keySecretBytes).toString("base64url");
  return { secret, credential: { id, secret } };
}

function draw(letters: string, length: number): string {
  return Array.from({ length }, () => letters[randomInt(letters.length)]).join("");
}
