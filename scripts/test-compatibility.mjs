/**
 * Runs the CLI and SDK tests of the last release, unchanged, in a copy of the present sources. A test that was adapted
 * together with the product would hide a break. docs/internals/releasing.md describes the list of exceptions.
 */

import { execFileSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { runTests } from "./gates.mjs";
import { kindOf, planJobs } from "./test-plan.mjs";

const releasesPath = "src/testing/processes/releases.json";
const exceptionsPath = "scripts/compatibility-exceptions.json";
const testFolders = ["src/cli", "src/client"];
/** These helpers pass options and settings as a user does, so they are the release's too. The others use internals. */
const helperFolder = "src/testing/processes";
/** Stand-ins and data are what those tests were written against. Other TypeScript helpers use internals. */
const isFixture = (file) => !file.endsWith(".ts") || /stand[-_]in/.test(file);
/** Too slow to run twice: a file of these kinds that has not changed is left to its own gate. */
const slowKinds = ["system", "soak"];

/** Returns a gate's result (`gates.mjs`). `directory` receives the copy. `paths` narrows the tests, unless it is empty. */
export async function runReleasedTests({ root, directory, paths, ...runner }) {
  const read = (path) => readFileSync(join(root, path), "utf8");
  const git = (...args) => execFileSync("git", args, { cwd: root, encoding: "utf8" }).split("\n").filter(Boolean);
  const [release, commit] = Object.entries(JSON.parse(read(releasesPath))).at(-1);
  const { changed = [], cannotRun = [], flaky = [] } = JSON.parse(read(exceptionsPath));
  const isChosen = (file) => paths.length === 0 || paths.some((path) => file.startsWith(path));

  const released = git("ls-tree", "-r", "--name-only", commit, ...testFolders).filter((file) =>
    file.endsWith(".test.ts"),
  );
  const edited = git("diff", "--name-only", "--no-renames", commit, "--", ...testFolders);
  const left = released.filter((file) => isChosen(file) && slowKinds.includes(kindOf(file)) && !edited.includes(file));
  const files = released.filter((file) => isChosen(file) && !left.includes(file));
  console.log(`${files.length} files of ${release}`);
  for (const file of left) console.log(`  unchanged, and run by the ${kindOf(file)} gate: ${file}`);
  if (files.length === 0) return undefined;

  copyCheckout(root, directory, git("ls-files", "--cached", "--others", "--exclude-standard"));
  const fixtures = git("ls-tree", "-r", "--name-only", commit, "src/testing").filter(isFixture);
  const archive = execFileSync("git", ["archive", commit, helperFolder, ...fixtures, ...files], {
    cwd: root,
    maxBuffer: Infinity,
  });
  execFileSync("tar", ["-x", "-C", directory], { input: archive });
  for (const { file, commit: repair, reason } of flaky.filter((entry) => files.includes(entry.file))) {
    // Only this commit's change is taken, because the file's other changes could hide a break.
    const patch = execFileSync("git", ["diff-tree", "--patch", `${repair}^`, repair, "--", file], { cwd: root });
    execFileSync("git", ["apply"], { cwd: directory, input: patch });
    console.log(`  repaired by ${repair}: ${file}\n    ${reason}`);
  }

  // The plan reads the present files. And only outside a batch is a failure to load reported under the file's name.
  const isAlone = (file) => edited.includes(file) || cannotRun.some((entry) => entry.file === file);
  const others = files.filter((file) => !isAlone(file));
  const jobs = [...files.filter(isAlone), ...planJobs(others)];
  const result = await runTests({ ...runner, jobs, cwd: directory });
  // The usual command would run the present version of the file.
  const withRepeat = (each) => ({
    ...each,
    repeat: each.repeat?.replace("npm run test:file --", "npm run test:release -- --only compatibility"),
  });
  const repeatable = { ...result, failures: result.failures.map(withRepeat), flaky: result.flaky.map(withRepeat) };
  return applyExceptions(repeatable, {
    changed: changed.filter(({ file }) => isChosen(file)),
    cannotRun: cannotRun.filter(({ file }) => isChosen(file)),
    news: read("CHANGELOG.md").split(`\n## ${release} `)[0],
  });
}

/** The copy is a clone, because some tests build earlier releases from the history. */
function copyCheckout(root, directory, files) {
  execFileSync("git", ["clone", "--quiet", "--shared", "--no-checkout", root, directory]);
  const shared = ["node_modules", ".cache"];
  for (const file of files) {
    if (existsSync(join(root, file)) && !shared.includes(file)) cpSync(join(root, file), join(directory, file));
  }
  for (const name of shared) {
    mkdirSync(join(root, name), { recursive: true });
    symlinkSync(join(root, name), join(directory, name));
  }
}

/** Removes the expected failures, and adds one for each stale exception. `news` is the changelog since the release. */
function applyExceptions(result, { changed, cannotRun, news }) {
  const failures = new Set(result.failures);
  const reject = (name, message) => failures.add({ name, file: exceptionsPath, message });
  const excuse = (isExpected) => failures.delete(result.failures.find(isExpected));
  for (const { file, test, error, changelog } of changed) {
    if (!excuse((each) => each.file === file && each.name === test && each.message?.includes(error)))
      reject(test, `it no longer fails with "${error}": remove or correct its exception`);
    else if (!changelog || !news.includes(changelog))
      reject(test, `CHANGELOG.md lacks "${changelog}" since the last release: describe the change there`);
    else console.log(`expected to fail: ${test} (${file})\n  ${changelog}`);
  }
  for (const { file, errors, reason } of cannotRun) {
    const isExpected = ({ name, message }) => errors?.some((error) => message?.includes(error)) ?? name.endsWith(file);
    const expected = result.failures.filter((each) => each.file === file && isExpected(each));
    for (const each of expected) failures.delete(each);
    if (expected.length > 0) console.log(`cannot run: ${file}\n  ${reason}`);
    else reject(file, "it no longer fails in the stated way: remove its exception");
  }
  return { ...result, failed: failures.size, failures: [...failures] };
}
