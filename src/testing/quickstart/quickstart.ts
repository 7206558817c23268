/**
 * The quickstart: starts a master and three workers on loopback, loads a model onto every worker, reads it back through
 * the Hugging Face mirror and plain HTTP, and compares digests with the source.
 *
 * By default it takes a small model from the Hub, and generates weights if it cannot. `--hub org/name` takes another
 * model, `--model DIR` your own, and `--keep` leaves the cluster running.
 */

import { mkdir } from "node:fs/promises";
import { join, relative, resolve } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { loadConfig } from "../../base/config-loader.ts";
import { chooseWeights } from "../../base/models/weight-formats.ts";
import { formatBytes } from "../../base/units.ts";
import { compare, digestOverHttp, digestsOfHub, digestTree, type FileDigest } from "./digests.ts";
import { type Fleet, say, showResult, step, withFleet, workerCount } from "./fleet.ts";
import { generateModel, hubModel, ownModel, type QuickstartModel, whyNoHub } from "./model.ts";
import { downloadWithStockClient } from "./stock-client.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));

const hubIsOff = "HEADPOND_HUB_ENDPOINT is off";

type Options = { readonly cache: string; readonly keep: boolean };

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: { keep: { type: "boolean" }, model: { type: "string" }, hub: { type: "string" } },
  });
  const options = { cache: join(root, ".cache", "quickstart"), keep: values.keep === true };
  await mkdir(options.cache, { recursive: true });
  // npm runs scripts in the package's directory, and says where it was called.
  const here = process.env["INIT_CWD"] ?? process.cwd();
  if (values.model !== undefined) return runFromDirectory(ownModel(resolve(here, values.model)), options);
  const hub = loadConfig({ environment: process.env }).config["hub.endpoint"];
  if (values.hub !== undefined) {
    if (hub === undefined) throw new Error(`${hubIsOff}: there is no Hub to take a model from`);
    return runFromHub(hub, values.hub.replace(/^hf:\/\//, ""), options);
  }
  const problem = hub === undefined ? hubIsOff : await whyNoHub(hub);
  if (hub !== undefined && problem === undefined) return runFromHub(hub, hubModel, options);
  say(`No model from the Hub: ${problem}`);
  say("Using generated weights instead. They are random numbers, which no engine can serve.");
  return runFromDirectory(await generateModel(join(options.cache, "generated")), options);
}

async function runFromDirectory({ name, directory }: QuickstartModel, options: Options): Promise<void> {
  const files = await digestTree(directory);
  if (files.length === 0) throw new Error(`${directory} has no files: name the directory of a model`);
  say(`Model ${name}: ${sizeOf(files)}, in ${relative(process.cwd(), directory) || "."}`);
  const beganMs = performance.now();
  await withFleet({ hub: undefined }, async (fleet) => {
    step("Mount the directory as an under store");
    // The Hub's own cache shows a model as links to files that lie elsewhere.
    const uri = pathToFileURL(directory).href;
    await fleet.headpond("mount", `/models/${name}`, uri, "--read-only", "--option", "links=all");
    step("Load the model onto every worker");
    await fleet.headpond("load", `/models/${name}`, "--to", "all");
    await fleet.headpond("models", "ls");
    await readBack(fleet, { name, path: `/models/${name}`, files, cache: options.cache });
    await showResult(fleet, { ...options, beganMs, verified: verified(files), next: nextCommands(fleet, name) });
  });
}

async function runFromHub(hub: string, name: string, options: Options): Promise<void> {
  const beganMs = performance.now();
  await withFleet({ hub }, async (fleet) => {
    step(`Load ${name} from ${hub} onto every worker: each byte is fetched once`);
    // Repositories often have the same weights in several formats.
    await fleet.headpond("load", `hf://${name}`, "--to", "all", "--weights", "auto");
    await fleet.headpond("models", "ls");
    const listed = await digestsOfHub(fleet.workers[0]?.hf ?? "", name);
    const chosen = chooseWeights(
      listed.map(({ path }) => path),
      { format: "auto" },
    );
    const files = listed.filter(({ path }) => chosen.includes(path));
    const { path } = await fleet.lastJob();
    await readBack(fleet, { name, path, files, cache: options.cache });
    await showResult(fleet, { ...options, beganMs, verified: verified(files), next: nextCommands(fleet, name) });
  });
}

type Loaded = {
  readonly name: string;
  readonly path: string;
  readonly files: readonly FileDigest[];
  readonly cache: string;
};

async function readBack(fleet: Fleet, { name, path, files, cache }: Loaded): Promise<void> {
  step("Read it back with a stock Hugging Face client and over plain HTTP, and compare digests with the source");
  const endpoint = fleet.workers[0]?.hf ?? "";
  const target = join(fleet.directory, "downloaded");
  const client = await downloadWithStockClient({
    cache,
    endpoint,
    name,
    target,
    paths: files.map((file) => file.path),
  });
  const equal = `${files.length} files, equal to the source`;
  compare(files, await digestTree(target, files), client);
  say(`  ${client}: ${equal}`);
  for (const worker of fleet.workers) {
    compare(files, await digestOverHttp(`${worker.files}${path}`, files), `HTTP from ${worker.name}`);
    say(`  HTTP from ${worker.name}: ${equal}`);
  }
}

function nextCommands({ workers }: Fleet, name: string): readonly string[] {
  return ["node bin/headpond models ls", `HF_ENDPOINT=${workers[0]?.hf} hf download ${name} config.json`];
}

function verified(files: readonly FileDigest[]): string {
  return `${files.length} files x ${workerCount + 1} copies, digests equal`;
}

function sizeOf(files: readonly FileDigest[]): string {
  return `${files.length} files, ${formatBytes(files.reduce((sum, file) => sum + file.sizeBytes, 0))}`;
}

try {
  await main();
} catch (error) {
  process.stderr.write(`quickstart: ${(error as Error).message}\n`);
  process.exitCode = 1;
}
