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

function sizeOf(files: readonly SizedFile[]): number {
  return files.reduce((sum, { file }) => sum + file.sizeBytes, 0);
}
