/** Finds and decodes the configuration file. Accepts UTF-8, with or without a byte order mark, and UTF-16. */

import { readFileSync } from "node:fs";
import { parse as parseYaml } from "yaml";
import { errnoOf, HeadpondError } from "../../base/errors.ts";

export type ConfigFile = {
  readonly path: string;
  /** The parsed document. */
  readonly content: unknown;
};

const names = ["headpond.yaml", "headpond.yml"];
const defaultPaths = [...names, ...names.map((name) => `/etc/headpond/${name}`)];

/** Reads the named file, or else the first default file that exists. Throws `invalid`. */
export function readConfigFile(named: string | undefined): ConfigFile | undefined {
  for (const path of named === undefined ? defaultPaths : [named]) {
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
    throw wrongFile(path, "it is not UTF-8 text: save it as UTF-8 in your editor", error);
  }
}

/** Detects the encoding by the byte order mark, or by the zero bytes of ASCII text in UTF-16. */
function encodingOf(bytes: Buffer): string {
  const [first, second] = bytes;
  if ((first === 0xff && second === 0xfe) || (first !== 0 && second === 0)) return "utf-16le";
  if ((first === 0xfe && second === 0xff) || (first === 0 && second !== 0)) return "utf-16be";
  return "utf-8";
}

function parseText(path: string, text: string): unknown {
  // Indentation copied from a web page may contain non-breaking spaces, which YAML rejects.
  const plain = text.replace(/^[ \u00a0\u2007\u202f]+/gm, (spaces) => " ".repeat(spaces.length));
  try {
    return parseYaml(plain);
  } catch (error) {
    // The rest of the message quotes the file.
    const [what = ""] = (error as Error).message.split("\n");
    throw wrongFile(path, what.replace(/:$/, ""), error);
  }
}

function wrongFile(path: string, what: string, cause: unknown): HeadpondError {
  return new HeadpondError("invalid", `configuration file ${path}: ${what}`, { cause });
}
