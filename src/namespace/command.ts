/**
 * The namespace commands and their results. The leader checks only a command's form, timestamps it and proposes it;
 * success is decided when it is applied, identically on every master. Encoding: command-codec.ts
 * (docs/formats/command.md).
 * A command never throws: its result is `{ ok: true, ... }` or `{ ok: false, error }`.
 */

import type { Grant } from "../base/auth/access.ts";
import type { ContentMetadata, WriteCondition } from "../base/content-metadata.ts";
import type { EgressRow } from "../base/egress/egress.ts";
import type { ErrorDocument } from "../base/errors.ts";
import type { Attributes, ContentDigest, FileKind, ListedRow, TtlAction } from "../base/file.ts";
import type { FileVersionId, InodeId, JobId, MountId, SessionId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import type { NotedLink, StoredCredential } from "./access-rows.ts";

/**
 * The requester, for exactly-once execution. The state stores a session's results above `acknowledged` (the sequence up
 * to which the client has every response), and a repeated sequence gets its first result.
 */
export type Origin = {
  readonly sessionId: SessionId;
  /** From 1, unique in the session; different arguments under one sequence are `invalid`. */
  readonly sequence: number;
  readonly acknowledged: number;
};

/** Fields common to all commands. */
export type Stamp = {
  /** Wall clock of the leader when it proposed. The state's own clock is the highest one seen, so it never runs backwards. */
  readonly timeMs: number;
  readonly origin?: Origin;
  /** Unique in the cluster, kept for at least 10 minutes: at most 128 bytes. */
  readonly requestId?: string;
};

export type Ownership = { readonly mode: number; readonly owner: string; readonly group: string };

/** Outside mounts: an empty, complete file. Under a mount: content that is incomplete until `complete` (an intent). */
export type Create = Stamp &
  Ownership & {
    readonly kind: "create";
    readonly path: Path;
    /** An existing file is `already-exists`. */
    readonly exclusive: boolean;
    /** Makes missing parents. */
    readonly recursive: boolean;
    /**
     * Bytes follow: of an existing file, a new content begins, which replaces the old one at `complete`; outside mounts it
     * is `no-mount`. Otherwise an existing file is left as it is and answered with `created: false`.
     */
    readonly forWriting: boolean;
    readonly attributes: Attributes;
  };

/** The content begun by `create` is in the under store; from now on it is what readers see. */
export type Complete = Stamp & {
  readonly kind: "complete";
  readonly inodeId: InodeId;
  readonly contentVersion: number;
  readonly sizeBytes: number;
  readonly etag: string;
  readonly modifiedMs: number;
  readonly digest?: ContentDigest;
};

/** Starts a staged write and gives it an id. The conditions only let it fail early. Changes nothing in the tree. */
export type BeginWrite = Stamp &
  WriteCondition & {
    readonly kind: "begin-write";
    readonly path: Path;
    /** Allows missing parents. */
    readonly recursive: boolean;
    /** The mount that holds `path`, and the name of the staged object in its under store (absent for `workers://`). */
    readonly mountId: MountId;
    readonly handle?: string;
  };

/** The writer's description of a content. */
export type WrittenContent = { readonly sha256: string; readonly metadata: ContentMetadata };
/** The description of a content by the under store, or for `workers://` by the worker. */
export type StoredContent = { readonly sizeBytes: number; readonly etag: string; readonly modifiedMs: number };

/** Evaluates the conditions and replaces the path's content. Any failure but a conflicting intent aborts the write. */
export type CommitWrite = Stamp &
  WriteCondition & {
    readonly kind: "commit-write";
    readonly id: FileVersionId;
    readonly path: Path;
    /** Creates missing parents. */
    readonly recursive: boolean;
    readonly content: WrittenContent;
    /** Replaced by `finish-intent` on a mount with an under store. */
    readonly stored: StoredContent;
    /** The token that the under store needs to publish the staged object. */
    readonly receipt?: string;
    /** On `workers://`, the team for whose quota the content counts. */
    readonly writer?: string;
  };

/** `isDiscarded`: the leader has freed the space of an aborted write, so its row can go. */
export type AbortWrite = Stamp & {
  readonly kind: "abort-write";
  readonly id: FileVersionId;
  readonly isDiscarded?: boolean;
};

/** Commits the staged write `id` as the copy that is first in the archive backlog of a mount. Else `cancelled`. */
export type PublishArchive = Stamp & {
  readonly kind: "publish-archive";
  readonly mountId: MountId;
  readonly sequence: number;
  readonly id: FileVersionId;
  readonly receipt: string;
  readonly metadata: ContentMetadata;
};

/** Takes entries out of the archive backlog of a mount, if they are still there. */
export type DropArchive = Stamp & {
  readonly kind: "drop-archive";
  readonly mountId: MountId;
  readonly sequences: readonly number[];
};

/** Under a mount: an intent; the directory appears with `finish-intent`. */
export type Mkdir = Stamp &
  Ownership & {
    readonly kind: "mkdir";
    readonly path: Path;
    /** Makes missing parents, and an existing directory is no error unless `exclusive`. */
    readonly recursive: boolean;
    readonly exclusive: boolean;
    readonly attributes: Attributes;
  };

/** Creates a symbolic link at a free name. Under a mount: an intent; the link appears with `finish-intent`. */
export type Symlink = Stamp & { readonly kind: "symlink"; readonly path: Path; readonly target: string };

/** Under a mount this begins an intent, and `finish-intent` removes the inode. */
export type Remove = Stamp & {
  readonly kind: "remove";
  readonly path: Path;
  /** Remove a directory with all its children at once. Otherwise a non-empty one fails with `not-empty`. */
  readonly recursive: boolean;
  /** The required kind (`unlink` and `rmdir`). Another kind fails with `is-a-directory` or `not-a-directory`. */
  readonly expect?: FileKind;
  readonly ifVersion?: number;
};

/**
 * As in POSIX, a file replaces a file, and a directory an empty directory. Under a mount this begins an intent. A
 * rename across mounts is `unsupported`.
 */
export type Rename = Stamp & {
  readonly kind: "rename";
  readonly from: Path;
  readonly to: Path;
  /** False: an existing target is `already-exists`. */
  readonly replace: boolean;
};

export type SetAttributes = Stamp & {
  readonly kind: "set-attributes";
  readonly path: Path;
  readonly set: Attributes;
  readonly remove: readonly string[];
  readonly mode?: number;
  readonly owner?: string;
  readonly group?: string;
  readonly modifiedMs?: number;
  /** Another version fails with `version-mismatch` and `details.version`. */
  readonly ifVersion?: number;
};

/** Pinning a directory also pins everything below it, including later files. */
export type Pin = Stamp & { readonly kind: "pin"; readonly path: Path; readonly pinned: boolean };

/** `ttlMs` counts from the command's time; `null` removes the TTL. */
export type SetTtl = Stamp & {
  readonly kind: "ttl";
  readonly path: Path;
  readonly ttlMs: number | null;
  readonly action: TtlAction;
};

/** The wanted number of holders, inherited by descendants without their own target. `max: 0` removes it. */
export type SetReplicas = Stamp & {
  readonly kind: "replicas";
  readonly path: Path;
  readonly min: number;
  readonly max: number;
};

/** Mounts at an empty directory, or at a new name, whose parents are created. `/` is not allowed. */
export type Mount = Stamp & {
  readonly kind: "mount";
  readonly path: Path;
  /** Without secrets. */
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
  /** Names of `options` whose values are secret, encrypted or plain. `mounts()` never returns them. */
  readonly secretOptions: readonly string[];
  readonly readOnly: boolean;
  /** From the store's traits. */
  readonly repositoryDepth?: number;
  /** Only this directory of the store is shown, until `move-root`; nothing below the mount can be changed. */
  readonly root?: string;
  /** If the path has a mount of the same URI, replace its options and keep its files. */
  readonly replaces?: boolean;
};

/**
 * Switches the mount atomically to another, not yet listed directory of its store. The previous tree stays readable by
 * id for `pastRootMs`. With an unchanged root, it only records the check.
 */
export type MoveRoot = Stamp & { readonly kind: "move-root"; readonly mountId: MountId; readonly root: string };

/** A mount's secret options, re-encrypted with the current key. Nothing else changes. */
export type SealMount = Stamp & {
  readonly kind: "seal-mount";
  readonly mountId: MountId;
  readonly options: Readonly<Record<string, string>>;
};

/** Removes the mount and all entries synced below it from the namespace. The under store is not touched. */
export type Unmount = Stamp & {
  readonly kind: "unmount";
  readonly path: Path;
  /** Unmount even if changes below it are pending (open intents), and abandon them. */
  readonly force: boolean;
};

/**
 * A page of an under store listing. `listingBeganVersion` is `Namespace.version` from before the listing began. Rows
 * for paths that have changed since are dropped until the next listing, so a slow listing never undoes a newer change.
 */
export type SyncRows = Stamp & {
  readonly kind: "sync-rows";
  readonly mountId: MountId;
  readonly directoryInodeId: InodeId;
  readonly listingBeganVersion: number;
  /** At most `syncRowsMax`. */
  readonly rows: readonly ListedRow[];
  /** No file is merged with an equal one. */
  readonly keepsIds?: true;
};

/**
 * Ends a listing: `goneNames` are children that the listing did not show (the master compares, in slices); they are removed unless
 * they changed since it began. The last slice says `finished`, which marks the directory as synced.
 */
export type SyncEnd = Stamp & {
  readonly kind: "sync-end";
  readonly directoryInodeId: InodeId;
  readonly listingBeganVersion: number;
  /** At most `syncRowsMax`. */
  readonly goneNames: readonly string[];
  readonly finished: boolean;
};

/** The under store was changed (`done`), or was not and will not be (`undone`, with a reason for the client). */
export type FinishIntent = Stamp & {
  readonly kind: "finish-intent";
  readonly intentId: number;
  readonly outcome: "done" | "undone";
  readonly error?: ErrorDocument;
  /** The result of a successful `publish` or `symlink`. */
  readonly stored?: StoredContent;
};

export type OpenSession = Stamp & {
  readonly kind: "open-session";
  /** A session that is not renewed for this long may be expired. */
  readonly timeoutMs: number;
  /** A human-readable description: host, process, version. */
  readonly client: string;
};

export type RenewSessions = Stamp & { readonly kind: "renew-sessions"; readonly sessionIds: readonly SessionId[] };
export type CloseSession = Stamp & { readonly kind: "close-session"; readonly sessionId: SessionId };
/** Expires sessions whose time is over by the command's time, at most `limit`. */
export type ExpireSessions = Stamp & { readonly kind: "expire-sessions"; readonly limit: number };
/** Frees at most `limit` rows of removed trees and of old request ids. */
export type Reclaim = Stamp & { readonly kind: "reclaim"; readonly limit: number };
/** Ends TTLs that are due by the command's time, at most `limit`. */
export type ExpireTtl = Stamp & { readonly kind: "expire-ttl"; readonly limit: number };

export type PutJob = Stamp & {
  readonly kind: "put-job";
  /** Absent: a new job, whose id is in the result. */
  readonly jobId?: JobId;
  /** JSON, at most 1 MiB. */
  readonly document: string;
};
export type JobProgress = Stamp & { readonly kind: "job-progress"; readonly jobId: JobId; readonly progress: string };
export type RemoveJob = Stamp & { readonly kind: "remove-job"; readonly jobId: JobId };

/** One file of a revision: enough to describe its version after the file has changed or gone. */
export type RevisionFile = {
  /** Relative to the directory. */
  readonly path: string;
  readonly inodeId: InodeId;
  readonly contentVersion: number;
  readonly sizeBytes: number;
  readonly mountId: MountId;
  readonly key: string;
  readonly etag: string;
  readonly modifiedMs: number;
  readonly digest?: ContentDigest;
  readonly sameAs?: string;
};

/** Records a directory's files under a commit. The last `revisionsKeptMax` per directory are retained. */
export type RecordRevision = Stamp & {
  readonly kind: "record-revision";
  readonly directoryInodeId: InodeId;
  /** 40 hexadecimal digits. */
  readonly commit: string;
  readonly files: readonly RevisionFile[];
  /** JSON, opaque to the namespace. */
  readonly metadata: string;
};

/**
 * Makes these files share the content that is cached under another id, which their under stores have confirmed. A file
 * that has changed since is skipped.
 */
export type ShareContents = Stamp & {
  readonly kind: "share-contents";
  /** At most `syncRowsMax`. With `sameAs` (base/file.ts), the files need no common digest. */
  readonly files: readonly {
    readonly path: Path;
    readonly id: FileVersionId;
    readonly as: FileVersionId;
    readonly sameAs?: string;
  }[];
};

/** A file, or a path in a retained revision. */
export type NameReference = InodeId | { readonly revisionsId: number; readonly number: number; readonly path: string };

/** Gives each group of a content's names a new id. A name that no longer has the content is skipped. */
export type SeparateContents = Stamp & {
  readonly kind: "separate-contents";
  readonly id: FileVersionId;
  /** `record` becomes the setting `separationKeys.record` + the group's id. */
  readonly groups: readonly { readonly names: readonly NameReference[]; readonly record: string }[];
  readonly sizeBytes: number;
  readonly digest?: ContentDigest;
};

/** The settings that the state machine writes about separations. */
export const separationKeys = {
  record: "separated/",
  /** The newest id that a separation has made. */
  last: "separated-last",
  /** Present until the leader has checked the merges of earlier releases. */
  unchecked: "separated-pending",
} as const;

/** A small document by name (policies, hooks, cluster members ...); `null` removes it. */
export type SetSetting = Stamp & { readonly kind: "set-setting"; readonly key: string; readonly value: string | null };
/** Enables commands that only newer releases understand. The level never decreases. */
export type SetFeatureLevel = Stamp & { readonly kind: "set-feature-level"; readonly level: number };

/** The first command of a restored cluster: new inode, mount and job ids and content versions exceed `floor`. */
export type SkipIds = Stamp & {
  readonly kind: "skip-ids";
  readonly clusterId: string;
  readonly floor: number;
};

/** `madeMs` is the time of the command. */
export type NamedCredential = Omit<StoredCredential, "madeMs">;

/** Atomic; revocations apply first. Refused if it would leave no administrator. */
export type ChangeAccess = Stamp & {
  readonly kind: "change-access";
  readonly isOn?: boolean;
  readonly addCredentials?: readonly NamedCredential[];
  readonly removeCredentials?: readonly string[];
  /** Each replaces the earlier grant to the same subject on the same path. */
  readonly grant?: readonly Grant[];
  readonly revoke?: readonly Pick<Grant, "to" | "path">[];
  /** The secrets of access keys, by id, encrypted again with another key. */
  readonly sealAgain?: Readonly<Record<string, string>>;
  /** Each replaces the earlier note on its path. */
  readonly noteLinks?: readonly NotedLink[];
  readonly forgetLinks?: readonly Path[];
};

/** A meter's reservation of a budget, in the budget's unit. It counts as spent until the meter reports it. */
export type BudgetReservation = {
  readonly budget: string;
  readonly meter: string;
  /** The beginning of the budget's period. */
  readonly periodMs: number;
  /** Replaces the previous amount; 0 removes the reservation. */
  readonly amount: number;
};

/**
 * Adds meters' reports to the ledger, atomically. Fails with `version-mismatch`, with `details.meter` and
 * `details.sequence`, if one of them was recorded before.
 */
export type RecordEgress = Stamp & {
  readonly kind: "record-egress";
  /** A meter and its last report among these; at most `egressReportsMax`. */
  readonly reports: readonly (readonly [meter: string, sequence: number])[];
  /** At most `egressRowsMax`. */
  readonly rows: readonly EgressRow[];
  readonly aside?: readonly BudgetReservation[];
};

export type Command =
  | Create
  | Complete
  | BeginWrite
  | CommitWrite
  | AbortWrite
  | PublishArchive
  | DropArchive
  | Mkdir
  | Symlink
  | Remove
  | Rename
  | SetAttributes
  | Pin
  | SetTtl
  | SetReplicas
  | Mount
  | Unmount
  | MoveRoot
  | SealMount
  | SyncRows
  | SyncEnd
  | FinishIntent
  | OpenSession
  | RenewSessions
  | CloseSession
  | ExpireSessions
  | Reclaim
  | ExpireTtl
  | PutJob
  | JobProgress
  | RemoveJob
  | RecordRevision
  | ShareContents
  | SeparateContents
  | SetSetting
  | ChangeAccess
  | RecordEgress
  | SkipIds
  | SetFeatureLevel;

export type CommandKind = Command["kind"];
export type CommandOf<K extends CommandKind> = Extract<Command, { readonly kind: K }>;

/** The result of a change to one inode. */
export type InodeDone = {
  readonly ok: true;
  readonly inodeId: InodeId;
  readonly version: number;
  /**
   * Set when the change waits for an under store: drive `Namespace.intent(intentId)`, then propose `finish-intent` (or `complete`).
   * When that is applied, the stored result of the request becomes the final one.
   */
  readonly intentId?: number;
};

export type CreateDone = InodeDone & {
  /** False if the file already existed. */
  readonly created: boolean;
  /** The content version to write and `complete`. For an existing file that is kept, its current one. */
  readonly contentVersion: number;
  /** Under a mount: where to write. */
  readonly mountId?: MountId;
  readonly key?: string;
};

export type CommittedFile = Omit<StoredContent, "modifiedMs"> & {
  readonly inodeId: InodeId;
  readonly version: number;
  readonly contentVersion: number;
};

/** An inode that a slice of work touched. */
export type TouchedInode = { readonly inodeId: InodeId; readonly path: Path };

export type SyncDone = {
  readonly ok: true;
  readonly added: number;
  readonly changed: number;
  readonly removed: number;
  /** Rows that were newer in the namespace than in the listing. */
  readonly dropped: number;
};

export type CommandResults = {
  create: CreateDone;
  complete: InodeDone;
  "begin-write": { readonly ok: true; readonly id: FileVersionId; readonly key: string };
  /** `intentId`: the leader has yet to publish it; the stored result is replaced when the intent ends. */
  "commit-write":
    | { readonly ok: true; readonly inodeId: InodeId; readonly file: CommittedFile }
    | { readonly ok: true; readonly intentId: number };
  "abort-write": { readonly ok: true; readonly aborted: boolean };
  "publish-archive": CommandResults["commit-write"];
  "drop-archive": { readonly ok: true };
  mkdir: InodeDone & { readonly created: boolean };
  symlink: InodeDone;
  /** `kind` and `inodeId` describe the removed inode. */
  remove: InodeDone & { readonly removed: FileKind };
  /** `replacedInodeId`: the file or empty directory that was at the target. */
  rename: InodeDone & { readonly replacedInodeId?: InodeId };
  "set-attributes": InodeDone;
  pin: InodeDone;
  ttl: InodeDone;
  replicas: InodeDone;
  mount: InodeDone & { readonly mountId: MountId };
  unmount: { readonly ok: true; readonly mountId: MountId };
  "move-root": InodeDone & { readonly moved: boolean };
  "seal-mount": { readonly ok: true };
  "sync-rows": SyncDone;
  "sync-end": SyncDone;
  /** `commit`: for a successful `publish`, the final result of its `commit-write`. */
  "finish-intent": { readonly ok: true; readonly inodeId?: InodeId; readonly commit?: CommitResult };
  "open-session": { readonly ok: true; readonly sessionId: SessionId };
  /** `unknown`: sessions that no longer exist. Their clients must open new ones. */
  "renew-sessions": { readonly ok: true; readonly unknown: readonly SessionId[] };
  "close-session": { readonly ok: true };
  "expire-sessions": { readonly ok: true; readonly expired: readonly SessionId[]; readonly more: boolean };
  /** `files`: file inodes that are permanently gone, so that workers can be ordered to free them. */
  reclaim: {
    readonly ok: true;
    readonly reclaimed: number;
    readonly files: readonly InodeId[];
    readonly more: boolean;
  };
  /** `free`: cached bytes to drop; `intents`: removals under mounts that now wait for their under store. */
  "expire-ttl": {
    readonly ok: true;
    readonly free: readonly TouchedInode[];
    readonly removed: readonly TouchedInode[];
    readonly intents: readonly number[];
    readonly more: boolean;
  };
  "put-job": { readonly ok: true; readonly jobId: JobId };
  "job-progress": { readonly ok: true };
  "remove-job": { readonly ok: true };
  "record-revision": { readonly ok: true };
  "separate-contents": { readonly ok: true; readonly ids: readonly FileVersionId[] };
  "share-contents": { readonly ok: true; readonly shared: number };
  "set-setting": { readonly ok: true };
  /** Returns the policy's version. */
  "change-access": { readonly ok: true; readonly version: number };
  "record-egress": { readonly ok: true };
  "skip-ids": { readonly ok: true };
  "set-feature-level": { readonly ok: true; readonly level: number };
};

type CommitResult = CommandResults["commit-write"] | Failed;

export type Failed = { readonly ok: false; readonly error: ErrorDocument };
export type ResultOf<K extends CommandKind> = CommandResults[K] | Failed;
/** `none`: the result of an empty entry, which the journal writes for itself. */
export type CommandResult = CommandResults[CommandKind] | Failed | { readonly ok: true; readonly none: true };

/** Maximum rows in one `sync-rows`, or names in one `sync-end`. Keeps each apply short. */
export const syncRowsMax = 1000;
export const egressReportsMax = 2000;
export const egressRowsMax = 2000;
export const egressReservationsMax = 20_000;
export const revisionsKeptMax = 8;
export const revisionFilesMax = 20_000;
export const requestIdBytesMax = 128;
/** A request id is forgotten when this has passed by the state's clock, or when there are too many (`requestIdsMax`). */
export const requestIdKeptMs = 10 * 60_000;
