/**
 * Generates the limits reference from the source text, because most limits are not exported and their descriptions are
 * comments. It lists the numeric fields of top-level `…Limits` objects, and top-level constants named `…Max`.
 */

import type { SourceFile } from "../tidy.ts";
import { code, table } from "./markdown.ts";

export type Limit = { readonly name: string; readonly value: number; readonly description: string };

/** Section titles by folder below `src/`, in page order. */
const sections: Readonly<Record<string, string>> = {
  base: "Paths, models and shared definitions",
  namespace: "Namespace",
  gateway: "Gateways",
  client: "SDK",
  "under-store": "Under stores",
  worker: "Worker",
  master: "Master",
  journal: "Journals",
  raft: "Raft",
  zookeeper: "ZooKeeper client",
  rpc: "RPC",
  io: "Network and disk",
  kubernetes: "Kubernetes",
  server: "Server processes",
  cli: "Command line",
};

const docComment = String.raw`(?:/\*\*((?:(?!\*/)[^])*)\*/\s*)?`;

export function limitsReference(sources: readonly SourceFile[]): string {
  const exported = constantsOf(sources.map(({ text }) => text).join("\n"), "export ");
  const parts = Object.entries(sections).flatMap(([folder, title]) => [
    `## ${title}`,
    ...sources
      .filter(({ path }) => path.startsWith(`src/${folder}/`))
      .flatMap(({ path, text }) => {
        const rows = findLimits(text, exported).map((limit) => [code(limit.name), format(limit), limit.description]);
        return rows.length === 0 ? [] : [`### ${code(path)}`, table(["Limit", "Value", "Description"], rows)];
      }),
  ]);
  return parts.join("\n\n");
}

/** `imported` maps the names of other files' constants to their expressions. */
export function findLimits(text: string, imported: ReadonlyMap<string, string>): Limit[] {
  const local = constantsOf(text, "(?:export )?");
  const lookUp = (name: string): string | undefined => local.get(name) ?? imported.get(name);
  const limits: Limit[] = [];
  const add = (name: string, expression: string, comment = ""): void => {
    const value = evaluate(expression, lookUp);
    if (Number.isFinite(value))
      limits.push({ name, value, description: comment.replaceAll(/\s*\n\s*\*?/g, "").trim() });
  };
  const constants = new RegExp(
    String.raw`${docComment}^(?:export )?const (\w+Max(?:Ms|Bytes|Default)?) = (.+);$`,
    "gm",
  );
  for (const [, comment, name = "", expression = ""] of text.matchAll(constants)) {
    add(name, expression, comment);
  }
  const objects = /^(?:export )?const \w*[lL]imits\w*(?:: [^=]+)? = \{((?:.*(?=\}))|[^]*?\n)\}/gm;
  for (const [, body = ""] of text.matchAll(objects)) {
    const indent = body.includes("\n") ? "^ {2}" : " ";
    const fields = new RegExp(String.raw`${docComment}${indent}(\w+): ([^,\n]+)`, "gm");
    for (const [, comment, name = "", expression = ""] of body.matchAll(fields)) {
      const declaration = new RegExp(String.raw`${docComment}readonly ${name}\??: number`).exec(text);
      add(name, expression, comment ?? declaration?.[1]);
    }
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
export function format({ name, value }: Pick<Limit, "name" | "value">): string {
  const units = /Ms(Max|Min)?$/.test(name) ? timeUnits : /bytes/i.test(name) ? sizeUnits : {};
  const [unit, size] = Object.entries<number>(units).find(([, each]) => value > 0 && value % each === 0) ?? ["", 1];
  return `${(value / size).toLocaleString("en-US")} ${unit}`.trim();
}
