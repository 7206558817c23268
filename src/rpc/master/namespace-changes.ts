/** Methods that change the namespace, and the sessions that make each change apply once. */

import type { Static } from "typebox";
import { TeamName } from "../../base/auth/quotas.ts";
import { ClusterLink } from "../../base/cluster-chain.ts";
import { Attributes, ContentDigest, FileKind, MountInfo, TtlAction } from "../../base/file.ts";
import {
  Count,
  FileVersionIdSchema,
  InodeIdSchema,
  MountIdSchema,
  SessionIdSchema,
  TimeMs,
  Type,
  WorkerIdSchema,
} from "../../base/schema.ts";
import { unary } from "../method.ts";
import { Empty, mutation, PathText, ticket } from "./fields.ts";

/** The inode that a mutation created or changed. */
export const InodeRef = Type.Object({ inodeId: InodeIdSchema, version: Count, contentVersion: Count });
export type InodeRef = Static<typeof InodeRef>;

const writeTarget = {
  path: PathText,
  /** Creates missing parents. Default true. */
  recursive: Type.Optional(Type.Boolean()),
  /** Fails with `already-exists` if the file exists. */
  exclusive: Type.Optional(Type.Boolean()),
  /** Fails with `version-mismatch` unless the file has this etag or entity tag; `*` matches any file. */
  ifEtag: Type.Optional(Type.String({ maxLength: 1024 })),
  /** An ancestor that the write does not create. Fails with `not-found` if it is missing. */
  within: Type.Optional(PathText),
};
const StagedWriteRef = Type.Object({ path: PathText, id: FileVersionIdSchema });

/** The file that `create` created or found. */
export const CreatedFile = Type.Object({
  inodeId: InodeIdSchema,
  version: Count,
  contentVersion: Count,
  /** False: it existed (and `exclusive` was not asked for). */
  created: Type.Boolean(),
  /** For writing: where the bytes go. */
  target: Type.Optional(
    Type.Object({
      mountId: MountIdSchema,
      key: Type.String(),
      ticket: Type.Optional(Type.String()),
      /** The mount has no under store: uploaded bytes become visible only through `complete`. */
      hasNoStore: Type.Optional(Type.Boolean()),
    }),
  ),
});
export type CreatedFile = Static<typeof CreatedFile>;

export const namespaceChangeMethods = {
  // Sessions.
  openSession: unary(
    "Opens a session, in which each change is applied exactly once.",
    Type.Object({ client: Type.String({ maxLength: 256 }) }),
    Type.Object({ sessionId: SessionIdSchema, expiresAfterMs: Count }),
  ),
  keepSession: unary(
    "Keeps a session from expiring.",
    Type.Object({ sessionId: SessionIdSchema, acknowledged: Count }),
    Type.Object({ expiresAfterMs: Count }),
  ),
  /** With `background`, the reply does not wait for the journal. If that fails, the session expires. */
  closeSession: unary(
    "Ends a session.",
    Type.Object({ sessionId: SessionIdSchema, background: Type.Optional(Type.Boolean()) }),
    Empty,
  ),

  // Namespace changes.
  create: unary(
    "Creates an empty file, or begins a direct write of its content.",
    Type.Object({
      path: PathText,
      /** Fail with `already-exists` if the file exists. */
      exclusive: Type.Optional(Type.Boolean()),
      /** Create missing parents. */
      recursive: Type.Optional(Type.Boolean()),
      mode: Type.Optional(Count),
      attributes: Type.Optional(Attributes),
      /** Under a mount: data follows, and the file stays incomplete until `complete`. Absent: an empty file. */
      forWriting: Type.Optional(Type.Boolean()),
      ...mutation,
    }),
    CreatedFile,
  ),
  complete: unary(
    "Completes a direct write.",
    Type.Object({
      inodeId: InodeIdSchema,
      contentVersion: Count,
      sizeBytes: Count,
      etag: Type.String({ maxLength: 1024 }),
      modifiedMs: TimeMs,
      digest: Type.Optional(ContentDigest),
      ...mutation,
    }),
    InodeRef,
  ),
  /**
   * Undoes a `create` for writing. The caller guarantees that none of its bytes can still reach the under store.
   * Idempotent; has no effect once the content is complete.
   */
  abandon: unary(
    "Undoes the beginning of a direct write.",
    Type.Object({ inodeId: InodeIdSchema, contentVersion: Count }),
    Empty,
  ),
  /**
   * Begins a staged write (docs/internals/writes.md). The conditions only let it fail early. Throws `unsupported` if the
   * client must use `create` and `complete` instead. A repeated request begins another write; the unused one expires.
   */
  beginWrite: unary(
    "Begins a staged write of a file's content.",
    Type.Object({ ...writeTarget, sizeBytes: Type.Optional(Count) }),
    Type.Object({
      id: FileVersionIdSchema,
      mountId: MountIdSchema,
      key: Type.String(),
      /** The write is aborted unless it is renewed within this time. */
      leaseMs: Count,
      /** Names the staged object in the under store; absent for `workers://`. */
      handle: Type.Optional(Type.String()),
      ...ticket,
      /** For `workers://`, if some workers are too full for the file: some that are not. */
      workersWithSpace: Type.Optional(Type.Array(WorkerIdSchema)),
    }),
  ),
  /** `isOpen` is false if the write was aborted or has ended. */
  renewWrite: unary(
    "Keeps a staged write from expiring.",
    StagedWriteRef,
    Type.Object({
      isOpen: Type.Boolean(),
      /** The under store is working on the commit, and has not failed so far. */
      isPublishing: Type.Optional(Type.Boolean()),
    }),
  ),
  /**
   * Stages a begun write as a copy of a file of the same mount, which its store makes. Throws `version-mismatch` unless
   * the source has this etag, and `unsupported` if the store cannot copy.
   */
  copyWrite: unary(
    "Stages a write as a copy that the under store makes.",
    Type.Object({ path: PathText, id: FileVersionIdSchema, from: PathText, etag: Type.String({ maxLength: 1024 }) }),
    Type.Object({ sizeBytes: Count, receipt: Type.String() }),
  ),
  /** Asks the store about a file's object. `sha256` is set if the object is known to have it. */
  storedObject: unary(
    "Returns the etag and the digests of a file's object in its under store.",
    Type.Object({ path: PathText }),
    Type.Object({
      etag: Type.String(),
      sha256: Type.Optional(Type.String()),
      storeDigest: Type.Optional(Type.String()),
    }),
  ),
  /** Atomically evaluates the conditions and replaces the content. Repeats the fields of the worker's response. */
  commitWrite: unary(
    "Atomically replaces a file's content with that of a staged write.",
    Type.Object({
      id: FileVersionIdSchema,
      sizeBytes: Count,
      sha256: Type.String({ pattern: "^[0-9a-f]{64}$" }),
      etag: Type.String({ maxLength: 1024 }),
      modifiedMs: TimeMs,
      ...writeTarget,
      receipt: Type.Optional(Type.String({ maxLength: 768 * 1024 })),
      /** Stored with the content (base/content-metadata.ts). */
      metadata: Type.Optional(Type.Record(Type.String(), Attributes)),
      ...mutation,
      /** For a caller without a team, such as a gateway: the team for which a `workers://` file counts. */
      team: Type.Optional(TeamName),
    }),
    Type.Object({ ...InodeRef.properties, sizeBytes: Count, etag: Type.String() }),
  ),
  /** No effect if the write is committed or being published. Can be repeated. */
  abortWrite: unary(
    "Discards a staged write.",
    Type.Object({
      path: PathText,
      id: FileVersionIdSchema,
      /** The temporary error that has ended the write, for `why`. */
      failure: Type.Optional(
        Type.Object({ code: Type.String({ maxLength: 64 }), message: Type.String({ maxLength: 500 }) }),
      ),
      /** Only if the write is certainly not committed: the staged object to discard. */
      handle: Type.Optional(Type.String()),
    }),
    Empty,
  ),
  mkdir: unary(
    "Creates a directory.",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      mode: Type.Optional(Count),
      attributes: Type.Optional(Attributes),
      ...mutation,
    }),
    InodeRef,
  ),
  /** Creates a symbolic link at `path`, which must not exist. */
  symlink: unary(
    "Creates a symbolic link.",
    Type.Object({ path: PathText, linkTarget: Type.String({ maxLength: 4096 }), ...mutation }),
    InodeRef,
  ),
  remove: unary(
    "Removes a file or a directory.",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      ...mutation,
      /** Refuse anything else: `is-a-directory`, `not-a-directory`. */
      expect: Type.Optional(FileKind),
      ifVersion: Type.Optional(Count),
      /** Refuse a directory that was created explicitly or has settings: `version-mismatch`. */
      ifImplicit: Type.Optional(Type.Boolean()),
    }),
    Empty,
  ),
  rename: unary(
    "Renames a file or a directory.",
    Type.Object({
      from: PathText,
      to: PathText,
      /** Default true. */
      replace: Type.Optional(Type.Boolean()),
      ...mutation,
    }),
    InodeRef,
  ),
  setAttributes: unary(
    "Changes the attributes or the mode of a file or a directory.",
    Type.Object({
      path: PathText,
      set: Type.Optional(Attributes),
      remove: Type.Optional(Type.Array(Type.String(), { maxItems: 1000 })),
      mode: Type.Optional(Count),
      owner: Type.Optional(Type.String({ maxLength: 256 })),
      group: Type.Optional(Type.String({ maxLength: 256 })),
      modifiedMs: Type.Optional(TimeMs),
      ifVersion: Type.Optional(Count),
      ...mutation,
    }),
    InodeRef,
  ),
  pin: unary(
    "Protects a model, file or tree from eviction, or ends that protection.",
    Type.Object({ path: PathText, pinned: Type.Boolean(), ...mutation }),
    Type.Object({
      ...InodeRef.properties,
      /** Only the caller's team has removed its pin. */
      isPinnedByOthers: Type.Optional(Type.Boolean()),
    }),
  ),
  ttl: unary(
    "Sets when a file or tree expires.",
    Type.Object({
      path: PathText,
      /** Counted from now. Absent: remove the TTL. */
      ttlMs: Type.Optional(Count),
      action: Type.Optional(TtlAction),
      ...mutation,
    }),
    InodeRef,
  ),
  replicas: unary(
    "Sets how many workers cache a model, file or tree.",
    Type.Object({ path: PathText, min: Count, max: Count, ...mutation }),
    InodeRef,
  ),
  mount: unary(
    "Mounts an under store.",
    Type.Object({
      path: PathText,
      uri: Type.String({ minLength: 1, maxLength: 4096 }),
      readOnly: Type.Optional(Type.Boolean()),
      options: Type.Optional(Type.Record(Type.String(), Type.String())),
      ...mutation,
      /** Replace the options of the automatic Hub mount, unless the masters' settings define them. */
      replaces: Type.Optional(Type.Boolean()),
      /** If this URI is mounted at the path, change the given options and `readOnly`. */
      update: Type.Optional(Type.Boolean()),
    }),
    MountInfo,
  ),
  /** `force`: unmount even if files below it have no other copy or are being changed. */
  unmount: unary(
    "Removes a mount.",
    Type.Object({ path: PathText, ...mutation, force: Type.Optional(Type.Boolean()) }),
    Empty,
  ),
  /**
   * Detects mount cycles. A cluster that mounts `path` of this one calls it, and it follows further cluster mounts
   * there. Returns this cluster's identity. Throws `invalid` with `details.clusters` if the chain leads back to a
   * cluster in `passed` or is too long.
   */
  checkChain: unary(
    "Checks that mounting this cluster in another makes no cycle.",
    Type.Object({ path: PathText, passed: Type.Array(ClusterLink, { maxItems: 64 }) }),
    ClusterLink,
  ),
};
