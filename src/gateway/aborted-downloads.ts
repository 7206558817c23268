/**
 * Tracks downloads that were cut before the last block because of a digest mismatch. Clients resume with a range and
 * check only sizes, which would append good data to a corrupt prefix, so they get the whole file again. The worker
 * decides when a file that keeps failing is refused (`worker/verify/file-digest.ts`).
 */

import { BoundedMap } from "../base/bounded-map.ts";
import { isHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { FileVersionId } from "../base/ids.ts";
import type { Clock } from "../io/clock.ts";

/** Counted from the last failure. Some clients resume downloads of an earlier run. */
const rememberedMs = 60 * 60_000;
const versionsMax = 1000;

export class AbortedDownloads {
  readonly #refusals: BoundedMap<FileVersionId, true>;

  constructor(clock: Clock) {
    const expiry = { afterMs: rememberedMs, nowMs: () => clock.monotonicMs() };
    this.#refusals = new BoundedMap({ entriesMax: versionsMax, expiry });
  }

  /** Records a failed response whose bytes may not match the file's digest. Ignores other errors. */
  note({ id }: FileDescriptor, error: unknown): void {
    if (!isHeadpondError(error) || error.details?.["heldBack"] !== true) return;
    this.#refusals.set(id, true);
  }

  /** Returns the request headers, without a range that would resume a failed download. */
  followed<Headers extends { readonly range?: string | undefined }>(file: FileDescriptor, headers: Headers): Headers {
    if (!this.#refusals.has(file.id)) return headers;
    return /^bytes=\s*[0-9]+-\s*$/i.test(headers.range ?? "") ? { ...headers, range: undefined } : headers;
  }

  /** Whether a client may have a corrupt prefix of this file. HEAD then disables ranges, for llama.cpp. */
  isRefused({ id }: FileDescriptor): boolean {
    return this.#refusals.has(id);
  }
}
