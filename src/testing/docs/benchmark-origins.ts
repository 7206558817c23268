/** The list at the top of docs/benchmarks.md, which says at which commit and on which machine each benchmark ran. */

import { benchmarkOf, commandsOf } from "./benchmark-tables.ts";
import { code, withGeneratedBlock } from "./markdown.ts";

const linePattern = /^- (?<names>`.+?`): (?<origin>commit `\w+`, on .+)\.$/gm;

/** By benchmark. */
export function originsOf(page: string): Map<string, string> {
  const origins = new Map<string, string>();
  for (const [, names = "", origin = ""] of page.matchAll(linePattern)) {
    for (const name of names.replaceAll("`", "").split(", ")) origins.set(name, origin);
  }
  return origins;
}

/** Other benchmarks keep their origin, as long as they have a row. */
export function withOrigin(page: string, benchmarks: readonly string[], commit: string, machine: string): string {
  const origins = originsOf(page);
  for (const name of benchmarks) origins.set(name, `commit ${code(commit)}, on ${machine}`);
  const listed = [...new Set(commandsOf(page).map(benchmarkOf))].filter((name) => origins.has(name));
  const lines = Array.from(
    Map.groupBy(listed, (name) => origins.get(name)),
    ([origin, names]) => `- ${names.map(code).join(", ")}: ${origin}.`,
  );
  return withGeneratedBlock(page, "npm run bench -- --publish", lines.join("\n"));
}
