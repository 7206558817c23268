/** The use that a plan makes of the base of its deltas, and its description for users. */

import { Count, oneOf, PathSchema, type Static, Type } from "../schema.ts";
import { formatCount } from "../units.ts";

/** The base of a load, the number of files that can arrive as deltas against it, and the reason if that is 0. */
export const PlannedBase = Type.Object({
  path: PathSchema,
  files: Count,
  unused: Type.Optional(oneOf("not-found", "not-cached", "no-match", "not-read", "not-encoded")),
});
export type PlannedBase = Static<typeof PlannedBase>;
export type UnusedBase = NonNullable<PlannedBase["unused"]>;

const unusedBases: Readonly<Record<UnusedBase, string>> = {
  "not-found": "the cluster knows no such model; `headpond models` lists the cached ones",
  "not-cached": "no worker has its safetensors files; a base must be cached on the targets",
  "no-match": "none of its safetensors files is an earlier version of a file of this model",
  "not-read": "it or the model has too many files, or listing it failed",
  "not-encoded": "this load crosses no link on which blocks are encoded",
};

export function describeBase({ path, files, unused }: Omit<PlannedBase, "path"> & { readonly path: string }): string {
  if (unused !== undefined) return `${path} is not used: ${unusedBases[unused]}`;
  return `${path}: ${formatCount(files, "file")} as deltas, far smaller if few weights changed`;
}
