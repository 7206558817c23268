/** Files of certificates and keys, as the commands read and write them: a key is for its owner alone, and what is there is replaced whole. */

import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { Issued } from "../../io/tls/authority.ts";

/** Throws `not-found` with the cure, or `denied`. */
export function readAuthority(directory: string): Issued {
  return { certificate: readText(join(directory, "ca.pem")), key: readText(join(directory, "ca.key")) };
}

export function readText(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    const hint = /\bca\.(pem|key)$/.test(path) ? ": `headpond certs init` makes an authority" : "";
    const code = errnoOf(error) === "ENOENT" ? "not-found" : "denied";
    throw new HeadpondError(code, `${(error as Error).message}${hint}`, { cause: error });
  }
}

/** Between the two they are no pair: a part that looks just then takes them at its next look. */
export function writePair(at: { readonly certificate: string; readonly key: string }, pair: Issued): void {
  replaceFile(at.key, pair.key, 0o600);
  replaceFile(at.certificate, pair.certificate, 0o644);
}

export function replaceFile(path: string, text: string, mode: number): void {
  const next = `${path}.new`;
  writeFileSync(next, text, { mode });
  renameSync(next, path);
}
