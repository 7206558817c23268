/** The gate that runs the last release's tests, in a small repository whose tests were adapted to its changes. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";

const file = "src/cli/answers.test.ts";
const imports = 'import assert from "node:assert"; import { test } from "node:test";';
const testsOf = (names: readonly string[], expected: string): string =>
  `${imports} import { answer } from "./answer.ts";
  for (const name of ${JSON.stringify(names)}) test(name, () => assert.equal(answer(name), "${expected}"));`;
const racyFile = "src/cli/racy.test.ts";
const racyTests = (expected: string, isRepaired: boolean): string =>
  `${testsOf(["adapted before a repair"], expected)}${"\n".repeat(9)}test("racy", () => assert.ok(${isRepaired}));\n`;

test("a released test may fail only as an exception and the changelog say, and stale exceptions fail", (t) => {
  const base = mkdtempSync(join(tmpdir(), "headpond-compatibility-"));
  t.after(() => rmSync(base, { recursive: true }));
  const root = join(base, "checkout");
  const write = (files: Record<string, string>): void => {
    for (const [path, text] of Object.entries(files)) {
      mkdirSync(dirname(join(root, path)), { recursive: true });
      writeFileSync(join(root, path), text);
    }
  };
  const git = (...args: string[]): string => execFileSync("git", args, { cwd: root, encoding: "utf8" }).trim();
  const commit = (): string => {
    git("add", "--all");
    git("-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--quiet", "--message", "Change");
    return git("rev-parse", "HEAD");
  };
  const changedTests = ["broken", "announced", "announced earlier", "fails otherwise"];
  write({
    "package.json": '{ "type": "module" }',
    "src/testing/processes/releases.json": "{}",
    "src/cli/answer.ts": 'export const answer = () => "old"; export const internal = 1;',
    [file]: testsOf([...changedTests, "repaired"], "old"),
    "src/cli/edited.system.test.ts": testsOf(["slow and edited"], "old"),
    "src/cli/same.system.test.ts": testsOf(["slow and unchanged"], "old"),
    "src/client/internal.test.ts": 'import { internal } from "../cli/answer.ts";',
    "src/testing/engines/replaced-stand-in.ts": "old",
    "src/testing/engines/edited.py": "old",
    "src/client/fixtures.test.ts": `${imports} import { readFileSync } from "node:fs";
      for (const name of ["replaced-stand-in.ts", "edited.py"])
        test(name, () => assert.equal(readFileSync("src/testing/engines/" + name, "utf8"), "old"));`,
    "src/client/stubs.test.ts": `${imports}
      for (const name of ["a lacks", "b lacks", "c is wrong"]) test(name, () => assert.fail(name));`,
    "src/client/loads.test.ts": `${imports} test("loads", () => {});`,
    [racyFile]: racyTests("old", false),
  });
  git("init", "--quiet");
  const release = commit();
  write({ [racyFile]: racyTests("new", false) });
  commit();
  write({ [racyFile]: racyTests("new", true) });
  const repair = commit();
  const exception = { file, error: "'new'", changelog: "New answers" };
  write({
    "src/testing/processes/releases.json": JSON.stringify({ "0.9.0": "absent", "1.0.0": release }),
    "src/cli/answer.ts": 'export const answer = (name) => (name === "repaired" ? "old" : "new");',
    [file]: testsOf(changedTests, "new"),
    "src/cli/edited.system.test.ts": testsOf(["slow and edited"], "new"),
    "src/testing/engines/edited.py": "new",
    "CHANGELOG.md": "## Unreleased\n- New answers\n\n## 1.0.0 (then)\n- Old answers\n",
    "scripts/compatibility-exceptions.json": JSON.stringify({
      changed: [
        { ...exception, test: "announced" },
        { ...exception, test: "announced earlier", changelog: "Old answers" },
        { ...exception, test: "fails otherwise", error: "timeout" },
        { ...exception, test: "repaired" },
      ],
      cannotRun: [
        ...["internal", "loads"].map((name) => ({ file: `src/client/${name}.test.ts`, reason: "internals" })),
        { file: "src/client/stubs.test.ts", errors: ["lacks"], reason: "stubs" },
      ],
      flaky: [{ file: racyFile, commit: repair, reason: "a race" }],
    }),
  });
  rmSync(join(root, "src/testing/engines/replaced-stand-in.ts"));
  rmSync(join(root, "src/client"), { recursive: true });

  const runner = { node: process.execPath, atOnceMin: 2, atOnceMax: 2, timeoutMs: 60_000 };
  const options = JSON.stringify({ ...runner, root, directory: join(base, "copy"), paths: [], env: {} });
  const code = `import { runReleasedTests } from "${new URL("../scripts/test-compatibility.mjs", import.meta.url).href}";
    const { failures } = await runReleasedTests(${options});
    console.log(JSON.stringify(failures.map(({ file, name }) => (file.endsWith(".json") ? "stale: " : "") + name).sort()));`;
  const output = execFileSync(process.execPath, ["--input-type=module", "--eval", code], { encoding: "utf8" });
  assert.deepEqual(JSON.parse(output.trim().split("\n").at(-1) ?? ""), [
    "adapted before a repair",
    "broken",
    "c is wrong",
    "fails otherwise",
    "slow and edited",
    "stale: announced earlier",
    "stale: fails otherwise",
    "stale: repaired",
    "stale: src/client/loads.test.ts",
  ]);
  assert.match(output, /cannot run: src\/client\/internal.test.ts\n {2}internals/);
  assert.match(output, /run by the system gate: src\/cli\/same.system.test.ts/);
});
