/**
 * Stores the tokens of `headpond login` by master address, in a file that only its owner can read. A token is sent only
 * to the masters that it was saved for.
 */

import { chmodSync, mkdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { decodeTextFile } from "../../base/text-file.ts";

type SavedToken = { readonly masters: readonly string[]; readonly token: string };

/** `$XDG_CONFIG_HOME/headpond/tokens.json`, in `~/.config` if that is not set. */
export function savedTokensFile(environment: Readonly<Record<string, string | undefined>> = process.env): string {
  return join(environment["XDG_CONFIG_HOME"] ?? join(homedir(), ".config"), "headpond", "tokens.json");
}

/**
 * Returns undefined if there is no token or no readable home directory, as for a service. Throws `invalid` if the file
 * is malformed or readable by others.
 */
export function savedToken(masters: readonly string[], file = savedTokensFile()): string | undefined {
  try {
    return read(file).find((saved) => isFor(saved, masters))?.token;
  } catch (error) {
    if (["EACCES", "ENOTDIR"].includes(errnoOf(error) ?? "")) return undefined;
    throw error;
  }
}

/** Replaces any token saved for one of these masters. */
export function saveToken(masters: readonly string[], token: string, file = savedTokensFile()): void {
  write(file, [...read(file).filter((saved) => !isFor(saved, masters)), { masters, token }]);
}

/** Returns false if no token was saved. */
export function forgetToken(masters: readonly string[], file = savedTokensFile()): boolean {
  const all = read(file);
  const others = all.filter((saved) => !isFor(saved, masters));
  if (others.length === all.length) return false;
  if (others.length === 0) rmSync(file);
  else write(file, others);
  return true;
}

function isFor(saved: SavedToken, masters: readonly string[]): boolean {
  return saved.masters.some((master) => masters.includes(master));
}

function read(file: string): readonly SavedToken[] {
  let text: string;
  try {
    const { mode } = statSync(file);
    if ((mode & 0o077) !== 0) {
      throw new HeadpondError("invalid", `${file} can be read by others: chmod 600 it, and revoke its tokens`);
    }
    text = decodeTextFile(readFileSync(file), file);
  } catch (error) {
    if (errnoOf(error) === "ENOENT") return [];
    throw error;
  }
  try {
    return (JSON.parse(text) as { readonly tokens: readonly SavedToken[] }).tokens.map(({ masters, token }) => ({
      masters: masters.map(String),
      token: String(token),
    }));
  } catch (error) {
    throw new HeadpondError("invalid", `${file} cannot be understood: remove it, and log in again`, { cause: error });
  }
}

/** Writes atomically. The file is never readable by others, even briefly. */
function write(file: string, tokens: readonly SavedToken[]): void {
  mkdirSync(dirname(file), { recursive: true, mode: 0o700 });
  const next = `${file}.${process.pid}`;
  rmSync(next, { force: true });
  writeFileSync(next, `${JSON.stringify({ tokens }, undefined, 2)}\n`, { mode: 0o600, flag: "wx", flush: true });
  chmodSync(next, 0o600);
  renameSync(next, file);
}
