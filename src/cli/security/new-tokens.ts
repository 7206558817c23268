/**
 * Tokens and keys as they are drawn here. The secret of a token never leaves this machine but to be shown to a master by its owner: to make it known, its hash is enough.
 */

import { createHash, randomBytes, randomInt } from "node:crypto";
import type { NewCredential } from "../../client/connect.ts";

const idLetters = "abcdefghijkmnpqrstuvwxyz23456789";
const idLength = 10;
const secretBytes = 32;
/** As those of Amazon, which some clients check: 20 capitals and digits, and 40 characters. */
const keyIdLetters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const keyIdLength = 18;
const keySecretBytes = 30;

export type Drawn = { readonly secret: string; readonly credential: Pick<NewCredential, "id" | "hash" | "secret"> };

/** `secret`: the whole token, as its owner shows it. */
export function drawToken(): Drawn {
  const id = draw(idLetters, idLength);
  const secret = randomBytes(secretBytes).toString("base64url");
  return { secret: `hp_${id}_${secret}`, credential: { id, hash: createHash("sha256").update(secret).digest("hex") } };
}

/** For the S3 door: clients sign with the secret, so the masters have to know it. */
export function drawKey(): Drawn {
  const id = `HP${draw(keyIdLetters, keyIdLength)}`;
  const secret = randomBytes(keySecretBytes).toString("base64url");
  return { secret, credential: { id, secret } };
}

function draw(letters: string, length: number): string {
  return Array.from({ length }, () => letters[randomInt(letters.length)]).join("");
}
