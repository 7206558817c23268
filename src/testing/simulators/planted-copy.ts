/**
 * The product with a bug planted in it: an edit of the text, so the product has no switch for it; one that no longer applies is an error.
 * Only the edited files, and all that lead to one by their imports, are loaded once more; the others are shared with the product as it is.
 */

import { readdirSync, readFileSync } from "node:fs";
import { registerHooks } from "node:module";
import { findImports } from "../import-graph.ts";

export type Edit = { readonly file: string; readonly find: string; readonly replace: string };

export const edit = (file: string, find: string, replace: string): Edit => ({ file, find, replace });

/** Loads a module of the product as it is with the bug: `journal/raft/raft-journal.ts`. */
export type PlantedCopy = <T>(file: string) => Promise<T>;

type Planted = {
  /** By URL: the edited text. */
  readonly texts: ReadonlyMap<string, string>;
  /** URLs of the edited files, and of all that lead to one. */
  readonly touched: ReadonlySet<string>;
};

const sources = new URL("../../", import.meta.url);
/** By index, which is appended to the URL of each of the copy's modules. */
const copies: Planted[] = [];
const markPattern = /\?planted=([0-9]+)$/;
let importers: ReadonlyMap<string, readonly string[]> | undefined;

registerHooks({
  resolve: (specifier, context, next) => {
    const found = next(specifier, context);
    const [mark, number] = markPattern.exec(context.parentURL ?? "") ?? [];
    return mark !== undefined && copies[Number(number)]?.touched.has(found.url)
      ? { ...found, url: `${found.url}${mark}` }
      : found;
  },
  load: (url, context, next) => {
    const [mark = "", number] = markPattern.exec(url) ?? [];
    const source = copies[Number(number)]?.texts.get(url.slice(0, url.length - mark.length));
    return source === undefined ? next(url, context) : { format: "module-typescript", source, shortCircuit: true };
  },
});

/** The edited sources by URL. Throws if an edit no longer applies. */
export function editedTexts(name: string, edits: readonly Edit[]): ReadonlyMap<string, string> {
  const texts = new Map<string, string>();
  for (const { file, find, replace } of edits) {
    const url = new URL(`${file}.ts`, sources);
    const text = texts.get(url.href) ?? readFileSync(url, "utf8");
    if (!text.includes(find)) throw new Error(`mutation "${name}" does not apply: ${file}.ts has no ${find}`);
    texts.set(
      url.href,
      text.replaceAll(find, () => replace),
    );
  }
  return texts;
}

export function plantCopy(name: string, edits: readonly Edit[]): PlantedCopy {
  const texts = editedTexts(name, edits);
  importers ??= findImporters();
  const touched = new Set(texts.keys());
  for (const url of touched) for (const importer of importers.get(url) ?? []) touched.add(importer);
  const mark = `?planted=${copies.push({ texts, touched }) - 1}`;
  return async <T>(file: string) => {
    const { href } = new URL(file, sources);
    return (await import(touched.has(href) ? `${href}${mark}` : href)) as T;
  };
}

/** The importers of every product module, by URL. */
function findImporters(): ReadonlyMap<string, readonly string[]> {
  const found = new Map<string, string[]>();
  for (const file of readdirSync(sources, { recursive: true, encoding: "utf8" })) {
    if (!file.endsWith(".ts") || file.endsWith(".test.ts") || file.startsWith("testing/")) continue;
    const importer = new URL(file, sources);
    // Type-only imports do not exist at run time.
    const text = readFileSync(importer, "utf8").replaceAll(/^(?:import|export) type [^;]*;/gm, "");
    for (const { specifier } of findImports(text)) {
      if (!specifier.startsWith(".")) continue;
      const { href } = new URL(specifier, importer);
      found.set(href, [...(found.get(href) ?? []), importer.href]);
    }
  }
  return found;
}
