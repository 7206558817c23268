/**
 * Builds `dist`, the content of the npm package, from scratch. It does not check types.
 *
 * - `dist/client`: the SDK, file by file, with declarations.
 * - `dist/cli`: the program and its dependencies, bundled, because loading hundreds of modules dominates a short
 *   command. Tests use the bundle too (`buildProgram`).
 *
 * npm runs this script as `prepack`. `--if-packing` is for `prepare`, the only script that runs when a git URL is
 * installed. `prepare` also runs after `npm ci` in a checkout, which needs no build, so the option builds only when npm
 * names a folder to pack.
 *
 * `--standalone DIRECTORY` builds only the program, with copies of the packages that it loads, for the container image.
 */

import { spawnSync } from "node:child_process";
import {
  cpSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

const root = dirname(dirname(fileURLToPath(import.meta.url)));
const built = join(root, "dist");

/** Where the program begins, and its threads, which it looks for beside itself. */
const entries = ["src/cli/main.ts", "src/io/**/*-thread.ts"];
/** Packages with compiled code: they are looked for in node_modules. */
const native = ["@node-rs/crc32", "koffi", "lmdb"];

if (import.meta.url === pathToFileURL(process.argv[1] ?? "").href) await main();

async function main() {
  if (process.argv[2] === "--standalone") await buildStandalone(resolve(process.argv[3]));
  else if (!process.argv.includes("--if-packing")) await build();
  else if (isPreparedGlobally())
    fail("npm cannot build a git URL with --global. In a clone, run: node scripts/install.mjs");
  else if (isBeingPacked() && !existsSync(built)) await build();
}

/** Makes `directory` a package that holds the program alone, with the packages of this checkout. Answers the path of its command. */
export async function buildProgram(directory) {
  await bundleProgram(directory);
  symlinkSync(join(root, "node_modules"), join(directory, "node_modules"));
  return join(directory, "bin", "headpond");
}

/** The folders in node_modules whose code reaches users: in the bundle, or installed beside it. */
export async function shippedPackages() {
  const { packages } = JSON.parse(readFileSync(join(root, "package-lock.json"), "utf8"));
  const installed = Object.keys(packages).filter((folder) => folder !== "" && !packages[folder].dev);
  const directory = mkdtempSync(join(tmpdir(), "headpond-bundle-"));
  try {
    // If node_modules is a link, the bundler names its target.
    const bundled = (await bundle(directory)).map((folder) => folder.slice(folder.indexOf("node_modules/")));
    return [...installed, ...bundled];
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

async function bundleProgram(directory) {
  await bundle(join(directory, "dist", "cli"));
  for (const name of ["bin", "package.json", "LICENSE"]) {
    cpSync(join(root, name), join(directory, name), { recursive: true });
  }
}

async function buildStandalone(directory) {
  await bundleProgram(directory);
  const names = new Set(native);
  for (const name of names) {
    const source = join(root, "node_modules", name);
    // Absent: an optional package of another platform, or one nested in its dependent.
    if (!existsSync(source)) continue;
    cpSync(realpathSync(source), join(directory, "node_modules", name), { recursive: true });
    const { dependencies, optionalDependencies } = JSON.parse(readFileSync(join(source, "package.json"), "utf8"));
    for (const dependency of Object.keys({ ...dependencies, ...optionalDependencies })) names.add(dependency);
  }
}

/**
 * For a git URL, npm runs a second npm in the clone, which is to install the development packages. It hands `--global` on to that one,
 * which then links the clone into the machine's packages instead, and nothing good can come of it (npm/cli issue 8440).
 */
function isPreparedGlobally() {
  return process.env.npm_config_global === "true" && process.env._PACOTE_NO_PREPARE_ !== undefined;
}

function isBeingPacked() {
  const folder = process.env.npm_package_resolved ?? "";
  return existsSync(folder) && realpathSync(folder) === realpathSync(root);
}

async function build() {
  const compiler = join(root, "node_modules", "typescript", "bin", "tsc");
  if (!existsSync(compiler)) fail("the compiler is not installed: run npm ci first");
  rmSync(built, { recursive: true, force: true });
  const { status } = spawnSync(process.execPath, [compiler, "-p", join(root, "tsconfig.build.json")], {
    // The output of `npm pack` is the name of a file.
    stdio: ["ignore", 2, 2],
  });
  if (status !== 0) {
    rmSync(built, { recursive: true, force: true });
    fail("the sources do not compile");
  }
  keepDeclarationsOf(JSON.parse(readFileSync(join(root, "package.json"), "utf8")).exports["."].types);
  await bundle(join(built, "cli"));
}

/**
 * Returns the folders of the bundled packages. Threads and `package.json` are found from any of the files, because all
 * lie in one folder, two below that of the package.
 */
async function bundle(directory) {
  const { build: esbuild, stop } = await import("esbuild");
  const { metafile } = await esbuild({
    absWorkingDir: root,
    entryPoints: entries,
    entryNames: "[name]",
    outdir: directory,
    bundle: true,
    splitting: true,
    format: "esm",
    platform: "node",
    target: "node26",
    external: native,
    // With them stack traces can name the sources (start.js).
    sourcemap: true,
    sourcesContent: false,
    // Packages in the older format ask for Node's modules by `require`.
    banner: { js: 'const require = process.getBuiltinModule("node:module").createRequire(import.meta.url);' },
    metafile: true,
    logLevel: "warning",
  });
  await stop();
  dropRedundantImports(directory);
  cpSync(join(root, "src/cli/run/reload/headpond_gate.py"), join(directory, "headpond_gate.py"));
  const folders = packageFoldersOf(Object.keys(metafile.inputs));
  writeFileSync(join(directory, "LICENSES.txt"), licensesOf(folders));
  return folders;
}

/**
 * esbuild makes each command import every chunk that it depends on, however indirectly. Node resolves each such import
 * separately, which takes a sixth of a short command's time. The lines stay, empty, so that the source maps still match.
 */
function dropRedundantImports(directory) {
  const names = readdirSync(directory).filter((name) => name.endsWith(".js"));
  const texts = new Map(names.map((name) => [name, readFileSync(join(directory, name), "utf8")]));
  const usedBy = new Map(
    names.map((name) => [name, [...texts.get(name).matchAll(/^\} from "\.\/(.+)";$/gm)].map(([, used]) => used)]),
  );
  for (const [name, text] of texts) {
    const reached = new Set([name]);
    for (const chunk of reached) for (const used of usedBy.get(chunk)) reached.add(used);
    const lean = text.replaceAll(/^import "\.\/(.+)";$/gm, (line, chunk) => (reached.has(chunk) ? "" : line));
    if (lean !== text) writeFileSync(join(directory, name), lean);
  }
}

function packageFoldersOf(files) {
  const folders = new Set(files.map((file) => /^(.*node_modules\/(?:@[^/]+\/)?[^/]+)\//.exec(file)?.[1]));
  folders.delete(undefined);
  return [...folders].sort((a, b) => (a < b ? -1 : 1));
}

/** The licenses of these packages; each text once. */
function licensesOf(folders) {
  const packagesByText = new Map();
  for (const folder of folders) {
    const { name, version, license } = JSON.parse(readFileSync(join(root, folder, "package.json"), "utf8"));
    const text = licenseTextOf(join(root, folder), license);
    packagesByText.set(text, [...(packagesByText.get(text) ?? []), `${name} ${version} (${license})`]);
  }
  return [...packagesByText].map(([text, names]) => `${names.join("\n")}\n\n${text}\n`).join(`\n${"-".repeat(80)}\n\n`);
}

/** A few packages have no license file. They only name a standard license, or have its text at the end of their README. */
function licenseTextOf(directory, license) {
  const read = (pattern) =>
    readdirSync(directory)
      .filter((file) => pattern.test(file))
      .map((file) => readFileSync(join(directory, file), "utf8").trim())
      .join("\n\n");
  const text = read(/^((un)?licen[cs]e|notice|copying)/i);
  if (text !== "") return text;
  if (license === "Apache-2.0") return "The text of this license is in the file LICENSE of Headpond.";
  return /^(?:#+ )?licen[cs]e\s*$[^]*/im.exec(read(/^readme/i))?.[0] ?? "";
}

/** Declarations are for those who import the package: what its entry does not lead to is of no use to them. */
function keepDeclarationsOf(entry) {
  const reached = new Set([join(root, entry)]);
  for (const file of reached) {
    for (const [, specifier] of readFileSync(file, "utf8").matchAll(/(?:from |import\()"(\.[^"]+)\.[jt]s"/g)) {
      reached.add(resolve(dirname(file), `${specifier}.d.ts`));
    }
  }
  for (const name of readdirSync(built, { recursive: true })) {
    const file = join(built, name);
    if (file.endsWith(".d.ts") && !reached.has(file)) rmSync(file);
  }
}

function fail(message) {
  console.error(`build: ${message}`);
  process.exit(1);
}
