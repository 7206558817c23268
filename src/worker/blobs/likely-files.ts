/** Guesses, while a layer is indexed, which parts of it will be asked for. A wrong guess costs only another download. */

import type { ArchiveEntry, IndexOrder } from "../../base/blobs.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import { isOrdered } from "../../under-store/archive-parts.ts";
import { largeFileBytes } from "../cache/scratch-space.ts";

const hubBlob = /(?:^|\/)blobs\/[^/]+$/;
const software = /\.(?:so[.\d]*|a)$|^(?:usr\/(?:local\/)?)?(?:s?bin|lib(?:64|exec)?|cuda[^/]*)\/|\/site-packages\//;

/** The files of a snapshot in a Hub cache link to its blobs, so the next order would add those. */
export function withLikelyLinks(order: IndexOrder): IndexOrder {
  const [, repository] = /^((?:.*\/)?)snapshots\/[^/]/.exec(order.directory ?? "") ?? [];
  return repository !== undefined && order.linked?.length === 0 ? { ...order, linked: [`${repository}blobs`] } : order;
}

/** Weights elsewhere may be the target of another layer's link, or of the mount once its `directory` is corrected. */
export function mayBeLoaded(entry: ArchiveEntry, order: IndexOrder): boolean {
  if (entry.kind === "directory") return false;
  const isSmall = entry.kind === "file" && entry.sizeBytes < largeFileBytes;
  return isOrdered(entry.path, order) || (!isSmall && (isWeightsName(entry.path) || hubBlob.test(entry.path)));
}

/** The programs and libraries of a base image can be larger than the model, and would displace it or other models. */
export function isUnwantedSoftware(path: string, order: IndexOrder): boolean {
  return software.test(path) && !isOrdered(path, order) && !isWeightsName(path);
}
