/** The release script, in a small repository with the real files that name the version. Its builds are not run. */

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";

const root = join(import.meta.dirname, "..");
const releasesPath = "src/testing/processes/releases.json";
const { version: current } = JSON.parse(readFileSync(join(root, "package.json"), "utf8")) as { version: string };

function makeRepository(t: TestContext) {
  const cwd = mkdtempSync(join(tmpdir(), "headpond-release-"));
  t.after(() => rmSync(cwd, { recursive: true }));
  for (const path of ["scripts", "deploy", "docs/install.md", "package.json", "package-lock.json", releasesPath]) {
    cpSync(join(root, path), join(cwd, path), { recursive: true });
  }
  const write = (path: string, text: string): void => writeFileSync(join(cwd, path), text);
  write("CHANGELOG.md", `## Unreleased\n\n## ${current}\n`);
  write("docs/format.md", `Since ${current}.`);
  write("scripts/setup.mjs", "export const root = process.cwd(); export function setup() {}");
  mkdirSync(join(cwd, "src/testing/stored-data"));
  // Like the real recorder, it finds the release's commit in the list.
  write(
    "src/testing/stored-data/record.ts",
    `import { readFileSync, writeFileSync } from "node:fs";
     writeFileSync("recorded", JSON.parse(readFileSync("${releasesPath}", "utf8"))[process.argv[2]]);`,
  );
  write("scripts/test.mjs", "process.exit(7);");
  const options = { cwd, encoding: "utf8", env: { PATH: process.env["PATH"], GIT_CONFIG_NOSYSTEM: "1" } } as const;
  const git = (...args: string[]): string => execFileSync("git", args, options).trim();
  git("init", "--quiet");
  git("config", "user.name", "test");
  git("config", "user.email", "test@localhost");
  git("add", "--all");
  git("commit", "--message", "Sources");
  const release = (expectedStatus: number, ...args: string[]): string => {
    const { status, stderr } = spawnSync(process.execPath, ["scripts/release.mjs", ...args], options);
    assert.equal(status, expectedStatus, stderr);
    return stderr;
  };
  return { git, release, write, read: (path: string): string => readFileSync(join(cwd, path), "utf8") };
}

test("a release sets the version everywhere, stops at a failed check, and can be resumed", (t) => {
  const { git, release, read } = makeRepository(t);
  assert.match(
    release(1, "99.0.0", "--only", "version,check,tag"),
    /ended with 7\nTo resume: npm run release -- 99\.0\.0 --only check,tag\n/,
  );
  assert.equal(git("tag"), "");
  const images = git("grep", "-hoE", "headpond:[0-9]+[.][0-9.]+", "deploy", "docs").split("\n");
  assert.deepEqual(new Set(images), new Set(["headpond:99.0.0"]));
  assert.match(read("deploy/helm/headpond/Chart.yaml"), /^version: 99\.0\.0\nappVersion: 99\.0\.0$/m);
  assert.equal(read("package-lock.json").match(/"99\.0\.0"/g)?.length, 2);
  assert.match(read("CHANGELOG.md"), /^## 99\.0\.0 \(\d{4}-\d\d-\d\d\)\n/);
  assert.equal(read("docs/format.md"), `Since ${current}.`);

  const dated = read("CHANGELOG.md");
  const released = git("rev-parse", "HEAD");
  release(0, "99.0.0", "--from", "tag");
  release(0, "99.0.0", "--from", "upgrades");
  assert.deepEqual([git("rev-parse", "v99.0.0^{commit}"), git("rev-parse", "HEAD~2")], [released, released]);
  assert.deepEqual(Object.entries(JSON.parse(read(releasesPath)) as object).at(-1), ["99.0.0", released.slice(0, 8)]);
  assert.equal(read("CHANGELOG.md"), dated.replace(")", `, commit ${released.slice(0, 8)})`));
  assert.equal(git("show", "HEAD:recorded"), released.slice(0, 8));
  assert.match(release(1, "99.0.0", "--only", "package"), /v99\.0\.0 names another commit/);
});

test("a release refuses wrong versions, unknown steps, uncommitted changes and missing release notes", (t) => {
  const { git, release, write } = makeRepository(t);
  assert.match(release(2, "v99"), /expected a version/);
  assert.match(release(2, "99.0.0", "--from", "publish"), /unknown step "publish"/);
  assert.match(release(1, "0.0.1", "--only", "version"), /older than the current version/);
  assert.match(release(1, "99.0.0", "--only", "tag"), /run the step "version" first/);
  write("CHANGELOG.md", "");
  assert.match(release(1, "99.0.0", "--only", "version"), /commit or remove these changes first:\n M CHANGELOG/);
  git("commit", "--all", "--message", "No notes");
  assert.match(release(1, "99.0.0", "--only", "version"), /describe the release in CHANGELOG/);
  assert.equal(git("status", "--porcelain"), "");
});
