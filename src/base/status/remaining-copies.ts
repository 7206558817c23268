/** The copies of deleted files that workers and sites still have, and why. `headpond why` shows them. */

import { Count, PathSchema, type Static, Type } from "../schema.ts";
import { formatBytes } from "../units.ts";

export const RemainingCopy = Type.Object({
  /** A directory. For `unknown`, the path that was asked about. */
  path: PathSchema,
  /** A key of `remainingReasons`. Any text on the wire, so that newer nodes can add some. */
  reason: Type.String({ maxLength: 64 }),
  worker: Type.Optional(Type.String({ maxLength: 256 })),
  site: Type.Optional(Type.String({ maxLength: 256 })),
  bytes: Type.Optional(Count),
});
export type RemainingCopy = Static<typeof RemainingCopy>;

const remainingReasons = {
  lease: ["an engine has leased it", "Stop the engine, or end the lease: see `headpond leases ls`."],
  open: ["a program has its files open, or has linked them", "Stop that program, and remove its links."],
  commit: ["an earlier commit of its directory has these files", "Delete the whole directory."],
  archive: ["it has not been copied to its archive yet", "See `headpond doctor`."],
  alias: ["a name still serves it there", "Remove the alias and its policy at home."],
  lost: [
    "the worker is away, and frees it when it returns",
    "Start the worker, or erase its drives and run `headpond cluster forget`.",
  ],
  silent: ["the site is silent, and frees it when it reaches home again", "See `headpond doctor`."],
  unknown: ["it is not known what is cached there", "Start it, or see `headpond doctor`."],
  freeing: ["it is being freed", undefined],
} as const;
export type RemainingReason = keyof typeof remainingReasons;

export function describeRemaining({ path, reason, worker, site, bytes }: RemainingCopy) {
  const [cause = reason, remedy] = Object.hasOwn(remainingReasons, reason)
    ? remainingReasons[reason as RemainingReason]
    : [];
  const where = [worker && `worker ${worker}`, site && `site ${site}`].filter(Boolean).join(" of ");
  const what =
    reason === "unknown"
      ? "may have deleted files of"
      : `still has ${bytes ? formatBytes(bytes) : "files"} of the deleted`;
  return { message: `${where} ${what} ${path}: ${cause}`, remedy };
}
