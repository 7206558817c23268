/**
 * The tokens that `headpond login` has kept, by the addresses of the masters that they are for, in a file that only its owner reads. A token goes to no other
 * masters than those.
 */

import { chmodSync, mkdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { errnoOf, HeadpondError } from "../../base/errors.ts";

type Kept = { readonly masters: readonly string[]; readonly token: string };

/** `$XDG_CONFIG_HOME/headpond/tokens.json`, in `~/.config` if that is not set. */
export function keptTokensFile(environment: Readonly<Record<string, string | undefined>> = process.env): string {
  return join(environment["XDG_CONFIG_HOME"] ?? join(homedir(), ".config"), "headpond", "tokens.json");
}

/** Undefined also for who has no home that he can look into, such as a service. Throws `invalid` when others can read the file, or it is none of ours. */
export function keptToken(masters: readonly string[], file = keptTokensFile()): string | undefined {
  try {
    return read(file).find((kept) => isFor(kept, masters))?.token;
  } catch (error) {
    if (["EACCES", "ENOTDIR"].includes(errnoOf(error) ?? "")) return undefined;
    throw error;
  }
}

/** In the place of what was kept for any of these masters. */
export function keepToken(masters: readonly string[], token: string, file = keptTokensFile()): void {
  write(file, [...read(file).filter((kept) => !isFor(kept, masters)), { masters, token }]);
}

/** False: there was none. */
export function forgetToken(masters: readonly string[], file = keptTokensFile()): boolean {
  const all = read(file);
  const others = all.filter((kept) => !isFor(kept, masters));
  if (others.length === all.length) return false;
  if (others.length === 0) rmSync(file);
  else write(file, others);
  return true;
}

function isFor(kept: Kept, masters: readonly string[]): boolean {
  return kept.masters.some((master) => masters.includes(master));
}

function read(file: string): readonly Kept[] {
  let text: string;
  try {
    const { mode } = statSync(file);
    if ((mode & 0o077) !== 0) {
      throw new HeadpondError("invalid", `${file} can be read by others: chmod 600 it, and take back its tokens`);
    }
    text = readFileSync(file, "utf8");
  } catch (error) {
    if (errnoOf(error) === "ENOENT") return [];
    throw error;
  }
  try {
    return (JSON.parse(text) as { readonly tokens: readonly Kept[] }).tokens.map(({ masters, token }) => ({
      masters: masters.map(String),
      token: String(token),
    }));
  } catch (error) {
    throw new HeadpondError("invalid", `${file} cannot be understood: remove it, and log in again`, { cause: error });
  }
}

/** Whole or not at all, and never readable by others on the way. */
function write(file: string, tokens: readonly Kept[]): void {
  mkdirSync(dirname(file), { recursive: true, mode: 0o700 });
  const next = `${file}.${process.pid}`;
  rmSync(next, { force: true });
  writeFileSync(next, `${JSON.stringify({ tokens }, undefined, 2)}\n`, { mode: 0o600, flag: "wx" });
  chmodSync(next, 0o600);
  renameSync(next, file);
}
