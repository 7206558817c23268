import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { generatedPages } from "./generate.ts";
import { findLimits, format } from "./limits-reference.ts";
import { productSources, root } from "./sources.ts";

const pages = await generatedPages();

test("the generated pages are current", () => {
  const stale = [...pages].filter(([path, text]) => readFileSync(join(root, path), "utf8") !== text);
  assert.ok(stale.length === 0, `${stale.map(([path]) => path).join(", ")}: out of date, run \`npm run docs\``);
});

test("the metrics reference has every metric that the sources name", () => {
  const page = pages.get("docs/reference/metrics.md") ?? "";
  const names = productSources()
    .filter(({ text }) => /metrics/i.test(text))
    .flatMap(({ text }) => [...text.matchAll(/"(headpond_[a-z_]+[a-z])"/g)].map(([, name]) => name));
  assert.ok(names.length > 40, `found only ${names.length} names`);
  const missing = names.filter((name) => !page.includes(`\`${name}\``));
  assert.deepEqual(missing, [], "register their component in src/testing/docs/metrics-reference.ts");
});

test("limits are read with their values and units", () => {
  const source = [
    "const nameBytesMax = 2 ** 8 - 1;",
    "export const defaultLimits: Limits = {",
    "  waitMs: 2 * 60_000,",
    "  nested: otherLimits,",
    "};",
    "const smallLimits = { queueBytes: 16 * MiB, entriesMax: 10_000 };",
  ].join("\n");
  const limits = findLimits(source, new Map([["MiB", "1024 * 1024"]]));
  assert.deepEqual(
    limits.map((limit) => [limit.name, format(limit)]),
    [
      ["nameBytesMax", "255 B"],
      ["waitMs", "2 min"],
      ["queueBytes", "16 MiB"],
      ["entriesMax", "10,000"],
    ],
  );
});
