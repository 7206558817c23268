/**
 * Distinguishes directories that exist in their own right from implicit ones, which only hold the files below them. The
 * S3 gateway removes an implicit directory with its last object.
 */

import type { Attributes } from "../base/file.ts";
import { wholeAttribute } from "../base/models/published-files.ts";
import type { Inode } from "./inode.ts";

/** Marks a directory that `mkdir` created under a mount. Statuses do not show it. */
const createdAttribute = "headpond.created";
const defaultMode = 0o755;

/** For a `mkdir` without attributes of its own. */
export const createdMark: Attributes = Object.freeze({ [createdAttribute]: "" });

export function visibleAttributes({ isDirectory, attributes }: Inode): Attributes {
  if (!isDirectory || !(createdAttribute in attributes)) return attributes;
  const { [createdAttribute]: _, ...visible } = attributes;
  return visible;
}

export function wasCreated(inode: Inode): boolean {
  return createdAttribute in inode.attributes;
}

/** Its own settings, not inherited ones. The masters' record of a model's last whole commit is none. */
export function hasSettings(inode: Inode): boolean {
  const { pinned, ttlExpiresMs, replicasMax, mode } = inode;
  const hasAttributes = Object.keys(visibleAttributes(inode)).some((name) => name !== wholeAttribute);
  return pinned || ttlExpiresMs !== 0 || replicasMax !== 0 || mode !== defaultMode || hasAttributes;
}
