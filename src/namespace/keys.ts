/** Keys of small rows: a prefix byte for the kind, then numbers of 6 bytes, big end first (docs/formats/namespace.md). */

export const mountPrefix = Buffer.from("M");
export const intentPrefix = Buffer.from("I");
/** Writes that have begun and not yet ended, by the text of their id. */
export const stagedWritePrefix = Buffer.from("w");
export const jobPrefix = Buffer.from("J");
export const jobProgressPrefix = Buffer.from("P");
export const revisionPrefix = Buffer.from("V");
/** File versions that a kept revision names. */
export const keptVersionPrefix = Buffer.from("K");
/** By digest, size and mount: the id under which the caches have a content. */
export const contentPrefix = Buffer.from("H");
/** Files whose content is cached under another file's id, by that id. */
export const contentNamePrefix = Buffer.from("N");
/** How far the files of a state from before there were contents are taken in. */
export const uncountedPrefix = Buffer.from("U");
export const ttlPrefix = Buffer.from("T");
/** Roots of removed trees that are not reclaimed yet. */
export const detachedPrefix = Buffer.from("D");
/** Roots of trees that a mount has left and that can still be read. */
export const pastRootPrefix = Buffer.from("O");
export const settingPrefix = Buffer.from("C");
export const requestIdPrefix = Buffer.from("Q");
/** Whether access control is on, and the policy's version. */
export const policyKey = Buffer.from("A");
export const grantPrefix = Buffer.from("G");
export const credentialPrefix = Buffer.from("W");
/** Symbolic links that are hidden from some or all readers. */
export const notedLinkPrefix = Buffer.from("l");
/** The egress ledger (`ledger.ts`). */
export const egressPrefix = Buffer.from("E");
/** Request ids by time. */
export const requestTimePrefix = Buffer.from("q");
/** Write-back (`archive-backlog.ts`): entries by sequence, files by inode, and the last sequence. */
export const archiveEntryPrefix = Buffer.from("b");
export const archivedFilePrefix = Buffer.from("B");
export const archiveSequenceKey = Buffer.from("a");

export function rowKey(prefix: Buffer, ...numbers: readonly number[]): Buffer {
  const key = Buffer.allocUnsafe(1 + 6 * numbers.length);
  key[0] = prefix[0] as number;
  for (let i = 0; i < numbers.length; i++) key.writeUIntBE(numbers[i] as number, 1 + 6 * i, 6);
  return key;
}

export function textKey(prefix: Buffer, text: string): Buffer {
  return Buffer.concat([prefix, Buffer.from(text)]);
}

/** The `position`th number of a key. */
export function keyNumber(key: Buffer, position: number): number {
  return key.readUIntBE(1 + 6 * position, 6);
}
