/**
 * Generates the limits reference. Values come from the source text, because most limits are not exported: they are
 * numeric fields of top-level `…Limits` objects, and top-level constants named `…Max`.
 */

import type { SourceFile } from "../tidy.ts";
import { table } from "./markdown.ts";
import { userLimits } from "./user-limits.ts";

export type Limit = { readonly name: string; readonly value: number };

export function limitsReference(sources: readonly SourceFile[]): string {
  const exported = constantsOf(sources.map(({ text }) => text).join("\n"), "export ");
  const formatted = (constant: string): string => {
    const [file, name] = constant.split("#");
    const source = sources.find(({ path }) => path === `src/${file}`);
    const limit = findLimits(source?.text ?? "", exported).find((each) => each.name === name);
    if (limit === undefined) throw new Error(`there is no limit ${constant}: correct src/testing/docs/user-limits.ts`);
    return format(limit);
  };
  const parts = Object.entries(userLimits).flatMap(([title, limits]) => {
    const rows = limits.map(([constant, subject, beyond]) => [subject, formatted(constant), beyond]);
    return [`## ${title}`, table(["Limit on", "Maximum", "Beyond it"], rows)];
  });
  return parts.join("\n\n");
}

/** `imported` maps the names of other files' constants to their expressions. */
export function findLimits(text: string, imported: ReadonlyMap<string, string>): Limit[] {
  const local = constantsOf(text, "(?:export )?");
  const lookUp = (name: string): string | undefined => local.get(name) ?? imported.get(name);
  const limits: Limit[] = [];
  const add = (name: string, expression: string): void => {
    const value = evaluate(expression, lookUp);
    if (Number.isFinite(value)) limits.push({ name, value });
  };
  const constants = /^(?:export )?const (\w+Max(?:Ms|Bytes|Default)?) = (.+);$/gm;
  for (const [, name = "", expression = ""] of text.matchAll(constants)) add(name, expression);
  const objects = /^(?:export )?const \w*[lL]imits\w*(?:: [^=]+)? = \{((?:.*(?=\}))|[^]*?\n)\}/gm;
  for (const [, body = ""] of text.matchAll(objects)) {
    const fields = body.includes("\n") ? /^ {2}(\w+): ([^,\n]+)/gm : / (\w+): ([^,\n]+)/g;
    for (const [, name = "", expression = ""] of body.matchAll(fields)) add(name, expression);
  }
  return limits;
}

function constantsOf(text: string, prefix: string): Map<string, string> {
  const found = text.matchAll(new RegExp(String.raw`^${prefix}const (\w+) = (.+);$`, "gm"));
  return new Map([...found].map(([, name = "", expression = ""]) => [name, expression]));
}

/** Evaluates sums, products and powers of numbers and constants. Returns NaN for any other expression. */
function evaluate(expression: string, lookUp: (name: string) => string | undefined): number {
  const operators: readonly (readonly [string, (a: number, b: number) => number])[] = [
    [" + ", (a, b) => a + b],
    [" - ", (a, b) => a - b],
    [" * ", (a, b) => a * b],
    [" / ", (a, b) => a / b],
    [" ** ", (a, b) => a ** b],
  ];
  for (const [operator, apply] of operators) {
    const operands = expression.split(operator);
    if (operands.length > 1) return operands.map((operand) => evaluate(operand, lookUp)).reduce((a, b) => apply(a, b));
  }
  const definition = lookUp(expression.trim());
  return definition === undefined ? Number(expression.replaceAll("_", "")) : evaluate(definition, lookUp);
}

const timeUnits = { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000, ms: 1 };
const sizeUnits = { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 };

/** Uses the largest unit that divides the value, if the name says that it is a time or a size. */
export function format({ name, value }: Limit): string {
  const units = /Ms(Max|Min)?$/.test(name) ? timeUnits : /bytes/i.test(name) ? sizeUnits : {};
  const [unit, size] = Object.entries<number>(units).find(([, each]) => value > 0 && value % each === 0) ?? ["", 1];
  return `${(value / size).toLocaleString("en-US")} ${unit}`.trim();
}
