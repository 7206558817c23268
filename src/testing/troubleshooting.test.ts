/** Keeps docs/operations/troubleshooting.md searchable: it must quote real messages and list every error code. */

import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { errorTable } from "../base/errors.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const page = readFileSync(join(root, "docs/operations/troubleshooting.md"), "utf8");

/** The cells of each table row in a section of the page that starts with code text. */
function rowsOf(heading: string): string[][] {
  const section = page.split(/^## /m).find((text) => text.startsWith(`${heading}\n`)) ?? assert.fail(heading);
  return section
    .split("\n")
    .filter((line) => line.startsWith("| `"))
    .map((line) => line.slice(2).split(" | "));
}

/** The product's code without comments, and with concatenated string literals joined. */
function productSource(): string {
  return globSync("src/**/*.ts", { cwd: root })
    .filter((path) => !path.endsWith(".test.ts") && !path.startsWith("src/testing/"))
    .map((path) => readFileSync(join(root, path), "utf8"))
    .join("\n")
    .replaceAll(/^\s*(\/\/|\/?\*).*$/gm, "")
    .replaceAll(/["`] \+\s+["`]/g, "");
}

test("every message that the troubleshooting page quotes is in the source", () => {
  const fragments = rowsOf("Error messages")
    .flatMap(([quotes = ""]) => [...quotes.matchAll(/`([^`]+)`/g)])
    .flatMap(([, quote = ""]) => quote.split("…"));
  assert.ok(fragments.length > 10, "the page quotes messages");
  const source = productSource();
  assert.deepEqual(
    fragments.filter((fragment) => !source.includes(fragment)),
    [],
    "these messages were reworded: update docs/operations/troubleshooting.md",
  );
});

test("the troubleshooting page lists every error code with its exit code", () => {
  assert.deepEqual(
    Object.fromEntries(rowsOf("Error codes").map(([code = "", exitCode]) => [code.slice(1, -1), Number(exitCode)])),
    Object.fromEntries(Object.entries(errorTable).map(([code, { exitCode }]) => [code, exitCode])),
  );
});
