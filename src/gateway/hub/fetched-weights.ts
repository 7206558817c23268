/** Decides which files an engine's download leases. The engine did not announce it, so no more is loaded than it needs. Pure. */

import { isModelWeights } from "../../base/models/model-files.ts";
import { patternOfFile } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { GiB, MiB } from "../../base/units.ts";

type SizedFile = { readonly path: string; readonly file: { readonly sizeBytes: number } };

/** A repository with no more than this beside the requested weights is leased whole, as policies load it. */
const otherBytesMax = 64 * MiB;
/** HEAD precedes a download, but may also just test for a file. It starts no larger load. */
const probedBytesMax = 2 * GiB;
const shardNumber = /\d+(?=-of-\d+\.)/;

/** Undefined if the request leases nothing. No `selection` means all files. */
export function weightsToLease(
  files: readonly SizedFile[],
  requested: string,
  isDownload: boolean,
): { readonly selection?: FileSelection } | undefined {
  // Loaders read an adapter's configuration first, and its weights next.
  const adapter = requested.replace(/(?<=^|\/)adapter_config\.json$/, "adapter_model.safetensors");
  const whole = adapter.replace(shardNumber, "");
  const weights = files.filter(({ path }) => isModelWeights(path) && path.replace(shardNumber, "") === whole);
  const bytes = sizeOf(weights);
  if (weights.length === 0 || (bytes > probedBytesMax && !isDownload)) return undefined;
  return sizeOf(files) - bytes <= otherBytesMax ? {} : { selection: { include: [patternOfFile(adapter)] } };
}

/** Engines read an adapter again while they serve. */
export function isAdapter(files: readonly { readonly path: string }[]): boolean {
  return files.some(({ path }) => path === "adapter_config.json");
}

/**
 * Whether the files may leave the cache once the engine has taken newer versions. Not if their directory is overwritten
 * in place, because the cache then has the only copy.
 */
export function isReplaceable(
  { path, repository }: { readonly path: string; readonly repository?: string },
  files: readonly { readonly path: string }[],
): boolean {
  return isAdapter(files) && path.startsWith(`${repository}/`);
}

function sizeOf(files: readonly SizedFile[]): number {
  return files.reduce((sum, { file }) => sum + file.sizeBytes, 0);
}
