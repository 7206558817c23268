/**
 * Fast path for the most common command: creating an empty file outside mounts, in a cached directory, under a free
 * name. It builds the row directly from the log bytes, without the intermediate objects that were half of the cost.
 *
 * It either does exactly what `applyCreate` does (files.ts), or changes nothing and falls back to it.
 */

import { nameBytesMax, type Path, pathBytesMax } from "../../base/path.ts";
import { ByteReader } from "../bytes.ts";
import type { CreateDone } from "../command.ts";
import { beginsPlainCreate } from "../command-codec.ts";
import { hashAsciiName } from "../name-filter.ts";
import type { Tree } from "../tree.ts";

const exclusiveFlag = 1;
const slash = 0x2f;
const dot = 0x2e;

/** The most recently parsed plain create. One object is reused for all. */
export class PlainCreate {
  readonly #reader = new ByteReader("a command", Buffer.alloc(0));
  timeMs = 0;
  sessionId = 0;
  sequence = 0;
  acknowledged = 0;
  /** Where its fields begin, as `DecodedCommand.bodyOffset`. */
  bodyOffset = 0;
  /** The path is ASCII, and the name follows its last slash. */
  pathStart = 0;
  nameStart = 0;
  pathEnd = 0;
  /** Mode, owner and group: a row has them in the same bytes. */
  ownershipStart = 0;
  ownershipEnd = 0;

  /** Whether the payload is one, by its form. Throws `corrupt`. */
  read(payload: Uint8Array): boolean {
    if (!beginsPlainCreate(payload)) return false;
    const r = this.#reader.reset(payload, 3);
    this.timeMs = r.uint48();
    this.sessionId = r.varint();
    this.sequence = r.varint();
    this.acknowledged = r.varint();
    this.bodyOffset = r.position;
    if ((r.byte() & ~exclusiveFlag) !== 0) return false;
    const pathBytes = r.varint();
    this.pathStart = r.position;
    this.pathEnd = r.position + pathBytes;
    r.skip(pathBytes);
    if (pathBytes > pathBytesMax || !this.#findName(payload)) return false;
    this.ownershipStart = r.position;
    r.varint();
    r.skipString();
    r.skipString();
    this.ownershipEnd = r.position;
    const attributeCount = r.byte();
    return attributeCount === 0 && r.atEnd;
  }

  /** Undefined: it is not plain, and nothing has changed. */
  apply(tree: Tree, payload: Uint8Array): CreateDone | undefined {
    const { pathStart, nameStart, pathEnd } = this;
    const { inodes } = tree.state;
    const parent =
      tree.recentDirectory(payload, pathStart, nameStart - 1) ??
      tree.directoryAt(textOf(payload, pathStart, pathEnd), nameStart - 1 - pathStart);
    if (parent === undefined || inodes.mountIdBelow(parent) !== 0) return undefined;
    const hash = hashAsciiName(parent.id, payload, nameStart, pathEnd);
    const isFree = inodes.isAbsent(parent, hash) || inodes.isFree(parent, textOf(payload, nameStart, pathEnd), hash);
    if (!isFree) return undefined;
    const { ownershipStart, ownershipEnd } = this;
    const inodeId = tree.addPlainFile(parent, hash, payload, nameStart, pathEnd, ownershipStart, ownershipEnd);
    if (inodeId === undefined) return undefined;
    return { ok: true, inodeId, version: tree.state.header.version, created: true, contentVersion: 1 };
  }

  /** Whether the path is ASCII and ends with a valid name. */
  #findName(payload: Uint8Array): boolean {
    const { pathStart, pathEnd } = this;
    let nameStart = 0;
    for (let at = pathStart; at < pathEnd; at++) {
      const byte = payload[at] as number;
      if (byte === slash) nameStart = at + 1;
      else if (byte === 0 || byte >= 0x80) return false;
    }
    this.nameStart = nameStart;
    const length = pathEnd - nameStart;
    if (nameStart === 0 || length === 0 || length > nameBytesMax) return false;
    return length > 2 || payload[nameStart] !== dot || (length === 2 && payload[nameStart + 1] !== dot);
  }
}

function textOf(payload: Uint8Array, from: number, to: number): Path {
  return Buffer.from(payload.buffer, payload.byteOffset + from, to - from).toString("latin1") as Path;
}
