/**
 * The parts of an object that was written by a multipart upload, for `partNumber` reads and GetObjectAttributes. They
 * are stored as one metadata record (docs/formats/uploads.md), whose size is limited. If the record would be too large,
 * the checksums are left out first, and then everything.
 */

import { metadataOf } from "../../base/content-metadata.ts";
import type { StoredObject } from "./object-facts.ts";
import { partsMax } from "./query-numbers.ts";

export const partsRecord = "s3.parts";
/** Leaves space for the JSON around the values, within an attribute's 4 KiB. */
const valueBytesMax = 4000;

type Part = { readonly sizeBytes: number; readonly checksum?: string | undefined };
export type ObjectPart = Part & { readonly position: number };

export function encodeParts(parts: readonly Part[]): Readonly<Record<string, string>> {
  const runs: { readonly sizeBytes: number; count: number }[] = [];
  for (const { sizeBytes } of parts) {
    const last = runs.at(-1);
    if (last?.sizeBytes === sizeBytes) last.count++;
    else runs.push({ sizeBytes, count: 1 });
  }
  const sizes = runs.map(({ sizeBytes, count }) => (count === 1 ? sizeBytes : `${sizeBytes}*${count}`)).join();
  if (sizes.length > valueBytesMax) return {};
  const checksums = parts.map(({ checksum }) => checksum).join();
  const hasChecksums = parts.every(({ checksum }) => checksum !== undefined);
  return hasChecksums && sizes.length + checksums.length <= valueBytesMax ? { sizes, checksums } : { sizes };
}

/** Undefined if the object has no recorded parts. Any writer can set attributes, so the record is validated. */
export function partsOf(object: StoredObject): readonly ObjectPart[] | undefined {
  const { sizes, checksums } = metadataOf(object, partsRecord);
  if (typeof sizes !== "string") return undefined;
  const values = typeof checksums === "string" ? checksums.split(",") : [];
  const parts: ObjectPart[] = [];
  let position = 0;
  for (const run of sizes.split(",")) {
    const [, size, count = "1"] = /^([0-9]{1,15})(?:\*([0-9]{1,5}))?$/.exec(run) ?? [];
    if (size === undefined || parts.length + Number(count) > partsMax) return undefined;
    for (let i = 0; i < Number(count); i++, position += Number(size)) {
      parts.push({ position, sizeBytes: Number(size), checksum: values[parts.length] });
    }
  }
  return position === object.sizeBytes ? parts : undefined;
}
