/**
 * Tracks downloads that were cut before the last block because of a digest mismatch. Clients resume with a range and
 * check only sizes, which would append good data to a corrupt prefix, so they get the whole file again. After repeated
 * mismatches the download fails instead of restarting forever.
 */

import { BoundedMap } from "../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { FileVersionId } from "../base/ids.ts";
import type { Clock } from "../io/clock.ts";

/** Counted from the last failure. Some clients resume downloads of an earlier run. */
const rememberedMs = 60 * 60_000;
const versionsMax = 1000;
/** A worker refetches content after a mismatch, so this many mismatches in a row mean that the store's copy is wrong. */
const wrongMax = 3;

type Refusal = { readonly wrongCount: number };

export class AbortedDownloads {
  readonly #refusals: BoundedMap<FileVersionId, Refusal>;

  constructor(clock: Clock) {
    const expiry = { afterMs: rememberedMs, nowMs: () => clock.monotonicMs() };
    this.#refusals = new BoundedMap({ entriesMax: versionsMax, expiry });
  }

  /** Records a failed response whose bytes may not match the file's digest. Ignores other errors. */
  note({ id }: FileDescriptor, error: unknown): void {
    if (!isHeadpondError(error) || error.details?.["heldBack"] !== true) return;
    // A worker that died at that moment looks the same. Only a mismatch proves that the content is wrong.
    const isWrong = isHeadpondError(error.cause, "corrupt");
    const wrongCount = (this.#refusals.get(id)?.wrongCount ?? 0) + (isWrong ? 1 : 0);
    this.#refusals.set(id, { wrongCount });
  }

  /** Records a complete, verified response: the store's copy is right, so earlier mismatches no longer count. */
  noteVerified({ id }: FileDescriptor): void {
    if ((this.#refusals.get(id)?.wrongCount ?? 0) > 0) this.#refusals.set(id, { wrongCount: 0 });
  }

  /** Returns the request headers, without a range that would resume a failed download. Throws `corrupt`. */
  followed<Headers extends { readonly range?: string | undefined }>(file: FileDescriptor, headers: Headers): Headers {
    const refusal = this.#refusals.get(file.id);
    if (refusal === undefined) return headers;
    if (refusal.wrongCount >= wrongMax) {
      const { path, digest } = file;
      const message = `${path}: the bytes in the under store do not match their ${digest?.algorithm} digest: upload the file again`;
      throw new HeadpondError("corrupt", message);
    }
    return /^bytes=\s*[0-9]+-\s*$/i.test(headers.range ?? "") ? { ...headers, range: undefined } : headers;
  }

  /** Whether a client may have a corrupt prefix of this file. HEAD then disables ranges, for llama.cpp. */
  isRefused({ id }: FileDescriptor): boolean {
    return this.#refusals.has(id);
  }
}
