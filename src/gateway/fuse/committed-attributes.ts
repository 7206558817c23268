/**
 * The mode, owner and time that a mount commits together with a file's content, as a metadata record. A commit cannot
 * set them in the inode, so the publisher moves them there in a second step. Until then mounts show those of the record.
 */

import { type ContentMetadata, metadataOf } from "../../base/content-metadata.ts";
import type { FileStatus } from "../../base/file.ts";
import type { AttributeChanges } from "./protocol.ts";

export const attributesRecord = "fuse.attributes";

const valuesMax = { mode: 0o7777, uid: 2 ** 32 - 2, gid: 2 ** 32 - 2, modifiedMs: 8.64e15 } as const;

export function attributesMetadata(attributes: AttributeChanges): ContentMetadata {
  return {
    [attributesRecord]: Object.fromEntries(Object.entries(attributes).map(([name, value]) => [name, `${value}`])),
  };
}

/** Undefined if the file has no such record. Any writer can store one, so invalid values are ignored. */
export function committedAttributesOf(status: FileStatus): AttributeChanges | undefined {
  if (status.attributes[attributesRecord] === undefined) return undefined;
  const record = metadataOf(status, attributesRecord);
  const valid = Object.entries(valuesMax).filter(
    ([name, valueMax]) => /^\d+$/.test(record[name] ?? "") && Number(record[name]) <= valueMax,
  );
  return Object.fromEntries(valid.map(([name]) => [name, Number(record[name])]));
}
