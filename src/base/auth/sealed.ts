/** How a text begins that is sealed by a key of the masters (io/crypto/seal.ts): for those who only have to tell it from a plain one. */

export const sealedPrefix = "sealed:1:";

/** The id of the key that sealed a text. */
export function keyOfSealed(text: string): string | undefined {
  return text.slice(sealedPrefix.length).split(":")[0];
}

export function isSealed(text: string): boolean {
  return text.startsWith(sealedPrefix);
}
