/** Recognizes values encrypted with a master key (io/crypto/seal.ts), for code that does not decrypt them. */

export const sealedPrefix = "sealed:1:";

/** The id of the key that encrypted a value. */
export function keyOfSealed(text: string): string | undefined {
  return text.slice(sealedPrefix.length).split(":")[0];
}

export function isSealed(text: string): boolean {
  return text.startsWith(sealedPrefix);
}
