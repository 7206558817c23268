/** Lists a directory or a tree. If a master fails, a non-recursive listing resumes after the last name received. */

import { toHeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import type { Path } from "../base/path.ts";
import { type MasterMethods, masterService } from "../rpc/master-service.ts";
import type { RequestOf } from "../rpc/method.ts";
import type { MasterCalls } from "./master-calls.ts";
import { type ReadOptions, reportReadInfo } from "./read-options.ts";

type Request = RequestOf<MasterMethods["list"]>;

/** Maximum consecutive failures without a row. More than that is not a single master failing. */
const failuresMax = 10;

export async function* listRows(
  masters: MasterCalls,
  request: Request,
  options: ReadOptions & {
    readonly onUnindexed?: ((path: string) => void) | undefined;
    readonly onStale?: ((directories: readonly Path[]) => void) | undefined;
  },
): AsyncGenerator<FileStatus, void, undefined> {
  let { afterName, limit } = request;
  let failures = 0;
  for (;;) {
    const rest: Request = { ...request };
    if (afterName !== undefined) rest.afterName = afterName;
    if (limit !== undefined) rest.limit = limit;
    try {
      for await (const page of masters.openStream(masterService.methods.list, rest, options)) {
        if (page.unindexed !== undefined) options.onUnindexed?.(page.unindexed);
        if (page.stale !== undefined) options.onStale?.(page.stale);
        for (const row of reportReadInfo(page, options).entries) {
          yield row;
          failures = 0;
          afterName = row.path.slice(row.path.lastIndexOf("/") + 1);
          if (limit !== undefined) limit--;
          // Listing a file yields only that file.
          if (row.path === request.path) return;
        }
      }
      return;
    } catch (error) {
      // A recursive listing cannot resume from a name. Failures before the first row were already retried.
      const canResume = request.recursive !== true && afterName !== request.afterName && ++failures <= failuresMax;
      if (!canResume || !toHeadpondError(error).retryable || options.signal?.aborted === true) throw error;
      if (limit === 0) return;
    }
  }
}
