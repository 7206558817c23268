/**
 * `run` starts an inference engine on a cached model. It loads the files that the engine reads onto this machine's
 * worker, leases them, prepares the compile caches and a Hub cache with the model's name, and execs the engine.
 */

import { basename, join } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import type { ArtifactOwner } from "../artifacts/artifact-sets.ts";
import { enginesDirectory, prepareCompileCaches, withCacheFlags } from "../artifacts/compile-caches.ts";
import { type Environment, execEngine, findProgram } from "../artifacts/engine-process.ts";
import type { Flags } from "../artifacts/key-flags.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelHelp } from "../core/help.ts";
import { resolveModel } from "../core/hub-path.ts";
import { workerHere } from "../core/model-directory.ts";
import { selectionOfFlags, withSelectionFlags } from "../core/selection-flags.ts";
import {
  directoryPlaceholder,
  optionValue,
  selectionOf,
  splitQuantization,
  withEnvironmentOptions,
  withModels,
} from "./engine-command.ts";
import { engineKey } from "./engine-key.ts";
import { type CachedModel, hubCacheEnvironment, makeHubCache } from "./hub-cache.ts";
import { addLeaseHolder, startLeaseHolder } from "./lease-holder.ts";
import { type LeasedModel, loadAndLease } from "./leased-model.ts";

type EngineModel = CachedModel & { readonly word: string; readonly leased: LeasedModel };

export function addRun(commands: Commands): void {
  const { program, signal } = commands;
  const run = leaf(
    program,
    "run",
    "Start an inference engine on a cached model",
    "headpond run org/name -- vllm serve org/name",
    {
      details: `Loads the model onto this machine's worker, keeps it there until the engine exits, and shares compile caches. The engine finds the model under its Hub name, or at ${directoryPlaceholder} in its arguments. It replaces this process, so signals and the exit code are its own.`,
    },
  )
    .argument("<model>", modelHelp)
    .argument("<command...>", "The engine's command line, after --");
  withSelectionFlags(run, "auto")
    .option(
      "--with <model>",
      "Another model that the engine reads, e.g. an adapter or a draft model (repeatable)",
      (word: string, before: readonly string[] | undefined) => [...(before ?? []), word],
    )
    .option("--no-artifacts", "Do not restore or save compile caches")
    .option("--engine <name>", "Engine and version for compile caches (default: the installed vLLM or SGLang)")
    .option("--gpu <name>", "GPU model for compile caches (default: this machine's)")
    .option("--layout <name>", "Parallel layout for compile caches (default: from the engine's options)")
    .option("--label <key=value...>", "Additional properties of compile caches, e.g. quantization=fp8");
  withCacheFlags(run).run<[string, readonly string[]]>(signal, async (context, flags, word, argv) => {
    const executable = findProgram(argv[0] ?? "");
    const models: EngineModel[] = [];
    let model: EngineModel;
    try {
      model = await provide(context, argv, word, flags, models);
      for (const other of (flags["with"] as string[] | undefined) ?? [])
        await provide(context, argv, other, {}, models);
    } finally {
      // It also releases the leases if this process fails.
      const leases = models.flatMap(({ leased }) => leased.lease ?? []);
      if (leases.length > 0) startLeaseHolder(context, leases);
    }
    const cached = models.map(({ name, commit, refs, directory }) => ({ name, commit, refs, directory }));
    const hubCache = await makeHubCache(join(enginesDirectory(flags), "models"), cached);
    const owner = { model: model.leased.path, commit: model.commit };
    const caches = flags["artifacts"] === false ? {} : await compileCaches(context, flags, executable, argv, owner);
    const given = { ...caches, ...process.env, HEADPOND_MODEL_DIR: model.directory };
    return execEngine(context, executable, withModels(argv, models), hubCacheEnvironment(hubCache, given));
  });
  addLeaseHolder(commands);
}

/** Loads and leases a model, and appends it to `models`. The engine's options apply only to the first. */
async function provide(
  context: Context,
  argv: readonly string[],
  word: string,
  flags: Flags,
  models: EngineModel[],
): Promise<EngineModel> {
  const options = models.length === 0 ? withEnvironmentOptions(argv, process.env) : [];
  const worker = await workerHere(context);
  const resolved = await resolveModel(context, withRevision(splitQuantization(word).model, options));
  const { weights, include } = selectionOf(options, word, resolved.name);
  const patterns = [...((flags["include"] as string[] | undefined) ?? []), ...include];
  // An explicit `--weights` replaces what the engine's command names.
  const selection = selectionOfFlags(flags["weights"] === undefined ? { ...flags, include: patterns } : flags, weights);
  const holder = `${basename(argv[0] ?? "")}, pid ${process.pid}`;
  const leased = await loadAndLease(context, resolved, { worker, holder, ...selection });
  const { directory, commit } = leased;
  const name = resolved.name ?? nameOfDirectory(directory);
  const model = {
    word,
    name,
    commit,
    refs: resolved.revision === undefined ? [] : [resolved.revision],
    directory,
    leased,
  };
  const twin = models.find((other) => other.name === name);
  models.push(model);
  if (twin === undefined) return model;
  throw new HeadpondError(
    "invalid",
    `${twin.word} and ${word} are both named ${name}: an engine finds only one version by name`,
  );
}

/** The engine's `--revision` chooses the version, because it would not find any other. */
function withRevision(model: string, argv: readonly string[]): string {
  const revision = optionValue(argv, ["--revision"]);
  if (revision === undefined || model.endsWith(`@${revision}`)) return model;
  if (!model.includes("@") && !model.startsWith("/")) return `${model}@${revision}`;
  throw new HeadpondError("invalid", `the engine's --revision ${revision} conflicts with ${model}: remove that option`);
}

/** `org/name` of an export directory, which may be that of a version such as `org/name/v12`. */
function nameOfDirectory(directory: string): string {
  const names = directory.split("/");
  return names
    .slice(names.lastIndexOf(".versions") + 1, -1)
    .slice(0, 2)
    .join("/");
}

/** Leaves the engine's own cache directories in place if nothing can be shared. */
async function compileCaches(
  context: Context,
  flags: Flags,
  executable: string,
  argv: readonly string[],
  owner: ArtifactOwner,
): Promise<Environment> {
  const root = parsePath(context.loadConfig().config["artifacts.path"]);
  try {
    const key = await engineKey(flags, executable, argv);
    if (key === undefined) return {};
    await context.client().stat(root, { signal: context.signal });
    return await prepareCompileCaches(context, flags, argv, async () => ({ owner, key }));
  } catch (error) {
    if (!(error instanceof HeadpondError) || context.signal.aborted) throw error;
    const why = error.code === "not-found" ? `mount a writable store at ${root}` : error.message;
    context.output.note(`headpond: compile caches are not shared: ${why}`);
    return {};
  }
}
