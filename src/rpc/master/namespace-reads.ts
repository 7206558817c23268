/** Methods that read, watch and sync the namespace. */

import type { Static } from "typebox";
import { FileStatus, MountInfo } from "../../base/file.ts";
import { Count, InodeIdSchema, PathSchema, TimeMs, Type } from "../../base/schema.ts";
import { stream, unary } from "../method.ts";
import { immutable, PathText, read, readInfo } from "./fields.ts";

/** Progress of an under store scan. `done` marks the final message. */
export const SyncProgress = Type.Object({
  directories: Count,
  files: Count,
  added: Count,
  changed: Count,
  removed: Count,
  /** Names that the namespace cannot express, e.g. `a//b`. */
  skipped: Count,
  done: Type.Boolean(),
});
export type SyncProgress = Static<typeof SyncProgress>;

/** One applied change, for watchers. */
export const ChangeEvent = Type.Object({
  /** Index of the log entry; `watch` can resume from it. */
  index: Count,
  timeMs: TimeMs,
  /** `created`, `completed`, `changed`, `removed`, `renamed`, `mounted`, `unmounted`. */
  kind: Type.String(),
  path: PathSchema,
  /** For `renamed`: the new path. */
  to: Type.Optional(PathSchema),
  inodeId: Type.Optional(InodeIdSchema),
});
export type ChangeEvent = Static<typeof ChangeEvent>;

export const namespaceReadMethods = {
  stat: unary(
    "The status of a file or a directory.",
    Type.Object({ path: PathText, ...read }),
    Type.Object({ status: FileStatus, ...readInfo, ...immutable }),
  ),
  /** Children in UTF-8 name order, or the whole tree depth first. Paged by the stream's flow control. */
  list: stream(
    "The children of a directory, or its whole tree.",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      afterName: Type.Optional(Type.String()),
      limit: Type.Optional(Count),
      ...read,
      /** Lets the masters leave out what a publisher of this version ("": the next) need not know. */
      forVersion: Type.Optional(Type.String({ maxLength: 255 })),
      /** Download no image for this listing, unless it is the root of a recursive one. Each such tag is named in `unindexed`. */
      skipsUnindexed: Type.Optional(Type.Boolean()),
      /** Fail after waiting this long for a silent under store. A deadline would also end a stream that advances. */
      storeTimeoutMs: Type.Optional(Count),
      /** Each page of a recursive listing names, in `stale`, its directories that are due for a sync. */
      namesStale: Type.Optional(Type.Boolean()),
    }),
    Type.Object({
      entries: Type.Array(FileStatus),
      ...readInfo,
      unindexed: Type.Optional(PathSchema),
      stale: Type.Optional(Type.Array(PathSchema)),
    }),
  ),
  mounts: unary(
    "The mount table, without secrets.",
    Type.Object(read),
    Type.Object({ mounts: Type.Array(MountInfo), ...readInfo }),
  ),
  /** Any master. Namespace changes from `fromIndex` (default: now). Throws `compacted` if they are gone. */
  watch: stream(
    "Follows the changes of the namespace.",
    Type.Object({ path: PathText, fromIndex: Type.Optional(Count) }),
    Type.Object({ events: Type.Array(ChangeEvent), index: Count }),
  ),
  sync: stream(
    "Compares a directory or tree with its under store now.",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      /** Looks up this one name and lists nothing, which needs only `read`. */
      isLookup: Type.Optional(Type.Boolean()),
      /** No user has asked for it, so a store that lists nothing at all is doubted. */
      isAutomatic: Type.Optional(Type.Boolean()),
    }),
    SyncProgress,
  ),
};
