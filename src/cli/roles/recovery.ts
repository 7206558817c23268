/**
 * The way back for those who have lost every administrator's token: whoever can write into the directory of the leading master may everything anyway. A file there has the
 * hash of a token that this master takes for a few minutes.
 */

import { readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { RecoveryToken } from "../../master/auth/access.ts";

export const recoveryName = "recovery.json";
export const recoveryMs = 5 * 60_000;

/** Undefined: there is none, or it cannot be understood. */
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
  writeFileSync(`${path}.new`, JSON.stringify(token), { mode: 0o600, flag: "wx" });
  renameSync(`${path}.new`, path);
}

export function removeRecovery(directory: string): void {
  rmSync(join(directory, recoveryName), { force: true });
}
