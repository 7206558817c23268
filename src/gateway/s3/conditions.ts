/** Preconditions of S3 requests that change an object: those of HTTP, and S3's own for size and modification time. */

import { matchesAny } from "../../io/http/conditions.ts";
import { objectEtag, type StoredObject } from "./object-facts.ts";
import { S3Error } from "./s3-error.ts";

type Headers = Readonly<Record<string, string | undefined>>;

export type Conditions = {
  /** Lists of quoted ETags, or `*`. */
  readonly ifMatch?: string | undefined;
  readonly ifNoneMatch?: string | undefined;
  /** Times are compared in whole seconds, which is the precision of `Last-Modified`. */
  readonly unmodifiedSinceMs?: number | undefined;
  readonly modifiedMs?: number | undefined;
  readonly sizeBytes?: number | undefined;
};

/** Throws `InvalidArgument`: a condition that cannot be parsed is never ignored. */
export function readConditions(headers: Headers): Conditions {
  const size = headers["x-amz-if-match-size"]?.trim();
  if (size !== undefined && !/^[0-9]{1,15}$/.test(size)) throw invalid(size, "size");
  return {
    ifMatch: quoted(headers["if-match"]),
    ifNoneMatch: quoted(headers["if-none-match"]),
    unmodifiedSinceMs: readTime(headers["if-unmodified-since"]),
    modifiedMs: readTime(headers["x-amz-if-match-last-modified-time"]),
    sizeBytes: size === undefined ? undefined : Number(size),
  };
}

export function isConditional(conditions: Conditions): boolean {
  return Object.values(conditions).some((each) => each !== undefined);
}

/** Throws `PreconditionFailed`. */
export function requireConditions(conditions: Conditions, object: StoredObject): void {
  const { ifMatch, ifNoneMatch, unmodifiedSinceMs, modifiedMs, sizeBytes } = conditions;
  const etag = objectEtag(object);
  const holds =
    (ifMatch === undefined
      ? unmodifiedSinceMs === undefined || secondOf(object.modifiedMs) <= secondOf(unmodifiedSinceMs)
      : matchesAny(ifMatch, etag, "strong")) &&
    (ifNoneMatch === undefined || !matchesAny(ifNoneMatch, etag, "weak")) &&
    (modifiedMs === undefined || secondOf(object.modifiedMs) === secondOf(modifiedMs)) &&
    (sizeBytes === undefined || object.sizeBytes === sizeBytes);
  if (!holds) throw preconditionFailed();
}

/** For operations that cannot evaluate conditions. Throws `NotImplemented`, or `InvalidArgument`. */
export function refuseConditions(headers: Headers, operation: string): void {
  if (!isConditional(readConditions(headers))) return;
  throw new S3Error("NotImplemented", `${operation} does not support conditional headers.`);
}

/** Throws `PreconditionFailed` or `InvalidArgument` unless `text` is absent or names the same second. */
export function requireTime(text: string | undefined, timeMs: number): void {
  if (secondOf(readTime(text) ?? timeMs) !== secondOf(timeMs)) throw preconditionFailed();
}

/** S3 also accepts an ETag without quotes. */
export function quoted(etag: string | undefined): string | undefined {
  const text = etag?.trim();
  return text === undefined || text.includes('"') || text === "*" ? text : `"${text}"`;
}

export function preconditionFailed(cause?: unknown): S3Error {
  return new S3Error("PreconditionFailed", "At least one of the pre-conditions you specified did not hold.", { cause });
}

/** The object changed during the request, and the conditions may still hold: the client should try again. */
export function conditionalConflict(cause: unknown): S3Error {
  const message = "The conditional request cannot succeed due to a conflicting operation against this resource.";
  return new S3Error("ConditionalRequestConflict", message, { cause });
}

function readTime(text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  const timeMs = Date.parse(text);
  if (Number.isNaN(timeMs)) throw invalid(text, "date");
  return timeMs;
}

function secondOf(timeMs: number): number {
  return Math.floor(timeMs / 1000);
}

function invalid(text: string, kind: string): S3Error {
  return new S3Error("InvalidArgument", `The condition ${JSON.stringify(text)} is not a valid ${kind}.`);
}
