/** The scripts that run the gates: that they count what happened, and that a failure cannot look like a pass. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("..", import.meta.url));

type GateResult = {
  readonly passed: number;
  readonly failed: number;
  readonly failures: readonly {
    readonly name: string;
    readonly file: string;
    readonly message?: string;
    readonly repeat?: string;
  }[];
  readonly skipped: readonly { readonly name: string; readonly reason: string }[];
  readonly flaky: readonly { readonly name: string }[];
  readonly slowest: readonly { readonly name: string; readonly file: string; readonly seconds: number }[];
};

/** Runs files of the given contents as one gate, as `scripts/test.mjs` does, in a process of its own. */
function runGate(
  context: TestContext,
  contents: readonly string[],
  { isBatch = false, names = [] as readonly string[], isRelease = false, hangs = false } = {},
): { result: GateResult; output: string } {
  const directory = mkdtempSync(join(tmpdir(), "headpond-gate-"));
  context.after(() => rmSync(directory, { recursive: true }));
  const files = contents.map((content, i) => {
    const path = join(directory, `${names[i] ?? i}.test.mjs`);
    writeFileSync(path, `import { describe, test } from "node:test";\n${content}`);
    return path;
  });
  const gates = JSON.stringify(new URL("../scripts/gates.mjs", import.meta.url).href);
  const options = JSON.stringify({
    node: process.execPath,
    jobs: isBatch ? [files] : files,
    atOnceMin: 2,
    atOnceMax: 2,
    // On a busy machine, a file can take seconds to start.
    timeoutMs: hangs ? 1500 : 60_000,
    cwd: directory,
  });
  const code = `import { runTests } from ${gates};
    const result = await runTests({ ...${options}, env: process.env });
    console.log("\\nRESULT " + JSON.stringify(result));`;
  // The runner refuses to run inside another one, and knows it by this variable.
  const { NODE_TEST_CONTEXT: _, SEED: _seed, HEADPOND_TEST_SEED: _jobSeed, ...env } = process.env;
  const { stdout } = spawnSync(process.execPath, ["--input-type=module", "-e", code], {
    encoding: "utf8",
    env: { ...env, HEADPOND_TEST_RELEASE: isRelease ? "1" : undefined },
  });
  const line = stdout.split("\n").find((text) => text.startsWith("RESULT "));
  return { result: JSON.parse((line ?? "").slice(7)) as GateResult, output: stdout };
}

test("passes, failures and skips are counted one by one, with names and reasons, inside suites, too", (context) => {
  const { result, output } = runGate(context, [
    `test("a", () => {}); test("b", { skip: "no nginx" }, () => {}); test("c", () => { console.log("seed 77"); throw new Error("broken c"); });`,
    `describe("suite", () => { test("d", () => {}); test("e", () => { throw new Error("a log", { cause: new Error("broken e") }); }); test.skip("f"); });`,
    `test("g", { todo: "later" }, () => { throw new Error("x"); }); describe("h", { skip: "needs root" }, () => {});`,
  ]);
  assert.equal(result.passed, 2);
  assert.equal(result.failed, 2);
  assert.deepEqual(result.skipped.map(({ name, reason }) => `${name}: ${reason}`).sort(), [
    "b: no nginx",
    "f: no reason given",
    "g: later",
    "h: needs root",
  ]);
  assert.match(output, /✖ c\n/);
  assert.match(output, /broken e/);
  assert.match(output, /seed 77/, "what a failing file printed is shown");
  assert.match(
    result.failures.find(({ name }) => name === "c")?.message ?? "",
    /^Error: broken c\n.*0\.test\.mjs:2:\d+\)$/,
  );

  const strict = callScript("test-skips.mjs", "failUnexpectedSkips", result) as GateResult;
  assert.deepEqual([strict.failed, strict.skipped.map(({ name }) => name)], [5, ["h"]]);
  assert.equal(strict.failures.find(({ name }) => name === "b")?.message, "unexpected skip: no nginx");
});

test("a test that passes only on the rerun of its file is named as flaky", (context) => {
  const { result, output } = runGate(context, [
    `import { existsSync, writeFileSync } from "node:fs";
     test("a", () => { if (existsSync("ran")) return; writeFileSync("ran", ""); throw new Error("first run"); });`,
  ]);
  assert.deepEqual([result.passed, result.failed, result.flaky.map(({ name }) => name)], [1, 0, ["a"]]);
  assert.match(output, /✖ a\n[^]*first run[^]*\? a\n/, "the failure is printed before the result of the rerun");
});

test("a rerun has the seed that failed, fixed seeds stay, and the failure says how to repeat it", (context) => {
  const { result } = runGate(context, [
    `import { existsSync, readFileSync, writeFileSync } from "node:fs";
     import { testSeed } from "${root}src/testing/seed.ts";
     if (!existsSync("bad")) writeFileSync("bad", String(testSeed()));
     test("a", () => { if (testSeed() === Number(readFileSync("bad"))) throw new Error(testSeed() + " and " + testSeed(7)); });`,
  ]);
  assert.deepEqual([result.failed, result.flaky], [1, []]);
  const { message = "", repeat = "" } = result.failures[0] ?? {};
  const seed = /^Error: (\d+) and 7\n/.exec(message)?.[1];
  assert.match(repeat, new RegExp(`^HEADPOND_TEST_SEED=${seed} npm run test:file -- .*/0.test.mjs$`));
});

test("the command that repeats a failure of the release check does not skip the test", (context) => {
  const { result } = runGate(context, [`test("a", () => { throw new Error("a"); });`], { isRelease: true });
  assert.match(result.failures[0]?.repeat ?? "", /^HEADPOND_TEST_RELEASE=1 HEADPOND_TEST_SEED=\d+ npm run test:file/);
});

test("a failed simulation is not rerun, but its failed neighbour in a batch is", (context) => {
  const contents = [
    `test("a", () => {});`,
    `import { existsSync, writeFileSync } from "node:fs";
     test("b", () => { if (existsSync("ran")) return; writeFileSync("ran", ""); throw new Error("first run"); });`,
  ];
  const { result: own } = runGate(context, contents, { isBatch: true, names: ["a", "b.sim"] });
  assert.deepEqual([own.failed, own.flaky.length], [1, 0]);
  assert.match(own.failures[0]?.repeat ?? "", /b\.sim\.test\.mjs$/);
  const { result: neighbour } = runGate(context, contents, { isBatch: true, names: ["a.sim", "b"] });
  assert.deepEqual([neighbour.failed, neighbour.flaky.length], [0, 1]);
});

test("a test counts as a checker also if it uses one through helpers, or tests the boundary between teams", async () => {
  const { isChecker } = (await import(`${root}scripts/test-checkers.mjs`)) as { isChecker: (file: string) => boolean };
  for (const [name, expected] of Object.entries({
    "testing/faults/masters-faults.system": true,
    "testing/integrity/housekeeping.system": true,
    "journal/raft/faults.cluster": true,
    "cli/models/publish.e2e": false,
    "client/client.cluster": false,
    "cli/security/credentials.e2e": true,
    "testing/sharing-rule.cluster": true,
    "testing/disclosure.cluster": true,
    "testing/permissions.cluster": true,
    "testing/separated-files.cluster": true,
    "testing/store-links.cluster": true,
  }))
    assert.equal(isChecker(`${root}src/${name}.test.ts`), expected, name);
});

test("in a batch, each file keeps its hooks, and a file that fails to load or has no test stops no other", (context) => {
  const files = [
    `import { after, beforeEach } from "node:test";
     beforeEach(() => { globalThis.calls = (globalThis.calls ?? 0) + 1; });
     after(() => { globalThis.isClosed = true; });
     await new Promise((done) => setTimeout(done, 10));
     test("a", () => {});`,
    `throw new Error("at the top");`,
    ``,
    `test("b", () => { if (globalThis.calls !== 1 || !globalThis.isClosed) throw new Error("hooks of another file"); });
     test("c", () => new Promise(() => setTimeout(() => { console.log("seed 77"); throw new Error("of a timer"); })));`,
  ];
  const { result, output } = runGate(context, files, { isBatch: true });
  assert.equal(result.passed, 2);
  assert.deepEqual(
    result.failures.map(({ name }) => basename(name)),
    ["1.test.mjs", "there is no test in it", "c"],
  );
  for (const text of [/at the top/, /2\.test\.mjs: there is no test/, /of a timer/, /seed 77/])
    assert.match(output, text);
  const exits = runGate(context, [`test("a", () => {});`, `process.exit(0);`, `test("b", () => {});`], {
    isBatch: true,
  });
  assert.ok(exits.result.failed >= 1, "a batch that ends before its last file fails");
});

test("the slowest tests are named, the slowest first", (context) => {
  const sleep = (ms: number): string => `() => new Promise((done) => setTimeout(done, ${ms}))`;
  const { result } = runGate(context, [
    `test("quick", () => {}); test("slow", ${sleep(900)});`,
    `test("less slow", ${sleep(400)});`,
  ]);
  assert.deepEqual(result.slowest.map(({ name }) => name).sort(), ["less slow", "quick", "slow"]);
  assert.deepEqual(
    result.slowest,
    result.slowest.toSorted((a, b) => b.seconds - a.seconds),
  );
  assert.ok((result.slowest[0]?.seconds ?? 0) >= 0.9);
});

test("a file that crashes, hangs, has no tests or fails after its tests is a failure", (context) => {
  for (const content of [
    `throw new Error("at the top");`,
    `test("hangs", () => new Promise(() => setInterval(() => {}, 1000)));`,
    ``,
    `process.exit(3);`,
    `test("ends well", () => {}); setTimeout(() => { throw new Error("afterwards"); }, 50);`,
  ]) {
    const { result } = runGate(context, [content], { hangs: content.includes("hangs") });
    assert.ok(result.failed >= 1, content);
    assert.equal(result.passed, content.includes("ends well") ? 1 : 0);
  }
});

test("the command line answers on the Node of the machine", () => {
  const source = readFileSync(join(root, "bin", "headpond"), "utf8");
  assert.match(source, /^#!\/usr\/bin\/env node\n/);
  const { status, stdout } = spawnSync(join(root, "bin", "headpond"), ["--help"], { encoding: "utf8" });
  assert.equal(status, 0);
  assert.match(stdout, /headpond/);
});

test("the command and the scripts refuse a Node below the package's minimum, and name the remedy", () => {
  const { engines } = JSON.parse(readFileSync(join(root, "package.json"), "utf8")) as { engines: { node: string } };
  const [major = 0, minor = 0] = engines.node.slice(2).split(".").map(Number);
  const runOn = (version: string, program: string) => {
    const pretend = `Object.defineProperty(process.versions, "node", { value: "${version}" })`;
    const args = [`--import=data:text/javascript,${pretend}`, join(root, program), "--help"];
    return spawnSync(process.execPath, args, { encoding: "utf8" });
  };
  for (const program of ["bin/headpond", "scripts/install.mjs"]) {
    for (const version of ["8.99.0", `${major - 1}.99.0`, ...(minor > 0 ? [`${major}.${minor - 1}.9`] : [])]) {
      const { status, stderr } = runOn(version, program);
      assert.equal(status, 1, version);
      assert.match(
        stderr,
        new RegExp(`^headpond needs Node ${major}\\S* or newer, but .* is ${version}: install .*\n$`),
      );
    }
    for (const version of [`${major}.${minor}.0`, `${major + 1}.0.0`]) assert.equal(runOn(version, program).status, 0);
  }
});

test("a package with a known vulnerability fails the audit, and a registry without audits is reported as skipped", () => {
  const answerTo = (text: string, shipped = ["node_modules/left"]): GateResult =>
    callScript("audit.mjs", "resultOf", text, shipped) as GateResult;
  const hole = (severity: string): string => {
    const via = [{ title: "Code runs", url: "https://example.org/1" }];
    return JSON.stringify({
      vulnerabilities: { left: { name: "left", severity, range: "<2", via, nodes: ["node_modules/left"] } },
      metadata: { vulnerabilities: { total: 1 } },
    });
  };
  assert.deepEqual([answerTo(hole("critical")).failed, answerTo(hole("critical")).passed], [1, 0]);
  assert.deepEqual([answerTo(hole("low")).failed, answerTo(hole("low")).passed], [0, 1]);
  assert.equal(answerTo(hole("critical"), ["node_modules/right"]).failed, 0, "a tool that is not shipped");
  for (const text of ['{"statusCode":405,"message":"405"}', "", "<html>"]) {
    const { passed, failed, skipped } = answerTo(text);
    assert.deepEqual([passed, failed, skipped[0]?.name], [0, 0, "npm audit"]);
    assert.match(skipped[0]?.reason ?? "", /answers no audits/);
  }
});

/** Calls a function of a script in another process, because scripts have no types. */
function callScript(script: string, name: string, ...args: readonly unknown[]): unknown {
  const module = JSON.stringify(new URL(`../scripts/${script}`, import.meta.url).href);
  const code = `import { ${name} } from ${module}; console.log("\\nRESULT " + JSON.stringify(${name}(...${JSON.stringify(args)})));`;
  const { stdout, stderr } = spawnSync(process.execPath, ["--input-type=module", "-e", code], { encoding: "utf8" });
  return JSON.parse(stdout.split("\nRESULT ")[1] ?? assert.fail(stderr));
}

test("tests inherit neither settings nor credentials, but keep their own variables", () => {
  const hidden = ["HEADPOND_MASTER_DIR", "AWS_PROFILE", "AWS_CONFIG_FILE", "AZURE_CLIENT_SECRET", "HF_TOKEN"];
  const kept = ["PATH", "SEED", "HEADPOND_TEST_CLUSTER"];
  const given = Object.fromEntries([...hidden, ...kept].map((name) => [name, "mine"]));
  const environment = callScript("test-environment.mjs", "testEnvironment", given) as Record<string, string>;
  assert.deepEqual(
    Object.keys(environment).filter((name) => environment[name] === "mine"),
    kept,
  );
});

test("the Hub client's timeouts are cut to a day, and shorter or missing ones stay", () => {
  const timeouts = (given: object): unknown[] => {
    const environment = callScript("setup.mjs", "projectEnvironment", given) as Record<string, string>;
    return [environment["HF_HUB_ETAG_TIMEOUT"], environment["HF_HUB_DOWNLOAD_TIMEOUT"]];
  };
  assert.deepEqual(timeouts({ HF_HUB_ETAG_TIMEOUT: "1500000000", HF_HUB_DOWNLOAD_TIMEOUT: "300" }), ["86400", "300"]);
  assert.deepEqual(timeouts({ HF_HUB_DOWNLOAD_TIMEOUT: "86401" }), [undefined, "86400"]);
});

test("every gate can be named, an unknown one cannot", () => {
  const run = (...args: string[]) =>
    spawnSync(process.execPath, [join(root, "scripts", "test.mjs"), ...args], { encoding: "utf8" });
  const unknown = run("--only", "nonsense");
  assert.equal(unknown.status, 2);
  assert.match(unknown.stderr, /unknown gate nonsense/);
  // A run without any test does not count as a pass.
  const nothing = run("--only", "unit", "src/no-such-directory");
  assert.equal(nothing.status, 1);
  assert.match(nothing.stdout, /none yet/);
  assert.match(nothing.stdout, /\n0 passed, 0 failed\n$/);
});
