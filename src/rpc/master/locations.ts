/** Methods that resolve a path to its content, and a content to the workers that cache it. */

import type { Static } from "typebox";
import { WorkerAddress } from "../../base/cluster.ts";
import { Attributes, FileDescriptor } from "../../base/file.ts";
import { Revision } from "../../base/models/model-status.ts";
import { manifestAnswersMax } from "../../base/models/published-files.ts";
import { FileSelection } from "../../base/models/selection-schema.ts";
import { Appended, Count, FileVersionIdSchema, oneOf, Type, WorkerIdSchema, withGap } from "../../base/schema.ts";
import { RemainingCopy } from "../../base/status/remaining-copies.ts";
import { WorkerList } from "../../base/worker-messages.ts";
import { bytes, notOverHttp, stream, unary } from "../method.ts";
import { Empty, immutable, PathText, read, readInfo, selection, ticket } from "./fields.ts";
import { SiteRead } from "./sites.ts";

/** Identifies a worker list. If the request's tag is still current, the reply repeats it and sends an empty list. */
const workersTag = { workersTag: Type.Optional(Type.String({ maxLength: 256 })) };

/** The current content of a file, and the live workers that cache blocks of it. */
export const FileLocation = Type.Object({
  file: FileDescriptor,
  holders: Type.Array(Type.Object({ worker: WorkerAddress, blocks: Count, bytes: Count, complete: Type.Boolean() })),
  ...readInfo,
});
export type FileLocation = Static<typeof FileLocation>;

/** Other files with the same content that `describe` returns. */
export const placesMax = 8;

const LeaseHolder = Type.String({ minLength: 1, maxLength: 200 });

export const scopedPathsMax = 500;

export const locationMethods = {
  open: unary(
    "The current version of a file, and the workers that cache it.",
    Type.Object({
      path: PathText,
      ...read,
      ...workersTag,
      /** Asks for a read lease for this holder of `readLeaseRecalls`. */
      leaseHolder: Type.Optional(LeaseHolder),
    }),
    Type.Object({
      file: FileDescriptor,
      holders: Type.Array(WorkerIdSchema),
      workers: WorkerList,
      ...readInfo,
      ...workersTag,
      ...ticket,
      /** The metadata of the file that has this content, as in its status. */
      metadata: Type.Optional(Type.Object({ attributes: Attributes, contentVersion: Count })),
      /** The reply may be cached for this long after the request was sent, or until it is recalled. */
      leaseMs: Type.Optional(Count),
      ...immutable,
    }),
  ),
  /**
   * Registers a holder of read leases with the leader. The first item assigns its id, and each later one lists opened
   * paths whose cached replies it must drop. `replaces` is its previous id, all of whose replies it has dropped.
   */
  readLeaseRecalls: stream(
    notOverHttp,
    Type.Object({ replaces: Type.Optional(LeaseHolder) }),
    Type.Object({ holder: LeaseHolder, sequence: Count, paths: Type.Array(PathText) }),
  ),
  /** Confirms the recalls up to `sequence`. */
  releaseReadLeases: unary(notOverHttp, Type.Object({ holder: LeaseHolder, sequence: Count }), Empty),
  describe: unary(
    "The descriptor of a file version.",
    Type.Object({
      id: FileVersionIdSchema,
      ...read,
      /** The file to describe, if it has this content. */
      path: Type.Optional(PathText),
      /** Lifts the limit on `places`, so that access control finds those that the caller may read. */
      allPlaces: Type.Optional(Type.Boolean()),
    }),
    withGap(
      Type.Object({
        file: FileDescriptor,
        holders: Type.Array(WorkerIdSchema),
        ...readInfo,
        ...ticket,
        /** Other sources of the same bytes. */
        places: Type.Optional(Type.Array(FileDescriptor)),
        /** Present if the caller is a site. */
        site: Type.Optional(SiteRead),
        /** The files from which a worker may fetch the content for `path`, best first. */
        sources: Type.Optional(Type.Array(FileDescriptor)),
      }),
      2,
    ),
  ),
  /** Leader only. What the manifests of their versions say about files, in the order of `ids`. */
  manifestEntries: unary(
    notOverHttp,
    Type.Object({
      ids: Type.Array(FileVersionIdSchema, { maxItems: manifestAnswersMax }),
      waits: Type.Boolean(),
      /** A block that differs from the manifest. The leader reads it, to tell a change from damage. */
      suspect: Type.Optional(Count),
      /** For each id, the path that the worker reads. */
      paths: Type.Optional(Type.Array(PathText, { maxItems: manifestAnswersMax })),
    }),
    Type.Object({
      answers: Type.Array(
        Type.Object({
          state: oneOf("none", "published", "refused", "unreadable"),
          reason: Type.String(),
          published: Type.Optional(
            Type.Object({
              version: Type.String(),
              sha256: Type.String(),
              checksums: bytes(),
              needsHash: Type.Optional(Type.Boolean()),
            }),
          ),
          /** The `ProblemCode` of a refusal. */
          problem: Type.Optional(Type.String()),
        }),
      ),
    }),
  ),
  /** Checks that a model is whole. `reason` is absent if engines may use it. */
  checkManifest: unary(
    "Whether a model is whole, and has all the files that its manifest names.",
    Type.Object({
      path: PathText,
      /** Only the selected files count. */
      selection: Appended(FileSelection),
      /** From another cluster, which checks the rest itself. */
      onlyLinks: Appended(Type.Boolean()),
    }),
    Type.Object({
      reason: Type.Optional(Type.String()),
      /** With `onlyLinks`: the names in the model of the symbolic links whose files the caller does not get. */
      links: Type.Optional(Type.Array(Type.String())),
    }),
  ),
  /** The workers that cache any part of each version. Uncached versions are omitted. */
  holders: unary(
    "The workers that cache any part of some file versions.",
    Type.Object({ ids: Type.Array(FileVersionIdSchema, { maxItems: 1000 }), ...read }),
    Type.Object({
      held: Type.Array(Type.Object({ id: FileVersionIdSchema, workers: Type.Array(WorkerIdSchema) })),
      ...readInfo,
    }),
  ),
  /** With `etag`, an earlier content of the path if its store has kept it. */
  location: unary(
    "Which worker caches which blocks of a file.",
    Type.Object({ path: PathText, ...read, etag: Type.Optional(Type.String({ maxLength: 1024 })) }),
    FileLocation,
  ),
  workers: unary(
    "The addresses of the workers.",
    Type.Object(workersTag),
    Type.Object({ ...WorkerList.properties, ...workersTag }),
  ),
  /**
   * Asks the mount's under store whether `token` may list or read a path. Throws `unauthenticated`, `denied` or
   * `not-found`. `notes` holds the store's metadata about the path.
   */
  authorize: unary(
    "Asks an under store whether a token may list or read a path.",
    Type.Object({
      path: PathText,
      token: Type.Optional(Type.String({ maxLength: 4096 })),
      to: oneOf("names", "bytes"),
      /** The mount's own token suffices too, as it does for loads. */
      orMount: Type.Optional(Type.Boolean()),
      /** Also return the branches and tags of a Hub repository. */
      withRefs: Type.Optional(Type.Boolean()),
      /** The revision that led to this snapshot of the Hub. Asks for `vacant`. */
      revision: Type.Optional(Type.String({ maxLength: 256 })),
      /** From a gateway: its authenticated user, whose earlier token counts if there is no `token`. */
      user: Appended(Type.String({ maxLength: 1024 })),
    }),
    Type.Object({
      notes: Type.Record(Type.String(), Type.String()),
      refs: Type.Optional(Type.Array(Type.Object({ ref: Type.String(), commit: Type.String() }))),
      /** The directory that would take the name from the Hub, if the cluster has nothing there. */
      vacant: Type.Optional(PathText),
      /** For the user: the store does not respond, so its files may be outdated. */
      warning: Type.Optional(Type.String()),
    }),
  ),
  /** Checks that the under store really serves the content `etag` at a path, with the digest that it advertises. */
  confirm: unary(
    "Checks that an under store serves a content with the digest that it advertises.",
    Type.Object({ path: PathText, etag: Type.String({ maxLength: 1024 }) }),
    Type.Object({ isThere: Type.Boolean() }),
  ),
  /**
   * For a cluster that mounts this one: files may share cached bytes only if their opaque `scopes` are equal. `tag` changes
   * whenever a scope may have. Both are empty without access control.
   */
  sharingScopes: unary(
    "Says which files may share cached bytes, for a cluster that mounts this one.",
    Type.Object({ paths: Type.Array(PathText, { maxItems: scopedPathsMax }) }),
    Type.Object({
      scopes: Type.Array(Type.String()),
      tag: Type.String(),
      /** Files that already share a content may continue to if these are equal. */
      writerScopes: Type.Optional(Type.Array(Type.String())),
    }),
  ),
  /**
   * For a cluster that mounts this one: those of the paths that the namespace lacks, or their topmost missing ancestors.
   * It asks no under store.
   */
  unknownPaths: unary(
    "Says which paths the namespace lacks, for a cluster that mounts this one.",
    Type.Object({ paths: Type.Array(PathText, { maxItems: scopedPathsMax }) }),
    Type.Object({ paths: Type.Array(PathText) }),
  ),
  /** The copies of deleted files at or below a path. `count` includes those beyond the limit. */
  remainingCopies: unary(
    "The copies of deleted files that workers and sites still have, and why.",
    Type.Object({ path: PathText, limit: Type.Optional(Count) }),
    Type.Object({ copies: Type.Array(RemainingCopy), count: Count }),
  ),
  /** The files of a tree now (`main`, `HEAD`) or at a retained commit. Throws `not-found` otherwise. */
  revision: unary(
    "The files of a model or tree, now or at a commit.",
    Type.Object({
      path: PathText,
      revision: Type.String({ maxLength: 256 }),
      /** A commit whose file list the client already has. */
      known: Type.Optional(Type.String({ maxLength: 256 })),
      /** Lists only the selected files. The commit is that of the whole tree. */
      selection,
      /** That of the reply which listed `known`. */
      separation: Type.Optional(Type.String({ maxLength: 256 })),
    }),
    Type.Object({
      ...Revision.properties,
      /** The commit equals `known`, its files have the same ids, and `files` is empty. */
      unchanged: Type.Optional(Type.Boolean()),
      ...immutable,
      /** See `Revision`. */
      isInStore: Type.Optional(Type.Boolean()),
      /** See `Revision`. */
      equivalents: Type.Optional(Type.Array(Type.String())),
      defect: Type.Optional(Type.String()),
      warning: Type.Optional(Type.String()),
      /** Changes when the files get other ids, which needs no new commit. */
      separation: Type.Optional(Type.String()),
      /** Only 0.13.0 sends it. */
      linkWarning: Type.Optional(Type.String()),
      /** See `Revision`. */
      incomplete: Type.Optional(Type.String()),
      isLastWhole: Type.Optional(Type.Boolean()),
    }),
  ),
};
