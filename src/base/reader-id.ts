/**
 * Names the reader that a request belongs to, so that a worker can connect the ranges of one download. A worker needs
 * that to stop a reader that received damaged bytes (`worker/verify/read-guard.ts`).
 */

import { isHeadpondError } from "./errors.ts";

export const readerIdLengthMax = 128;

/** An open file of the SDK or of a FUSE mount. */
export function newHandleReader(): string {
  return `handle:${crypto.randomUUID()}`;
}

/** A client that sends independent requests, of which only the address (`host:port`) is known. */
export function hostReader(remote: string): string {
  return `host:${remote.replace(/:[0-9]+$/, "")}`;
}

export function isHandleReader(reader: string): boolean {
  return reader.startsWith("handle:");
}

/** Whether a read failed because of a digest mismatch, so that no other worker may continue it. */
export function isDigestMismatch(error: unknown): boolean {
  return isHeadpondError(error, "corrupt") && error.details?.["digestMismatch"] === true;
}
