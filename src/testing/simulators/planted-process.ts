/**
 * Plants a bug in a real process. `plantedEnvironment` makes Node load this module first; it then runs the sources
 * instead of a built program, with the edits applied.
 */

import { registerHooks } from "node:module";
import { type Edit, editedTexts } from "./planted-copy.ts";

const variable = "PLANTED_EDITS";

export function plantedEnvironment(edits: readonly Edit[]): Record<string, string> {
  return { NODE_OPTIONS: `--import=${import.meta.url}`, [variable]: JSON.stringify(edits) };
}

const edits = process.env[variable];
if (edits !== undefined) {
  const texts = editedTexts(variable, JSON.parse(edits) as Edit[]);
  const sourceMain = new URL("../../cli/main.ts", import.meta.url).href;
  registerHooks({
    resolve: (specifier, context, next) =>
      next(specifier.endsWith("/dist/cli/main.js") ? sourceMain : specifier, context),
    load: (url, context, next) => {
      const source = texts.get(url);
      return source === undefined ? next(url, context) : { format: "module-typescript", source, shortCircuit: true };
    },
  });
}
