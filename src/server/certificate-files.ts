/** Reads and writes certificate and key files. Keys are readable only by their owner, and writes are atomic and durable. */

import { closeSync, fsyncSync, mkdirSync, openSync, renameSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { errnoOf, HeadpondError } from "../base/errors.ts";
import type { Issued } from "../io/tls/authority.ts";
import { readPemFile } from "../io/tls/pem-file.ts";

/** Throws `not-found` with a hint, or `denied`. */
export function readAuthority(directory: string): Issued {
  return { certificate: readText(join(directory, "ca.pem")), key: readText(join(directory, "ca.key")) };
}

export function readText(path: string): string {
  try {
    return readPemFile(path);
  } catch (error) {
    if (error instanceof HeadpondError) throw error;
    const hint = /\bca\.(pem|key)$/.test(path) ? ": `headpond certs init` creates a CA" : "";
    const code = errnoOf(error) === "ENOENT" ? "not-found" : "denied";
    throw new HeadpondError(code, `${(error as Error).message}${hint}`, { cause: error });
  }
}

/** Creates the directory of `path`, for its owner only. Its parent may also hold a cache, which others must reach. */
export function makeKeyDirectory(path: string): void {
  mkdirSync(dirname(dirname(path)), { recursive: true });
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
}

/** The files briefly mismatch between the two renames. A node that reads them then retries at its next check. */
export function writePair(at: { readonly certificate: string; readonly key: string }, pair: Issued): void {
  replaceFile(at.key, pair.key, 0o600);
  replaceFile(at.certificate, pair.certificate, 0o644);
}

export function replaceFile(path: string, text: string, mode: number): void {
  const next = `${path}.new`;
  writeFileSync(next, text, { mode, flush: true });
  renameSync(next, path);
  // Windows cannot sync a directory.
  if (process.platform === "win32") return;
  const directory = openSync(dirname(path), "r");
  try {
    fsyncSync(directory);
  } finally {
    closeSync(directory);
  }
}
