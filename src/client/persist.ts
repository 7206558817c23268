/** Waits until the archives of `workers://` mounts have the changes that were made before the call. */

import { HeadpondError, throwIfCancelled } from "../base/errors.ts";
import { type ArchiveStatus, describeBacklog } from "../base/status/archives.ts";
import { masterService } from "../rpc/master-service.ts";
import type { ClientCore } from "./api/core.ts";
import type { CallOptions } from "./master-calls.ts";

/** Options of `persist`. `timeoutMs` applies to each request, and `signal` ends the wait. */
export type PersistOptions = CallOptions & {
  /** Called about four times a second, with the part of each backlog that the call still waits for. */
  readonly onProgress?: (archives: readonly ArchiveStatus[]) => void;
};

const pollMs = 250;
/** The wait ends with an error that may pass, such as an unreachable store, after it has lasted this long. */
const persistFailingMaxMs = 5 * 60_000;

/** @internal */
export async function persist(core: ClientCore, path: string, options: PersistOptions): Promise<ArchiveStatus[]> {
  const { onProgress, ...call } = options;
  let since: { readonly asOf?: number } = {};
  let first: readonly ArchiveStatus[] | undefined;
  for (;;) {
    const { asOf, archives } = await core.read(masterService.methods.persist, { path, ...since }, call);
    since = { asOf };
    first ??= archives;
    const gone = first.find(
      (before) => !archives.some((now) => now.path === before.path && now.archive === before.archive),
    );
    if (gone !== undefined) {
      throw new HeadpondError(
        "no-mount",
        `${gone.path} is no longer archived to ${gone.archive}: see \`headpond mounts\``,
      );
    }
    onProgress?.(archives);
    const waiting = archives.filter(({ files, oldNames }) => files + oldNames > 0);
    if (waiting.length === 0) return archives;
    for (const status of waiting) throwIfStuck(status);
    await core.parts.clock.sleep(pollMs, options.signal).catch(() => throwIfCancelled(options.signal));
  }
}

function throwIfStuck(status: ArchiveStatus): void {
  const { error } = status;
  // Without an attempt since this call began, the cause may be fixed.
  if (error === undefined || error.attempts === 0) return;
  // One refusal proves little: the staged object may have expired, or a worker may not know a new mount yet.
  const isRefused = !error.retryable && error.attempts > 1;
  if (!isRefused && error.failingMs < persistFailingMaxMs) return;
  const message = `${status.path} has ${describeBacklog(status)}: ${error.message}; the leader keeps trying`;
  // The code of the store's error would read as one about the caller's own path or permissions.
  throw new HeadpondError("under-store", message, { retryable: error.retryable, details: { storeCode: error.code } });
}
