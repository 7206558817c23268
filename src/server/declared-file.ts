/** Reads `declared.file`. */

import { readFileSync, statSync } from "node:fs";
import { parseAllDocuments, visit } from "yaml";
import {
  type DeclaredCopy,
  type DeclaredSource,
  type DeclaredState,
  invalidCopy,
  parseDeclaredState,
} from "../base/declared-state.ts";
import { HeadpondError, messageOf } from "../base/errors.ts";
import { decodeTextFile, withPlainIndentation } from "../base/text-file.ts";
import { digestHex } from "../io/hash/hash.ts";

/** Enough to tell copies apart. The masters' status shows it. */
const digestLength = 12;

export class DeclaredFile implements DeclaredSource {
  current: DeclaredState | undefined;
  digest: string | undefined;
  readonly #path: string;
  #parsed: { readonly text: string; readonly state: DeclaredState; readonly digest: string } | undefined;

  constructor(path: string) {
    this.#path = path;
  }

  read(): DeclaredCopy {
    try {
      // Unlike the modification time, a copy or a rename cannot preserve it. Read first, so that it is never too new.
      const changedMs = Math.floor(statSync(this.#path).ctimeMs);
      const text = decodeTextFile(readFileSync(this.#path), "the file");
      if (text !== this.#parsed?.text) {
        const state = parseDeclaredState(parseYaml(text));
        this.#parsed = { text, state, digest: digestHex("sha256", JSON.stringify(state)).slice(0, digestLength) };
      }
      const { state, digest } = this.#parsed;
      this.digest = digest;
      return { state, digest, changedMs };
    } catch (error) {
      this.digest = invalidCopy;
      throw new HeadpondError("invalid", `${this.#path} (declared.file): ${messageOf(error)}`);
    }
  }
}

/** The parser's own messages are not passed on, because they quote the file, which may contain secrets. */
function parseYaml(text: string): unknown {
  const documents = parseAllDocuments(withPlainIndentation(text), { merge: true, logLevel: "error" });
  const contents = documents.map((document): unknown => {
    const [fault] = [...document.errors, ...document.warnings.filter(({ code }) => code === "TAG_RESOLVE_FAILED")];
    if (fault !== undefined) {
      const [at] = fault.linePos ?? [];
      const what = fault.code.toLowerCase().replaceAll("_", " ");
      throw new HeadpondError("invalid", `invalid YAML at line ${at?.line}, column ${at?.col}: ${what}`);
    }
    visit(document, {
      Alias: (_, alias) => {
        if (alias.resolve(document) !== undefined) return;
        throw new HeadpondError("invalid", "a YAML alias has no anchor: put values that start with * in quotes");
      },
      Scalar: (_, scalar) => {
        // A key such as 0123 keeps its digits. Only programs write 1e+08, and they mean a number.
        if (typeof scalar.value === "number" && scalar.source?.includes("e+") === false) scalar.value = scalar.source;
      },
    });
    return document.toJS() as unknown;
  });
  const [content, ...others] = contents.filter((each) => each !== null);
  if (others.length > 0) throw new HeadpondError("invalid", "it has several YAML documents: merge them into one");
  return content;
}
