/** Headpond as a user installs it: with the README's command, from a tarball and from a git URL. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdir, mkdtemp, readdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { startFakeHub } from "../testing/hub/fake-hub.ts";
import { writeModel } from "../testing/processes/cluster.ts";
import { clientEnvironment, digestsBelow, pythonClient, run } from "../testing/processes/hf-clients.ts";
import { copySources, installedPackage, succeed, userEnvironment } from "../testing/processes/installed-package.ts";
import { freePortBlock, type ReadyLine, ServerProcess } from "../testing/processes/role-process.ts";
import { releaseOnly } from "../testing/release-check.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const compiler = join(root, "node_modules/typescript/bin/tsc");
const timeoutMs = 280_000;
const versionLine = /^headpond \d+\.\d+\.\d+ /;

let directory = "";

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-install-"));
});

after(() => rm(directory, { recursive: true, force: true }));

test("the README's first commands lead from a clone to a running engine", { timeout: 2 * timeoutMs }, followReadme);

test("a project installs the program and the SDK from a git URL", {
  skip: releaseOnly,
  timeout: 2 * timeoutMs,
}, async () => {
  const checkout = join(directory, "repository");
  await copySources(checkout);
  await leaveOutGates(checkout);
  await succeed(checkout, "git", "init", "--quiet");
  await succeed(checkout, "git", "add", "--all");
  const author = ["-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"];
  await succeed(checkout, "git", ...author, "commit", "--quiet", "--message", "The sources as they are");
  const project = await makeProject("from-git");
  await succeed(project, "npm", "install", "--loglevel=error", `git+file://${checkout}`);
  assert.match(await succeed(project, "npx", "headpond", "version"), versionLine);
  await compile(project);
});

test("in a project outside the checkout, the program runs and its SDK compiles", {
  timeout: 2 * timeoutMs,
}, async (t) => {
  const project = await makeProject("project");
  // Copying the shared installation is much faster than installing again.
  await succeed(project, "cp", "-a", (await installedPackage()).directory, "node_modules/headpond");
  await succeed(project, "npm", "rebuild", "--ignore-scripts", "headpond");
  await t.test("the command line starts, and completes itself", async () => {
    assert.match(await succeed(project, "npx", "headpond", "version"), versionLine);
    assert.match(await succeed(project, "npx", "headpond", "completion", "bash"), /complete .*headpond/);
  });
  await t.test("a model is mounted, loaded, and read by hf, by import and by require", () => useCluster(project));
  await t.test("a strict program compiles against its types, and can name all that a call answers", () =>
    compile(project),
  );
});

test("a packed tarball holds the program and its manual, and installs for the whole machine", {
  timeout: timeoutMs,
}, async () => {
  const { tarball, command, directory: installed } = await installedPackage();
  const licenses = await readFile(join(installed, "dist/cli/LICENSES.txt"), "utf8");
  for (const name of ["@kubernetes/client-node", "@aws-sdk/client-s3", "@azure/identity"]) {
    assert.ok(licenses.includes(`${name} `), `${name} is bundled with its license`);
    await assert.rejects(readdir(join(installed, "node_modules", name)), { code: "ENOENT" });
  }
  const files = (await succeed(directory, "tar", "-tzf", tarball)).split("\n");
  for (const name of [
    "dist/cli/main.js",
    "dist/cli/io-thread.js",
    "dist/cli/self-test-thread.js",
    "dist/io/system/self-test-thread.js",
    "dist/cli/headpond_gate.py",
    "dist/cli/LICENSES.txt",
    "docs/reference/sdk.md",
  ]) {
    assert.ok(files.includes(`package/${name}`), name);
  }
  const allowed =
    /^package\/((package\.json|README\.md|LICENSE)$|bin\/|dist\/.*(\.js|\.js\.map|\.d\.ts|_gate\.py|\/LICENSES\.txt)$|docs\/.*\.md$)|^$/;
  const isDevelopmentFile = (file: string): boolean =>
    /(?<!self-)test|scripts/.test(file) && !file.startsWith("package/docs/");
  const unwanted = files.filter((file) => !allowed.test(file) || isDevelopmentFile(file));
  assert.deepEqual(unwanted, []);
  assert.match(await succeed(directory, command, "version"), versionLine);
});

async function makeProject(name: string): Promise<string> {
  const project = join(directory, name);
  await mkdir(join(project, "node_modules"), { recursive: true });
  await writeFile(join(project, "package.json"), "{}");
  return project;
}

/** Of a git URL npm installs all development packages. Those that only the gates use are large, and this run has them already. */
async function leaveOutGates(checkout: string): Promise<void> {
  const path = join(checkout, "package.json");
  const manifest = JSON.parse(await readFile(path, "utf8")) as { devDependencies: Record<string, string> };
  const ofGates = /^(?:@biomejs\/biome|@huggingface\/hub|fast-check|knip|oxlint|oxlint-tsgolint)$/;
  const wanted = Object.entries(manifest.devDependencies).filter(([name]) => !ofGates.test(name));
  await writeFile(path, JSON.stringify({ ...manifest, devDependencies: Object.fromEntries(wanted) }));
}

/** Stands in for vLLM: it prints the weights that the Hub client finds under the model's name. */
const engineScript = `#!/bin/sh
if command -v hf >/dev/null; then snapshot=$(hf download --quiet "$2"); else snapshot=$HEADPOND_MODEL_DIR; fi
command -v hf >/dev/null || until [ -e "$snapshot/model.safetensors" ]; do sleep 0.1; done
echo "$1 $(cat "$snapshot/model.safetensors") from $(realpath "$snapshot/model.safetensors")"
`;

/** Runs the block as it is printed, without a pause. Only the environment differs: the prefix, the ports and the Hub. */
async function followReadme(): Promise<void> {
  const checkout = join(directory, "checkout");
  await copySources(checkout);
  await symlink(join(root, "node_modules"), join(checkout, "node_modules"));
  const readme = await readFile(join(root, "README.md"), "utf8");
  const [, block = ""] = /^## Install[^]*?```sh\n([^`]*)```/m.exec(readme) ?? [];
  assert.equal(block.trim().split("\n").length, 3, block);
  const hub = await startFakeHub();
  await using _closing = { [Symbol.asyncDispose]: () => hub.close() };
  hub.addCommit(/headpond run (\S+)/.exec(block)?.[1] ?? "", { "config.json": "{}", "model.safetensors": "weights" });
  const home = join(directory, "home");
  await mkdir(join(home, "bin"), { recursive: true });
  await writeFile(join(home, "bin/vllm"), engineScript, { mode: 0o755 });
  const client = await pythonClient("hf-2.10.0", ["huggingface_hub==2.10.0"]);
  const base = await freePortBlock(40);
  const script = `set -e
    headpond() {
      if [ "$1" = up ]; then HOME=${home} exec headpond "$@" --port-base ${base}; fi
      HOME=${home} HEADPOND_MASTERS=127.0.0.1:${base} command headpond "$@"
    }
    trap 'kill $! 2>/dev/null && wait' EXIT
    ${block}`;
  const variables = [
    `PATH=${[join(home, "bin"), ...("bin" in client ? [client.bin] : []), userEnvironment()["PATH"]].join(":")}`,
    `npm_config_prefix=${home}`,
    `HEADPOND_HUB_ENDPOINT=${hub.endpoint}`,
    "HF_HUB_DISABLE_UPDATE_CHECK=1",
  ];
  const output = await succeed(checkout, "env", ...variables, "bash", "-c", script);
  assert.match(output, /^serve weights from \S+\/\.local\/share\/headpond\//m);
}

async function useCluster(project: string): Promise<void> {
  const model = join(project, "store/acme/tiny");
  await writeModel(model, { "model.safetensors": new Random(1).bytes(9 * MiB), "config.json": "{}" });
  const base = await freePortBlock(40);
  const command = join(project, "node_modules/.bin/headpond");
  const args = ["up", "--dir", join(project, "data"), "--port-base", String(base), "--hub", "off", "--json"];
  const up = new ServerProcess("up", command, args, userEnvironment());
  try {
    const [line] = (await Promise.race([
      once(createInterface({ input: up.stdout }), "line"),
      once(up.child, "exit").then(() => assert.fail(up.log)),
    ])) as [string];
    const { masters = [], endpoints } = JSON.parse(line) as ReadyLine;
    const seeds = masters.join(",");
    const headpond = (...words: readonly string[]): Promise<string> =>
      succeed(project, "npx", "headpond", ...words, "--masters", seeds);
    await headpond("mount", "/models", `file://${join(project, "store")}`, "--read-only");
    assert.match(await headpond("load", "/models/acme/tiny", "--to", "all"), /READY/);

    const hub = await pythonClient("hf-2.10.0", ["huggingface_hub==2.10.0"]);
    if ("bin" in hub) {
      const copy = join(project, "from-hub");
      const env = clientEnvironment(endpoints["hf"] ?? "", join(project, "hf-home"));
      const download = ["download", "acme/tiny", "--local-dir", copy];
      const { exitCode, stderr } = await run(join(hub.bin, "hf"), download, { env });
      assert.equal(exitCode, 0, stderr);
      const { "model.safetensors": weights } = digestsBelow(copy);
      assert.equal(weights, digestsBelow(model)["model.safetensors"]);
    }
    const read = `(async () => {
      const client = connect({ masters: ${JSON.stringify(seeds)} });
      const file = await client.open("/models/acme/tiny/config.json");
      console.log(Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString());
      await client.close();
    })();`;
    await writeFile(join(project, "read.mjs"), `import { connect } from "headpond";\n${read}`);
    await writeFile(join(project, "read.cjs"), `const { connect } = require("headpond");\n${read}`);
    for (const program of ["read.mjs", "read.cjs"]) assert.equal(await succeed(project, "node", program), "{}\n");
    assert.doesNotMatch(up.log, /has failed|MODULE_NOT_FOUND/);
  } finally {
    await up.stop();
  }
}

/** With `declaration`, the compiler must write down the types that it inferred: it can only if the package exports their names. */
async function compile(project: string): Promise<void> {
  const calls = await declaredCalls(join(project, "node_modules/headpond/dist/client/client.d.ts"));
  assert.ok(calls.length > 30, "the calls of a client are found");
  await writeFile(
    join(project, "program.mts"),
    `import { connect, type HeadpondClient, HeadpondError, isHeadpondError } from "headpond";
export async function sizeOf(path: string): Promise<number | undefined> {
  await using client = connect({ masters: ["127.0.0.1:7070"] });
  try {
    return (await client.stat(path)).sizeBytes;
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return undefined;
    throw error;
  }
}
export const ownDetail = new HeadpondError("invalid", "no", { details: { own: 1 } }).details?.["own"];
export const inferred = (client: HeadpondClient) => [${calls.map((name) => `client.${name}`).join(", ")}] as const;
`,
  );
  const strict = ["--strict", "--skipLibCheck", "false", "--target", "es2022", "--declaration", "--outDir", "out"];
  for (const resolution of [
    ["--module", "nodenext"],
    ["--module", "esnext", "--moduleResolution", "bundler"],
  ]) {
    await succeed(project, process.execPath, compiler, ...strict, ...resolution, "program.mts");
  }
}

/** The methods and getters of the class in a declaration file, including inherited ones. */
async function declaredCalls(file: string): Promise<string[]> {
  const text = await readFile(file, "utf8");
  const own = [...text.matchAll(/^ {4}(?:get )?(\w+)\(/gm)].map(([, name]) => name as string);
  const parent = /class \w+ extends (\w+)/.exec(text)?.[1];
  if (parent === undefined) return own;
  const source = new RegExp(`import {[^}]*\\b${parent}\\b[^}]*} from "(.+)\\.[jt]s"`).exec(text)?.[1];
  return [...own, ...(await declaredCalls(join(dirname(file), `${source}.d.ts`)))];
}
