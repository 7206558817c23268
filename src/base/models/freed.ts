/** The result of a `free`, and its sentences for the CLI and the console. */

import { Count, type Static, Type, WorkerIdSchema } from "../schema.ts";
import { formatBytes, formatCount } from "../units.ts";

/** Totals of a `free` over all workers, and the files that it skipped because they are pinned or being loaded. */
export const FreedBytes = Type.Object({
  files: Count,
  bytes: Count,
  skippedPinned: Count,
  skippedLoading: Type.Optional(Count),
  /** Files that a program has open or has hard-linked on a worker. They are freed when that use ends. */
  skippedInUse: Type.Optional(Count),
  /** Files of models that are leased on a worker. They are freed when the last lease ends. */
  skippedLeased: Type.Optional(Count),
  /** Files whose bytes a cached version outside the path uses too. Absent if there are none. */
  skippedShared: Type.Optional(Count),
  /** Workers that may have some of the files, and are not connected. Absent if there are none. */
  unreached: Type.Optional(Type.Array(WorkerIdSchema)),
});
export type FreedBytes = Static<typeof FreedBytes>;

export function describeFreed(freed: FreedBytes): string[] {
  const { unreached = [] } = freed;
  const note = (count: number | undefined, one: string, many: string, more: string): string[] =>
    count ? [`${formatCount(count, one, many)} ${more}`] : [];
  const files = (count: number | undefined, more: string): string[] => note(count, "file is", "files are", more);
  return [
    `freed ${formatBytes(freed.bytes)} of ${formatCount(freed.files, "file")}`,
    ...note(freed.skippedPinned, "pinned file was", "pinned files were", "kept"),
    ...files(freed.skippedLoading, "being loaded and kept: cancel the job first"),
    ...files(freed.skippedInUse, "open on the machines of workers, or linked there: freed when that ends"),
    ...files(freed.skippedLeased, "leased: freed when the leases end (headpond leases ls)"),
    ...files(freed.skippedShared, "shared with another cached version and kept"),
    ...note(
      unreached.length,
      "worker was",
      "workers were",
      `not reached, and may keep a copy: ${unreached.join(", ")}`,
    ),
  ];
}
