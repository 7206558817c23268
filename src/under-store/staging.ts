/**
 * Two-phase writes of an under store (docs/internals/writes.md). The leader begins a write, a worker stages the bytes
 * where no listing or read finds them, and the leader publishes or discards them. A staged object can be published at
 * most once, so a late request of a former leader cannot overwrite a newer object.
 */

import { HeadpondError, messageOf } from "../base/errors.ts";

type CallOptions = { readonly signal?: AbortSignal | undefined };

/** A body of another length than `sizeBytes` fails with `invalid`. */
export type StageOptions = CallOptions & {
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number;
  /** As in `WriteOptions`. */
  readonly stallTimeoutMs?: number;
};

export type PublishedObject = { readonly sizeBytes: number; readonly etag: string; readonly modifiedMs: number };

/** `receipt` is opaque text for `publish`. `partCount` is set if the store has copied it in equal parts. */
export type StagedObject = { readonly sizeBytes: number; readonly receipt: string; readonly partCount?: number };

/** An object of the same store. */
export type CopySource = { readonly key: string; readonly etag: string; readonly sizeBytes: number };

export type PublishOptions = CallOptions & {
  readonly receipt: string;
  /** Throws `already-exists` if the key exists. */
  readonly ifAbsent?: boolean | undefined;
  /** Throws `version-mismatch` unless the key has this etag. */
  readonly ifEtag?: string | undefined;
};

/** What is known of a write when it begins. A store may choose how to stage it by that. */
export type BeginOptions = CallOptions & {
  readonly ifAbsent?: boolean | undefined;
  /** No other write of the key is expected, and this one is repeated if another makes it fail. */
  readonly isSoleWriter?: boolean | undefined;
};

export interface ObjectStaging {
  /** Returns the handle that names the staged object in the other calls. May throw `denied` or `read-only`. */
  begin(key: string, options?: BeginOptions): Promise<string>;
  /** Changes nothing that `list`, `head` or `read` can observe. */
  stage(key: string, handle: string, options: StageOptions): Promise<StagedObject>;
  /**
   * As `stage`, with the bytes of an object that the store copies itself. Throws `not-found` or `version-mismatch` if the
   * source has changed. After an error, `stage` may still be called. Absent: the store cannot copy. Use it through
   * verified-copies.ts.
   */
  stageCopy?(key: string, handle: string, source: CopySource, options?: CallOptions): Promise<StagedObject>;
  /**
   * Atomically replaces the key's content; creates parent directories. Can be repeated: it succeeds if the key has this
   * write's object. Throws `not-found` if the staged object is gone and the key has another one. An error whose
   * `outcome` is `none` means that this call did not publish it.
   */
  publish(key: string, handle: string, options: PublishOptions): Promise<PublishedObject>;
  /** Frees the staged object. No error if it is absent or was published. */
  discard(key: string, handle: string, options?: CallOptions): Promise<void>;
}

const stagedNamePattern = /^\.headpond-staged-[0-9a-z-]{8,64}\.tmp$/;

/** The name of a staged file or object. Listings hide such names. */
export function stagedName(token: string): string {
  return `.headpond-staged-${token}.tmp`;
}

export function isStagedName(name: string): boolean {
  return stagedNamePattern.test(name);
}

/** Refuses to create a key that listings would hide, which would lose an acknowledged write at the next sync. */
export function checkNotReserved(key: string, isHidden: (name: string) => boolean = isStagedName): void {
  const name = key.split("/").find((each) => isHidden(each));
  if (name === undefined) return;
  throw new HeadpondError("invalid", `${key}: the name ${name} is reserved for writes in progress: choose another`);
}

/** A worker gets the handle from a client, so the handle must not be able to name any other file. */
export function checkStagedName(handle: string): string {
  if (isStagedName(handle)) return handle;
  throw new HeadpondError("invalid", `${JSON.stringify(handle.slice(0, 80))} is not the name of a staged object`);
}

export function stagedObjectGone(key: string): HeadpondError {
  return new HeadpondError("not-found", `the staged content of ${key} is no longer in the under store`);
}

/** The store has confirmed the publish, but the key has another object. Trying again cannot tell why. */
export function replacedSince(key: string): HeadpondError {
  return new HeadpondError("not-found", `another program has replaced or deleted ${key}`, { outcome: "unknown" });
}

/** For a failure during or after the request that publishes an object. */
export function maybePublished(key: string, cause: unknown): HeadpondError {
  const reason = messageOf(cause);
  return new HeadpondError("unknown-outcome", `it is not known whether ${key} was written: ${reason}`, { cause });
}

/** `isEverywhere` keeps the client from trying the other workers, as it does when one worker's cache is full. */
export function storeIsFull(what: string, detail: string, cause?: unknown): HeadpondError {
  const message = `${what}: the store is full, or a quota or size limit is exceeded (${detail}): free space there, or raise the limit`;
  return new HeadpondError("no-space", message, { cause, details: { isEverywhere: true } });
}
