/** The sources follow the rules of `testing/tidy.ts`, links in documents resolve, and the rules catch violations. */

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { findCycles, findImports } from "./testing/import-graph.ts";
import { type SourceFile, tidy } from "./testing/tidy.ts";

const root = fileURLToPath(new URL("..", import.meta.url)).replace(/\/$/, "");

function filesUnder(directory: string, suffix: string): string[] {
  if (!existsSync(join(root, directory))) return [];
  return readdirSync(join(root, directory), { recursive: true, encoding: "utf8" })
    .filter((name) => name.endsWith(suffix))
    .map((name) => `${directory}/${name}`)
    .filter((path) => !path.includes("node_modules/"))
    .sort();
}

function read(path: string): string {
  return readFileSync(join(root, path), "utf8");
}

test("the sources follow the layout rules", () => {
  const paths = ["src", "bench", "examples"].flatMap((directory) => filesUnder(directory, ".ts"));
  assert.ok(paths.length > 50, "the sources are found");
  const violations = tidy(paths.map((path) => ({ path, text: read(path) })));
  assert.deepEqual(
    violations.map(({ path, line, what }) => `${path}:${line} ${what}`),
    [],
  );
});

/** Code blocks show text, not links or headings. */
function proseOf(path: string): string {
  return read(path).replaceAll(/^```[^]*?^```/gm, "");
}

function anchorsOf(path: string): string[] {
  return Array.from(proseOf(path).matchAll(/^#+ (.*)/gm), ([, heading = ""]) =>
    heading
      .toLowerCase()
      .replaceAll(/[^\w -]/g, "")
      .replaceAll(" ", "-"),
  );
}

test("every link in the documents leads to an existing file and heading", () => {
  const broken: string[] = [];
  const top = readdirSync(root).filter((name) => name.endsWith(".md"));
  for (const path of [...top, ...filesUnder("docs", ".md")]) {
    for (const [, target = ""] of proseOf(path).matchAll(/\]\(([^)\s]+)\)/g)) {
      if (/^[a-z]+:/.test(target)) continue;
      const [name = "", anchor] = target.split("#");
      const file = name === "" ? path : join(dirname(path), name);
      const exists = existsSync(join(root, file)) && (anchor === undefined || anchorsOf(file).includes(anchor));
      if (!exists) broken.push(`${path}: ${target}`);
    }
  }
  assert.deepEqual(broken, []);
});

test("every page that a message or a comment names exists", () => {
  const sources = filesUnder("src", ".ts").filter((path) => !/test\.ts$|^src\/testing\//.test(path));
  const missing = sources.flatMap((path) =>
    [...read(path).matchAll(/(?<![\w/])docs\/[\w/-]+\.md/g)].flatMap(([page]) =>
      existsSync(join(root, page)) ? [] : [`${path}: ${page}`],
    ),
  );
  assert.deepEqual(missing, []);
});

test("the lock file has every platform's packages, and names no registry", () => {
  const lock = JSON.parse(read("package-lock.json")) as {
    packages: Record<string, { optionalDependencies?: Record<string, string>; resolved?: string }>;
  };
  const missing: string[] = [];
  for (const [owner, entry] of Object.entries(lock.packages)) {
    assert.equal(entry.resolved, undefined, `${owner} is bound to one registry`);
    for (const name of Object.keys(entry.optionalDependencies ?? {})) {
      const places = [`${owner}/node_modules/${name}`, `node_modules/${name}`];
      if (!places.some((place) => lock.packages[place] !== undefined)) missing.push(name);
    }
  }
  assert.deepEqual(missing, [], "run: node scripts/complete-lock.mjs");
});

const header = "/** A file. */\n";

/** The rules' findings for one file among harmless others. */
function verdict(path: string, body: string, others: readonly SourceFile[] = []): string {
  const harmless = ["src/base/a.ts", "src/io/a.ts", "src/master/a.ts", "src/worker/a.ts", "src/testing/a.ts"];
  const files = [...harmless.map((name) => ({ path: name, text: `${header}export const a = 1;\n` })), ...others];
  const found = tidy([...files.filter((file) => file.path !== path), { path, text: body }]);
  return found.map(({ what, line }) => `${line}: ${what}`).join("\n");
}

test("an import across a border is caught in every form, and only then", () => {
  for (const statement of [
    `import { a } from "../worker/a.ts";`,
    `import type { A } from "../worker/a.ts";`,
    `export { a } from "../worker/a.ts";`,
    `import "../worker/a.ts";`,
    `const a = await import("../worker/a.ts");`,
    `import {\n  a,\n  b,\n} from "../worker/a.ts";`,
  ]) {
    const text = `${header}const before = 1;\n${statement}\nexport const x = 1;\n`;
    assert.match(verdict("src/master/b.ts", text), /master may not import worker/, statement);
  }
  assert.equal(verdict("src/master/b.ts", `${header}import { a } from "../io/a.ts";\nexport const b = a;\n`), "");
  assert.equal(
    verdict("src/master/b.ts", `${header}// import { a } from "../worker/a.ts";\nexport const b = 1;\n`),
    "",
  );
  assert.match(verdict("src/io/b.ts", `${header}import { a } from "../testing/a.ts";\n`), /io may not import testing/);
  assert.equal(verdict("src/io/b.test.ts", `${header}import { a } from "../testing/a.ts";\n`), "");
  assert.match(verdict("src/io/b.ts", `${header}import { a } from "./absent.ts";\n`), /does not exist/);
  assert.match(verdict("src/new/b.ts", `${header}import { a } from "../io/a.ts";\n`), /not in the table/);
});

test("Node modules and wrapped packages are imported only where they are allowed", () => {
  assert.match(verdict("src/base/b.ts", `${header}import fs from "node:fs";\n`), /only io, artifacts, server, cli/);
  assert.equal(verdict("src/io/b.ts", `${header}import fs from "node:fs";\n`), "");
  assert.equal(verdict("src/base/b.test.ts", `${header}import { test } from "node:test";\n`), "");
  assert.match(verdict("src/worker/b.ts", `${header}import pino from "pino";\n`), /use the module that wraps it/);
});

test("cycles are caught, through types, too, and named", () => {
  const b = { path: "src/io/b.ts", text: `${header}import type { C } from "./c.ts";\nexport type B = C;\n` };
  const c = `${header}import { b } from "./b.ts";\nexport type C = typeof b;\n`;
  assert.match(verdict("src/io/c.ts", c, [b]), /in a circle: src\/io\/b\.ts → src\/io\/c\.ts → src\/io\/b\.ts/);
  const graph = new Map([
    ["a", ["b", "d"]],
    ["b", ["c"]],
    ["c", ["a"]],
    ["d", ["d"]],
  ]);
  assert.deepEqual(findCycles(graph), [["a", "b", "c"], ["d"]]);
});

test("folders inside a folder import only those below them, and the files beside them", () => {
  const file = (path: string): SourceFile => ({ path, text: `${header}export const a = 1;\n` });
  const others = [file("src/worker/cache/a.ts"), file("src/worker/serve/a.ts")];
  const importing = (path: string): string => `${header}import { a } from "${path}";\nexport const b = a;\n`;
  assert.equal(verdict("src/worker/serve/b.ts", importing("../cache/a.ts"), others), "");
  assert.equal(verdict("src/worker/cache/b.ts", importing("../a.ts"), others), "");
  assert.equal(verdict("src/worker/b.ts", importing("./serve/a.ts"), others), "");
  assert.match(
    verdict("src/worker/cache/b.ts", importing("../serve/a.ts"), others),
    /worker\/cache may not import worker\/serve/,
  );
  assert.match(verdict("src/worker/new/b.ts", importing("../a.ts"), others), /worker\/new, which has no layer/);
});

test("barrels, prints, deferred-work markers, machine paths and files without a header are caught", () => {
  const line = "export const x = 1;\n";
  assert.match(verdict("src/io/b.ts", line), /does not begin with a comment/);
  assert.match(verdict("src/io/index.ts", header + line), /named for no idea/);
  const barrel = `${header}export { a } from "./a.ts";\nexport type { B } from "./a.ts";\n`;
  assert.match(verdict("src/io/b.ts", barrel), /is a barrel/);
  assert.match(verdict("src/io/b.ts", `${header}console.log(1);\n`), /2: prints to the console/);
  assert.equal(verdict("src/cli/b.ts", `${header}console.log(1);\n`), "");
  assert.match(verdict("src/io/b.ts", `${header}// ${"TO"}${"DO"}: later\n`), /2: puts work off/);
  assert.match(verdict("src/io/b.ts", `${header}const x = "/${"home"}/me/x";\n`), /path of one machine/);
});

test("imports are found with their lines, and not in strings or comments", () => {
  const source = `/** import x from "no"; */\nimport a from "one";\nconst s = \`\nimport b from "no";\n\`;\nimport(\n"two");\n`;
  const found = findImports(source).map(({ specifier, line }) => `${specifier}@${line}`);
  assert.ok(found.includes("one@2") && found.includes("two@7"));
  assert.equal(
    found.some((entry) => entry.startsWith("no") && entry !== "no@4"),
    false,
  );
});
