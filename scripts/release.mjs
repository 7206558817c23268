/**
 * Makes a release from a clean checkout (docs/internals/releasing.md). It commits and tags, but pushes and publishes
 * nothing. Every step can be repeated, so a failed release is resumed with `--from`.
 */

import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { parseArgs } from "node:util";
import { root, setup } from "./setup.mjs";

const steps = {
  version: setVersion,
  layouts: recordLayouts,
  check: () => run("npm", "run", "test:release"),
  package: buildPackage,
  image: buildImage,
  chart: () => run(findHelm(), "package", chart, "--destination", outputDirectory("chart")),
  tag: addTag,
  upgrades: recordTaggedCommit,
  data: recordStoredData,
};
const stepNames = Object.keys(steps);
const chart = "deploy/helm/headpond";
const releasesPath = "src/testing/processes/releases.json";

const { version, chosen } = parseArguments();
const tag = `v${version}`;
process.chdir(root);
let remaining = chosen;
try {
  // The release check is long, so a missing program is reported before it.
  if (chosen.includes("image")) findBuilder();
  if (chosen.includes("chart")) findHelm();
  for (const name of chosen) {
    console.log(`\n== ${name}`);
    checkTree(name);
    steps[name]();
    remaining = remaining.slice(1);
  }
  console.log(`\nrelease ${version}: finished ${chosen.join(", ")}`);
} catch (error) {
  const isRest = remaining.join() === stepNames.slice(-remaining.length).join();
  const selection = isRest ? `--from ${remaining[0]}` : `--only ${remaining.join()}`;
  console.error(`release: ${error.message}\nTo resume: npm run release -- ${version} ${selection}`);
  process.exitCode = 1;
}

/** Ensures that what a step tests or builds is a commit of this version, and the tagged one if there is a tag. */
function checkTree(step) {
  const changes = git("status", "--porcelain");
  if (changes !== "") throw new Error(`commit or remove these changes first:\n${changes}`);
  if (step !== "version" && currentVersion() !== version) {
    throw new Error(`package.json has version ${currentVersion()}; run the step "version" first`);
  }
  const tagged = taggedCommit();
  if (
    stepNames.indexOf(step) <= stepNames.indexOf("tag") &&
    tagged !== undefined &&
    tagged !== git("rev-parse", "HEAD")
  ) {
    throw new Error(`${tag} names another commit; check it out, or delete the tag if it was never published`);
  }
}

function setVersion() {
  const previous = currentVersion();
  if (version.localeCompare(previous, "en", { numeric: true }) < 0) {
    throw new Error(`${version} is older than the current version, ${previous}`);
  }
  const heading = new RegExp(`^## (Unreleased|${version.replaceAll(".", "\\.")})( .*)?$`, "m");
  if (!heading.test(read("CHANGELOG.md"))) {
    throw new Error(`describe the release in CHANGELOG.md, under "## Unreleased" or "## ${version}"`);
  }
  replaceIn("CHANGELOG.md", heading, `## ${version} (${new Date().toISOString().slice(0, 10)})`);
  for (const file of ["package.json", "package-lock.json"]) {
    replaceIn(file, /(?<="name": "headpond",\s+"version": ")[^"]+/g, version);
  }
  replaceIn(`${chart}/Chart.yaml`, /(?<=^(version|appVersion): ).*/gm, version);
  // Only names of images and archives. Other mentions, such as those of stored formats, are history.
  const inName = new RegExp(`(?<=headpond[:-])${previous.replaceAll(".", "\\.")}\\b`, "g");
  for (const file of git("grep", "-lIF", "headpond", "--", "README.md", "deploy", "docs", "examples").split("\n")) {
    replaceIn(file, inName, version);
  }
  commit(`Set the version to ${version}`);
}

function recordLayouts() {
  setup();
  run(process.execPath, "src/testing/record-rpc-layouts.ts", version);
  commit(`Record the RPC layouts of ${version}`);
}

function buildPackage() {
  setup();
  run("npm", "pack", "--loglevel=error", "--pack-destination", outputDirectory("package"));
}

function buildImage() {
  const builder = findBuilder();
  const image = `headpond:${version}`;
  const archive = join(outputDirectory("image"), `headpond-${version}.tar`);
  run(builder, "build", "--tag", image, "--file", "deploy/Containerfile", ".");
  rmSync(archive, { force: true });
  if (builder.endsWith("buildah")) run(builder, "push", image, `docker-archive:${archive}:${image}`);
  else run(builder, "save", "--output", archive, image);
}

function addTag() {
  if (taggedCommit() === undefined) git("tag", "--annotate", "--message", `Headpond ${version}`, tag);
}

/** Names the commit for the upgrade tests and in the changelog, because not every clone has tags. */
function recordTaggedCommit() {
  const tagged = taggedCommit();
  if (tagged === undefined) throw new Error(`there is no tag ${tag}; run the step "tag" first`);
  const hash = tagged.slice(0, 8);
  const releases = { ...JSON.parse(read(releasesPath)), [version]: hash };
  writeFileSync(releasesPath, `${JSON.stringify(releases, undefined, 2)}\n`);
  const afterDate = new RegExp(`(?<=^## ${version.replaceAll(".", "\\.")} \\([\\d-]{10}).*`, "m");
  replaceIn("CHANGELOG.md", afterDate, `, commit ${hash})`);
  commit(`Record the commit of ${version}`);
}

/** The recorder runs the commit that the step "upgrades" has named. */
function recordStoredData() {
  setup();
  run(process.execPath, "src/testing/stored-data/record.ts", version);
  commit(`Record the stored data of ${version}`);
}

function findBuilder() {
  return findProgram(["podman", "buildah", "docker"]);
}

function findHelm() {
  return findProgram(["helm"]);
}

/** Returns the first of these that is on the PATH, or that the Kubernetes tests have installed. */
function findProgram(names) {
  const directories = [...(process.env.PATH ?? "").split(delimiter), join(root, ".cache/kube-tools/bin")];
  const path = names.flatMap((name) => directories.map((directory) => join(directory, name))).find(existsSync);
  if (path === undefined) throw new Error(`install ${names.join(" or ")}`);
  return path;
}

/** One for each kind, because npm and Helm give their archives the same name. */
function outputDirectory(kind) {
  const directory = join(root, "release", kind);
  mkdirSync(directory, { recursive: true });
  return directory;
}

function currentVersion() {
  return JSON.parse(read("package.json")).version;
}

function taggedCommit() {
  return git("tag", "--list", tag) === "" ? undefined : git("rev-parse", `${tag}^{commit}`);
}

function commit(message) {
  if (git("status", "--porcelain") === "") return;
  git("add", "--all");
  console.log(git("commit", "--message", message));
}

function read(file) {
  return readFileSync(file, "utf8");
}

function replaceIn(file, pattern, replacement) {
  const before = read(file);
  const after = before.replace(pattern, replacement);
  if (after !== before) writeFileSync(file, after);
}

function git(...args) {
  return execute("git", args, "pipe").trimEnd();
}

function run(command, ...args) {
  execute(command, args, "inherit");
}

function execute(command, args, output) {
  const options = { stdio: ["inherit", output, "inherit"], encoding: "utf8" };
  const { status, signal, error, stdout } = spawnSync(command, args, options);
  if (status !== 0) throw new Error(`${[command, ...args].join(" ")} ended with ${error?.code ?? signal ?? status}`);
  return stdout;
}

function parseArguments() {
  try {
    const options = { from: { type: "string" }, only: { type: "string" } };
    const { values, positionals } = parseArgs({ options, allowPositionals: true });
    const version = positionals.join(" ");
    if (!/^(0|[1-9]\d*)(\.(0|[1-9]\d*)){2}$/.test(version)) throw new Error("expected a version such as 1.2.3");
    if (values.from !== undefined && values.only !== undefined) throw new Error("use either --from or --only");
    const from = values.from ?? stepNames[0];
    const only = values.only?.split(",") ?? stepNames;
    const unknown = [from, ...only].find((name) => !stepNames.includes(name));
    if (unknown !== undefined) throw new Error(`unknown step "${unknown}"`);
    return { version, chosen: stepNames.slice(stepNames.indexOf(from)).filter((name) => only.includes(name)) };
  } catch (error) {
    console.error(`release: ${error.message}
usage: npm run release -- VERSION [--from STEP | --only STEP,...]
steps: ${stepNames.join(", ")}`);
    return process.exit(2);
  }
}
