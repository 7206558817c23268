/** Counts the outcomes of staged writes from the applied commands, so that a retried request counts once. */

import type { ErrorDocument } from "../../base/errors.ts";
import type { Command, CommandResult } from "../../namespace/command.ts";
import type { Intent } from "../../namespace/registry.ts";

export type WriteCounts = { staged: number; committed: number; aborted: number; conditionFailed: number };

/** `intent`: for `finish-intent`, the intent that it ended. */
export function countWrite(counts: WriteCounts, command: Command, result: CommandResult, intent?: Intent): void {
  const failed = ({ details }: Pick<ErrorDocument, "details">, isAborted: boolean): void => {
    if (details?.["isConditionFailed"] === true) counts.conditionFailed++;
    else if (isAborted) counts.aborted++;
  };
  if (command.kind === "begin-write") {
    if (result.ok) counts.staged++;
    else failed(result.error, false);
  } else if (command.kind === "commit-write") {
    if ("file" in result) counts.committed++;
    // After a retryable error the write is still open; `timeout` means that it was aborted before.
    else if (!result.ok) failed(result.error, !result.error.retryable && result.error.code !== "timeout");
  } else if (command.kind === "abort-write") {
    if ("aborted" in result && result.aborted) counts.aborted++;
  } else if (command.kind === "finish-intent" && intent?.kind === "publish" && result.ok) {
    if (command.outcome === "done") counts.committed++;
    else failed(command.error ?? {}, true);
  }
}
