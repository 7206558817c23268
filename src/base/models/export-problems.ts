/** Why a worker does not offer a model's directory yet. Errors carry the code and the path in their details. */

import { HeadpondError, isHeadpondError } from "../errors.ts";
import { type Static, Type } from "../schema.ts";

/** `code` is `verifying` or `export-failed`; later releases may add others. `progress` names no other model. */
export const ExportProblem = Type.Object({
  code: Type.String(),
  path: Type.String(),
  /** That of `verifying` shows the progress, so callers wait as long as it changes. */
  message: Type.String(),
  progress: Type.Optional(Type.String()),
});
export type ExportProblem = Static<typeof ExportProblem>;

/** Marks a verification among the lines of a worker's status. */
const verifyingText = ": verifying its files: ";

/** `behind` describes the verification that this one waits for. */
export function verifyingProblem(path: string, progress: string, behind = ""): ExportProblem {
  return { code: "verifying", path, message: `${path}${verifyingText}${progress}${behind}`, progress };
}

/** It has the code and the text of a verification, because those make clients wait while the message changes. */
export function syncingProblem(path: string, directory: string, completedRequests: number): ExportProblem {
  const wait = `waiting for the drive of ${directory}, which has completed ${completedRequests} requests`;
  return { code: "verifying", path, message: `${path}${verifyingText}${wait}` };
}

export function exportError({ code, path, message }: ExportProblem): HeadpondError {
  return new HeadpondError("unavailable", message, { details: { problem: code, path } });
}

export function exportProblemOf(error: unknown): Pick<ExportProblem, "code" | "message"> | undefined {
  if (!isHeadpondError(error, "unavailable")) return undefined;
  const { message, details } = error;
  const code = details?.["problem"];
  return typeof code === "string" ? { code, message } : undefined;
}

/** For a worker that cannot be asked: finds the problem among the lines of its status. */
export function listedExportProblem(lines: readonly string[], path: string): ExportProblem | undefined {
  const message = lines.find((line) => line.startsWith(`${path}:`));
  if (message === undefined) return undefined;
  return { code: message.includes(verifyingText) ? "verifying" : "export-failed", path, message };
}

/** The progress of a worker's verification of the model, if its starts wait for one. */
export function verificationOf(problems: readonly ExportProblem[] | undefined, path: string): string | undefined {
  return problems?.find((problem) => problem.code === "verifying" && problem.path === path)?.progress;
}
