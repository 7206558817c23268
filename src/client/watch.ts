/**
 * Streams namespace changes without gaps or duplicates. After a reconnect or failover it resumes by index. If the
 * master no longer retains those changes, it throws `compacted` and the caller must list the tree again.
 */

import { exponentialMs } from "../base/backoff.ts";
import { defined } from "../base/defined.ts";
import { toHeadpondError } from "../base/errors.ts";
import type { ReadFrom } from "../base/masters.ts";
import type { Clock } from "../io/clock.ts";
import type { ChangeEvent } from "../rpc/master/namespace-reads.ts";
import { masterService } from "../rpc/master-service.ts";
import type { MasterCalls } from "./master-calls.ts";

/** Options of `watch`. */
export type WatchOptions = {
  /** Journal index of the first change to report. Default: only new changes. */
  readonly fromIndex?: number;
  readonly signal?: AbortSignal;
  /** The master that serves the watch. Default: the leader. */
  readonly from?: ReadFrom;
};

const reopenMinMs = 20;
const reopenMaxMs = 1000;

export async function* watchChanges(
  parts: { readonly masters: MasterCalls; readonly clock: Clock },
  path: string,
  options: WatchOptions,
): AsyncGenerator<ChangeEvent, void, undefined> {
  const { masters, clock } = parts;
  const { signal, from } = options;
  const streamOptions = defined({ signal, from });
  let next = options.fromIndex;
  let failures = 0;
  for (;;) {
    const request = next === undefined ? { path } : { path, fromIndex: next };
    try {
      for await (const { events, index } of masters.openStream(masterService.methods.watch, request, streamOptions)) {
        failures = 0;
        for (const event of events) if (next === undefined || event.index >= next) yield event;
        next = Math.max(next ?? 0, index + 1);
      }
      return;
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (next === undefined || !error.retryable || signal?.aborted === true) throw error;
      await clock.sleep(exponentialMs(failures++, reopenMinMs, reopenMaxMs), signal).catch(() => {});
    }
  }
}
