/** Translates operating system errors that an operator can fix into error codes with a remedy. */

import { type ErrorCode, errnoOf, HeadpondError } from "./errors.ts";

const permissionRemedy = "check its owner and mode, and the user that runs headpond";
const openFilesRemedy = "raise the limit of open files (ulimit -n)";

const systemErrors: Readonly<Record<string, readonly [ErrorCode, string]>> = {
  EADDRINUSE: ["unavailable", "another process listens there: stop it, or choose another address"],
  EADDRNOTAVAIL: ["invalid", "this machine does not have that address"],
  EACCES: ["denied", permissionRemedy],
  EPERM: ["denied", permissionRemedy],
  EROFS: ["read-only", "choose a directory that can be written"],
  ENOSPC: ["no-space", "free some disk space, then try again"],
  EDQUOT: ["no-space", "raise the disk quota, then try again"],
  ENOENT: ["not-found", "check the path"],
  ENOTDIR: ["not-a-directory", "choose a directory"],
  EEXIST: ["not-a-directory", "choose a directory"],
  EMFILE: ["overloaded", openFilesRemedy],
  ENFILE: ["overloaded", openFilesRemedy],
  ENOMEM: ["overloaded", "free some memory, or raise the limit of the address space (ulimit -v)"],
};

/**
 * Returns `<what>: <system message>: <remedy>`, or undefined if `error` is not one of these system errors.
 * `errno` is for libraries that do not name it in `error.code`.
 */
export function explainSystemError(error: unknown, what?: string, errno = errnoOf(error)): HeadpondError | undefined {
  const known = systemErrors[errno ?? ""];
  if (known === undefined || !(error instanceof Error)) return undefined;
  const [code, remedy] = known;
  return new HeadpondError(code, `${what === undefined ? "" : `${what}: `}${error.message}: ${remedy}`, {
    cause: error,
  });
}
