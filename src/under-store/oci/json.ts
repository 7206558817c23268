/** Reads JSON of unknown shape. Nothing here throws, because the parser's messages quote text that may be secret. */

import { parseJson } from "../../base/lenient.ts";

export type Fields = Readonly<Record<string, unknown>>;

/** Undefined unless the text is a JSON object. */
export function parseFields(text: string): Fields | undefined {
  const value = parseJson(text);
  return isFields(value) ? value : undefined;
}

/** Empty unless the value is an object. */
export function fieldsOf(value: unknown): Fields {
  return isFields(value) ? value : {};
}

/** Undefined unless the value is a string that is not empty. */
export function textOf(value: unknown): string | undefined {
  return typeof value === "string" && value !== "" ? value : undefined;
}

function isFields(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
