/** Random secrets and identifiers for credentials that a master creates. */

import { randomBytes } from "node:crypto";

const secretBytes = 32;
const idBytes = 6;

/** 43 characters of base64url. */
export function randomSecret(): string {
  return randomBytes(secretBytes).toString("base64url");
}

/** 12 hexadecimal digits. */
export function randomId(): string {
  return randomBytes(idBytes).toString("hex");
}
