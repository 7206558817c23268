/** Translates a file system's errors into Headpond's. */

import { errnoOf, HeadpondError, isMissingFile } from "../../base/errors.ts";

const translations: Readonly<Record<string, readonly [code: HeadpondError["code"], text: string]>> = {
  ENOENT: ["not-found", "does not exist"],
  ENOTDIR: ["not-a-directory", "is below something that is not a directory"],
  EISDIR: ["is-a-directory", "is a directory"],
  EEXIST: ["already-exists", "already exists"],
  ENOTEMPTY: ["not-empty", "is not empty"],
  EACCES: ["denied", "may not be used: check owner and mode of the file and of the process"],
  EPERM: ["denied", "may not be changed: check owner, mode and attributes"],
  ELOOP: ["invalid", "is a link to itself"],
  ENAMETOOLONG: ["invalid", "has a name that is too long for this file system"],
  EILSEQ: ["invalid", "has a name that this file system does not take"],
  EROFS: ["read-only", "is on a file system that is mounted read-only"],
  ENOSPC: ["no-space", "does not fit: the file system is full"],
  EDQUOT: ["no-space", "does not fit: the quota is used up"],
};

export function translate(error: unknown, what: string): HeadpondError {
  if (error instanceof HeadpondError) return error;
  const code = errnoOf(error) ?? "";
  const [ours, text] = translations[code] ?? ["under-store", `failed with ${code || String(error)}`];
  return new HeadpondError(ours, `${what} ${text}`, { cause: error });
}

export function ignoreAbsence(error: unknown): undefined {
  if (!isMissingFile(error)) throw error;
  return undefined;
}
