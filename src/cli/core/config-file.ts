/**
 * The configuration file: where it is looked for, and its text as people and their editors save it. UTF-8 with and without a mark,
 * and UTF-16, are read; anything else is refused with the cause.
 */

import { readFileSync } from "node:fs";
import { parse as parseYaml } from "yaml";
import { errnoOf, HeadpondError } from "../../base/errors.ts";

export type ConfigFile = {
  readonly path: string;
  /** The parsed document. */
  readonly content: unknown;
};

const names = ["headpond.yaml", "headpond.yml"];
const places = [...names, ...names.map((name) => `/etc/headpond/${name}`)];

/** The file that was named, else the first that is there. Throws `invalid`. */
export function readConfigFile(named: string | undefined): ConfigFile | undefined {
  for (const path of named === undefined ? places : [named]) {
    let bytes: Buffer;
    try {
      bytes = readFileSync(path);
    } catch (error) {
      if (named === undefined && errnoOf(error) === "ENOENT") continue;
      throw wrongFile(path, (error as Error).message, error);
    }
    return { path, content: parseText(path, decodeText(path, bytes)) };
  }
  return undefined;
}

function decodeText(path: string, bytes: Buffer): string {
  const encoding = encodingOf(bytes);
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch (error) {
    throw wrongFile(path, "it is no text in UTF-8: save it as UTF-8 in your editor", error);
  }
}

/** By the byte order mark; without one, plain letters in UTF-16 have a zero in every other byte. */
function encodingOf(bytes: Buffer): string {
  const [first, second] = bytes;
  if ((first === 0xff && second === 0xfe) || (first !== 0 && second === 0)) return "utf-16le";
  if ((first === 0xfe && second === 0xff) || (first === 0 && second !== 0)) return "utf-16be";
  return "utf-8";
}

function parseText(path: string, text: string): unknown {
  // Copied from a web page, an indentation may be of spaces that YAML does not know.
  const plain = text.replace(/^[ \u00a0\u2007\u202f]+/gm, (spaces) => " ".repeat(spaces.length));
  try {
    return parseYaml(plain);
  } catch (error) {
    // The message goes on with the lines of the file.
    const [what = ""] = (error as Error).message.split("\n");
    throw wrongFile(path, what.replace(/:$/, ""), error);
  }
}

function wrongFile(path: string, what: string, cause: unknown): HeadpondError {
  return new HeadpondError("invalid", `configuration file ${path}: ${what}`, { cause });
}
