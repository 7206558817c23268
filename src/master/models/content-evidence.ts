/**
 * Decides what a manifest's entry says about the object that a store has now. An entry can be stale, as in a fine-tuned
 * copy of a version, so its name and size prove nothing. This rules out accidents, not forgery. Pure.
 */

import { type ContentDigest, type FileDescriptor, sha256Of } from "../../base/file.ts";
import type { ManifestEntry } from "../../io/hash/version-manifest.ts";
import { compareChecksums } from "../../under-store/verified-copies.ts";

export type Evidence = {
  readonly file: Pick<FileDescriptor, "sizeBytes" | "etag" | "digest">;
  readonly entry: Pick<ManifestEntry, "sizeBytes" | "sha256" | "etag" | "storeDigest"> | undefined;
};

/** The SHA-256 that the object is known to have. */
export function provenSha256({ file, entry }: Evidence): string | undefined {
  const { digest } = file;
  if (sha256Of(file) !== undefined || entry?.sizeBytes !== file.sizeBytes) return sha256Of(file);
  const isComparable = digest !== undefined && entry.storeDigest?.startsWith(`${digest.algorithm}:`) === true;
  const isPublished = isComparable ? entry.storeDigest === formatDigest(digest) : entry.etag === file.etag;
  return isPublished ? entry.sha256 : undefined;
}

export function haveSameBytes(one: Evidence, other: Evidence): boolean {
  const [a, b] = [one.file, other.file];
  if (a.sizeBytes !== b.sizeBytes) return false;
  const [first, second] = [provenSha256(one), provenSha256(other)];
  if (first !== undefined && second !== undefined) return first === second;
  // Manifests in the first format and those in a replica name no object of this store, so the store must find the two equal.
  if (one.entry === undefined || one.entry.sha256 !== other.entry?.sha256) return false;
  return compareChecksums(a, b) === true;
}

/** For two files of one size. Undefined if only their bytes can tell. A difference may also be a stale manifest's. */
export function compareEvidence(one: Evidence, other: Evidence): boolean | undefined {
  const [a, b] = [one.file, other.file];
  const [first, second] = [provenSha256(one), provenSha256(other)];
  if (first !== undefined && second !== undefined) return first === second;
  return (
    compareChecksums(a, b) ?? (one.entry && other.entry && one.entry.sha256 !== other.entry.sha256 ? false : undefined)
  );
}

export function formatDigest({ algorithm, value }: ContentDigest): string {
  return `${algorithm}:${value}`;
}
