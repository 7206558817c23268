/**
 * Verifies an offline store: all rows decode, the header's digests and counts match the rows, and names and inodes
 * agree. It reads everything, so it is meant for tools and tests, not for a serving master.
 */

import { isHeadpondError } from "../base/errors.ts";
import { fileVersionId, type InodeId } from "../base/ids.ts";
import { ByteReader } from "../namespace/bytes.ts";
import { decodeId, idOf } from "../namespace/contents.ts";
import { Digest, hashBytes, hashHigh, hashLow, hashRow } from "../namespace/hash.ts";
import { type Inode, readInode } from "../namespace/inode.ts";
import { inodesPerPage, rowHeaderBytes } from "../namespace/inode-page.ts";
import {
  contentNamePrefix,
  contentPrefix,
  detachedPrefix,
  keptVersionPrefix,
  keyNumber,
  pastRootPrefix,
} from "../namespace/keys.ts";
import { resultPrefix, sessionPrefix } from "../namespace/session-table.ts";
import { type Header, parseHeader } from "../namespace/state.ts";
import { inodesTable, namesTable, rowsTable, type Store } from "../namespace/store/store.ts";

/** Problems named are at most this many: one damaged page can make thousands. */
const problemsMax = 100;

/** Describes each inconsistency; empty if there is none. */
export function verifyStore(store: Store): string[] {
  const problems: string[] = [];
  const say = (problem: string): void => {
    if (problems.length < problemsMax) problems.push(problem);
  };
  try {
    verify(store, say);
  } catch (error) {
    if (!isHeadpondError(error)) throw error;
    say(error.message);
  }
  return problems;
}

function verify(store: Store, say: (problem: string) => void): void {
  let header: Header | undefined;
  const rows = new Digest();
  const sessions = new Digest();
  const detached = new Set<number>();
  const shared: SharedRows = { contents: [], names: new Map(), kept: new Set() };
  store.scan(rowsTable, Buffer.of(0), (key, value) => {
    const prefix = key[0] as number;
    if (prefix === 0) header = parseHeader(value);
    // The store's own rows.
    if (prefix < 0x20) return true;
    if (prefix === detachedPrefix[0] || prefix === pastRootPrefix[0]) detached.add(key.readUIntBE(1, 6));
    noteShared(shared, key, value);
    hashRow(key, value);
    (prefix === sessionPrefix || prefix === resultPrefix ? sessions : rows).add(hashLow, hashHigh);
    return true;
  });
  if (header === undefined) {
    // A process that died before its first flush leaves no row at all.
    store.scan(inodesTable, Buffer.of(0), () => {
      say("the state has inodes, but no header row");
      return false;
    });
    return;
  }
  const { inodes, digest, files, sizeBytes } = readInodes(store, say);
  const sums = { inodes: digest.toString(), rows: rows.toString(), sessions: sessions.toString() };
  for (const part of ["inodes", "rows", "sessions"] as const) {
    if (sums[part] !== header.digests[part])
      say(`the ${part} have digest ${sums[part]}, the header says ${header.digests[part]}`);
  }
  verifyNames(store, inodes, detached, say);
  verifyContents(inodes, shared, say);
  const directories = inodes.size - files;
  const counted = `${files} files, ${directories} directories, ${sizeBytes} bytes`;
  const said = `${header.fileCount} files, ${header.directoryCount} directories, ${header.sizeBytes} bytes`;
  if (counted !== said) say(`there are ${counted}, the header says ${said}`);
}

function readInodes(store: Store, say: (problem: string) => void) {
  const inodes = new Map<number, Inode>();
  const digest = new Digest();
  let files = 0;
  let sizeBytes = 0;
  store.scan(inodesTable, Buffer.of(0), (key, value) => {
    const page = key.readUIntBE(0, 6);
    let at = 1;
    for (let slot = 0; slot < inodesPerPage; slot++) {
      if (((value[0] as number) & (1 << slot)) === 0) continue;
      const id = (page * inodesPerPage + slot) as InodeId;
      const start = at + rowHeaderBytes;
      at = start + value.readUIntBE(at, rowHeaderBytes);
      if (at > value.length) {
        say(`the page of inode ${id} is cut short`);
        return true;
      }
      const inode = readInode(new ByteReader(`the row of inode ${id}`, value.subarray(start, at)), id);
      hashBytes(value, start, at, id);
      digest.add(hashLow, hashHigh);
      inodes.set(id, inode);
      if (!inode.isDirectory) files++;
      sizeBytes += inode.sizeBytes;
    }
    if (at !== value.length) say(`page ${page} of inodes has ${value.length - at} bytes too many`);
    return true;
  });
  return { inodes, digest, files, sizeBytes };
}

function verifyNames(
  store: Store,
  inodes: ReadonlyMap<number, Inode>,
  detached: ReadonlySet<number>,
  say: (problem: string) => void,
): void {
  const children = new Map<number, number>();
  let named = 0;
  store.scan(namesTable, Buffer.of(0), (key, value) => {
    const directoryId = key.readUIntBE(0, 6);
    const name = key.toString("utf8", 6);
    const id = value.readUIntBE(0, 6);
    const inode = inodes.get(id);
    named++;
    children.set(directoryId, (children.get(directoryId) ?? 0) + 1);
    if (inode === undefined)
      say(`name ${JSON.stringify(name)} in directory ${directoryId} points to inode ${id}, which is missing`);
    else if (inode.parentId !== directoryId || inode.name !== name) {
      say(
        `inode ${id} says it is ${JSON.stringify(inode.name)} in ${inode.parentId}, but ${JSON.stringify(name)} in ${directoryId} points to it`,
      );
    }
    return true;
  });
  let roots = 0;
  for (const inode of inodes.values()) {
    if (inode.parentId === 0) roots++;
    if (inode.parentId === 0 && inode.id !== 1 && !detached.has(inode.id)) say(`inode ${inode.id} belongs nowhere`);
    const counted = children.get(inode.id) ?? 0;
    if (counted !== inode.childCount)
      say(`directory ${inode.id} has ${counted} children, its row says ${inode.childCount}`);
  }
  if (named + roots !== inodes.size) say(`${inodes.size - roots} inodes should have a name, ${named} names exist`);
}

/** Ids of contents: those that digests lead to, those that files have from others (by inode), those that kept revisions name. */
type SharedRows = { readonly contents: string[]; readonly names: Map<number, string>; readonly kept: Set<string> };

function noteShared({ contents, names, kept }: SharedRows, key: Buffer, value: Buffer): void {
  const idIn = (): string => fileVersionId(keyNumber(key, 0) as InodeId, keyNumber(key, 1));
  if (key[0] === contentPrefix[0]) {
    const { inodeId, contentVersion } = decodeId(value);
    contents.push(fileVersionId(inodeId, contentVersion));
  } else if (key[0] === contentNamePrefix[0]) names.set(keyNumber(key, 2), idIn());
  else if (key[0] === keptVersionPrefix[0]) kept.add(idIn());
}

function verifyContents(
  inodes: ReadonlyMap<number, Inode>,
  { contents, names, kept }: SharedRows,
  say: (problem: string) => void,
): void {
  const used = new Set<string>(kept);
  for (const inode of inodes.values()) {
    const { inodeId, contentVersion } = idOf(inode);
    const id = fileVersionId(inodeId, contentVersion);
    used.add(id);
    const noted = inode.cachedInodeId === 0 ? undefined : id;
    if (names.get(inode.id) !== noted)
      say(`inode ${inode.id} is cached as ${noted}, its row says ${names.get(inode.id)}`);
    names.delete(inode.id);
  }
  for (const [inodeId, id] of names) say(`${id} has the name of inode ${inodeId}, which is missing`);
  for (const id of contents) if (!used.has(id)) say(`a digest leads to ${id}, which no file and no revision names`);
}
