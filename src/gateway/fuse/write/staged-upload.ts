/** An upload that stops before its commit, so that the commit can follow later, or never. Pure. */

import { HeadpondError } from "../../../base/errors.ts";
import { untilAborted } from "../../../base/until-aborted.ts";

export type StagingHooks = { readonly signal: AbortSignal; readonly beforeCommit: () => Promise<void> };

export class StagedUpload<Result> {
  /** Resolves when only the commit is left, or the upload has failed. */
  readonly ready: Promise<void>;
  /** Monotonic. */
  readonly startMs: number;
  readonly #result: Promise<Result>;
  readonly #confirmed = Promise.withResolvers<void>();
  readonly #aborter = new AbortController();

  constructor(startMs: number, stopping: AbortSignal, upload: (hooks: StagingHooks) => Promise<Result>) {
    const { promise: ready, resolve } = Promise.withResolvers<void>();
    const signal = AbortSignal.any([stopping, this.#aborter.signal]);
    const beforeCommit = (): Promise<void> => {
      resolve();
      return untilAborted(this.#confirmed.promise, signal);
    };
    this.ready = ready;
    this.startMs = startMs;
    this.#result = upload({ signal, beforeCommit });
    void this.#result.catch(() => {}).then(() => resolve());
  }

  /** Rejects with the upload's error, also if that came earlier. */
  commit(): Promise<Result> {
    this.#confirmed.resolve();
    return this.#result;
  }

  abandon(): void {
    this.#aborter.abort(new HeadpondError("cancelled", "the staged upload was abandoned"));
  }
}
