/**
 * Recovery after all administrator tokens are lost. A file in the leader's directory holds the hash of a token that it
 * accepts for a few minutes. Write access to that directory already implies full control.
 */

import { chownSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { RecoveryToken } from "../master/auth/access.ts";

export const recoveryName = "recovery.json";
export const recoveryMs = 5 * 60_000;

/** Returns undefined if the file is missing or malformed. */
export function readRecovery(directory: string): RecoveryToken | undefined {
  try {
    const { hash, untilMs } = JSON.parse(readFileSync(join(directory, recoveryName), "utf8")) as RecoveryToken;
    return { hash: String(hash), untilMs: Number(untilMs) };
  } catch {
    return undefined;
  }
}

export function writeRecovery(directory: string, token: RecoveryToken): void {
  const path = join(directory, recoveryName);
  rmSync(`${path}.new`, { force: true });
  writeFileSync(`${path}.new`, JSON.stringify(token), { mode: 0o600, flag: "wx", flush: true });
  // Under sudo, the master could not read a file that belongs to root.
  const { uid, gid } = statSync(directory);
  if (process.getuid?.() === 0) chownSync(`${path}.new`, uid, gid);
  renameSync(`${path}.new`, path);
}

export function removeRecovery(directory: string): void {
  rmSync(join(directory, recoveryName), { force: true });
}
