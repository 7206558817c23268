/**
 * `run` starts an inference engine on a cached model. It loads the files that the engine reads onto this machine's
 * worker, leases them, prepares the compile caches, a Hub cache and a mirror with the model's name, and execs the engine.
 * An engine that waits for its weights by itself starts during the load (early-start.ts).
 */

import { join } from "node:path";
import { Option } from "commander";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { directoryOfRepository, snapshotPath } from "../../base/models/hub-layout.ts";
import { parsePath } from "../../base/path.ts";
import { isFullDisk } from "../../io/disk/disk.ts";
import {
  enginesDirectory,
  localCompileCaches,
  prepareCompileCaches,
  withCacheFlags,
} from "../artifacts/compile-caches.ts";
import { type Environment, execEngine, findProgram } from "../artifacts/engine-process.ts";
import { type Commands, leaf } from "../core/command.ts";
import { modelHelp } from "../core/help.ts";
import { publishHint } from "../core/hub-path.ts";
import { withSelectionFlags } from "../core/selection-flags.ts";
import { explainForeignOptions } from "../core/unknown-command.ts";
import { type HandedLoad, waitsForWeights, withOwnLocks } from "./early-start.ts";
import { directoryPlaceholder, withModels, withVersionedName } from "./engine-command.ts";
import { readEngineConfig } from "./engine-config.ts";
import { engineEnvironment, hubModeOf } from "./engine-environment.ts";
import { engineKey } from "./engine-key.ts";
import {
  companionSource,
  companionsOf,
  type EngineModel,
  holderOf,
  mainSource,
  providePlainAdapters,
  type Start,
} from "./engine-models.ts";
import { newRunVariable } from "./engine-processes.ts";
import { startLeaseHolder, type WatchedStart } from "./handover.ts";
import { ownHubCache, sharedHubCache } from "./hub-cache.ts";
import { installedKernels } from "./installed-kernels.ts";
import { detachSnapshot, readLaunch } from "./reload/engine-child.ts";
import { withGate } from "./reload/gate.ts";
import { sharesByName, withConfig, withoutAdapters } from "./reload/vllm-command.ts";
import { RunDirectory } from "./run-directory.ts";
import { watchedStart } from "./start-reports.ts";
import { ModelProvider } from "./without-masters.ts";

export function addRun(commands: Commands): void {
  const { program, signal } = commands;
  const run = leaf(
    program,
    "run",
    "Start an inference engine on a cached model",
    "headpond run org/name -- vllm serve org/name",
    {
      details: `Loads the model onto this machine's worker, keeps it there until the engine exits, and shares compile caches. vLLM, SGLang and transformers serve start during the load. The engine finds the model under its Hub name, or at ${directoryPlaceholder} in its arguments. What it downloads later, such as adapters, comes through the cluster and is kept too. The engine replaces run, so signals and the exit code are the engine's. With --reload, run stays, supervises vLLM and gives it each version that the alias moves to.`,
    },
  )
    .argument("<model>", modelHelp)
    .argument("<command...>", "The engine's command line, after --");
  withSelectionFlags(run, "auto")
    .option(
      "--with <model>",
      "Another repository to provide before the start, with its own selection after ?, e.g. 'org/base?weights=none' (repeatable)",
      (word: string, before: readonly string[] | undefined) => [...(before ?? []), word],
    )
    .option(
      "--reload",
      "Follow the aliases of the model and of --lora-modules: reload vLLM's weights, or restart it if more has changed. Needs VLLM_SERVER_DEV_MODE=1",
    )
    .option(
      "--drain-timeout <duration>",
      "With --reload: abort requests that delay a switch for this long (default: 10m)",
    )
    .option(
      "--reload-timeout <duration>",
      "With --reload: a reload, a start or a silent engine has failed after this long (default: 10m, or 1.5 times the longest start)",
    )
    .addOption(new Option("--supervised", "Start the engine on the models that --reload has leased").hideHelp())
    .option("--no-artifacts", "Do not restore or save compile caches")
    .option("--engine <name>", "Engine and version for compile caches (default: the installed vLLM or SGLang)")
    .option("--gpu <name>", "GPU model for compile caches (default: this machine's)")
    .option("--layout <name>", "Parallel layout for compile caches (default: from the engine's options)")
    .option("--label <key=value...>", "Additional properties of compile caches, e.g. quantization=fp8");
  run.hintOnError(publishHint);
  withCacheFlags(run).run<[string, readonly string[]]>(signal, async (context, flags, word, argv) => {
    const executable = findProgram(argv[0] ?? "");
    const launch = flags["supervised"] === true ? readLaunch() : undefined;
    if (flags["reload"] !== true && (flags["drainTimeout"] ?? flags["reloadTimeout"]) !== undefined)
      throw new HeadpondError("invalid", "--drain-timeout and --reload-timeout need --reload");
    if (flags["reload"] === true && launch === undefined)
      return (await import("./reload/run-reloading.ts")).runReloading(context, flags, word, argv);
    const companions = launch === undefined ? companionsOf(flags, word, argv) : [];
    const start: Omit<Start, "worker"> = {
      context,
      flags,
      argv,
      startedMs: context.clock.monotonicMs(),
      holder: holderOf(argv),
      leases: [],
    };
    const provider = new ModelProvider(start, launch?.worker);
    const read = readEngineConfig(argv);
    // The engine itself reports a file that it cannot read.
    const config = read instanceof HeadpondError ? {} : read;
    const versioned = (main: EngineModel): EngineModel[] => (sharesByName(argv, config) ? [underCommit(main)] : []);
    const isEarly = !(read instanceof HeadpondError) && waitsForWeights(argv, withConfig(argv, config), process.env);
    const runVariable = newRunVariable();
    const files = new RunDirectory(enginesDirectory(flags), (message) => context.output.note(message));
    let models: [EngineModel, ...EngineModel[]];
    let hub: Awaited<ReturnType<typeof prepareHub>> | undefined;
    let endpoint: string | undefined;
    let load: HandedLoad | undefined;
    let watched: WatchedStart | undefined;
    try {
      models =
        launch === undefined ? [await provider.provide(await mainSource(start, word, isEarly))] : [...launch.models];
      for (const companion of companions) models.push(await provider.provide(await companionSource(start, companion)));
      models.push(
        ...(await providePlainAdapters(start, models, (each) => provider.provide(each, { isOptional: true }))),
      );
      const placed = { ...start, worker: await provider.worker };
      hub = await files.write((directory) => prepareHub(placed, [...models, ...versioned(models[0])], directory));
      ({ load } = models[0]);
      if (launch === undefined) watched = watchedStart(placed, models[0]);
    } finally {
      // It also releases the leases if this process fails.
      const handover = { runVariable, leases: start.leases, mirror: hub?.mirror, load, watched };
      if (start.leases.length > 0 || hub?.mirror !== undefined)
        endpoint = await files.write((directory) => startLeaseHolder(context, directory, handover));
    }
    const [main, ...others] = models;
    const directory =
      hub.mirror?.named[0]?.detached ??
      main.directory ??
      snapshotPath(join(hub.cache, directoryOfRepository(main)), main.commit);
    if (hubModeOf(process.env) === "offline") endpoint = undefined;
    const caches = flags["artifacts"] === false ? {} : await compileCaches(start, provider, executable, models);
    const given = { ...caches, ...process.env, HEADPOND_MODEL_DIR: directory, [runVariable]: "1" };
    const environment = engineEnvironment({ ...hub, endpoint }, given);
    const words = withModels(withoutAdapters(argv, launch?.laterAdapters ?? []), [{ ...main, directory }, ...others]);
    const named = versioned(main).map((each) => withVersionedName(words, each, withConfig(argv, config)));
    const filled = named[0] ?? words;
    const command = withGate(load === undefined ? filled : withOwnLocks(filled, hub.cache), environment, launch?.gate);
    return execEngine(context, executable, command.argv, command.environment);
  });
  explainForeignOptions(run);
}

/** The model under a name with its commit, for an engine that shares caches which would confuse its versions. */
function underCommit(main: EngineModel): EngineModel {
  return { ...main, word: main.name, name: `${main.name}.at.${main.commit.slice(0, 12)}` };
}

/** Builds the cache of links, and plans the mirror unless the engine is to stay offline. */
async function prepareHub({ worker, holder, flags }: Start, all: readonly EngineModel[], directory: string) {
  const models = all.filter(({ isPassedByPath }) => !isPassedByPath);
  const root = join(directory, "models");
  const kernels = await installedKernels(process.env);
  // The `kernels` library looks in one cache, and named kernels are in the run's.
  const kernelsCache = models.some(({ kind }) => kind === "kernel") ? undefined : kernels?.cache;
  // `--reload` changes the links, so it cannot share them.
  if (hubModeOf(process.env) === "offline" && flags["reload"] !== true)
    return { cache: await sharedHubCache(root, models), kernelsCache, mirror: undefined };
  const cache = await ownHubCache(root, models);
  const [main] = models;
  if (main !== undefined && flags["reload"] === true)
    models[0] = { ...main, detached: await detachSnapshot(cache.path, main) };
  const mirror = { cache, named: [...models, ...(kernels?.versions ?? [])], worker, holder };
  return { cache: cache.path, kernelsCache, mirror };
}

/** Leaves the engine's own cache directories in place if nothing can be shared. */
async function compileCaches(
  { context, flags, argv }: Omit<Start, "worker">,
  provider: ModelProvider,
  executable: string,
  models: readonly [EngineModel, ...EngineModel[]],
): Promise<Environment> {
  const root = parsePath(context.loadConfig().config["artifacts.path"]);
  try {
    const wanted = await engineKey(context, flags, executable, argv, models);
    if (wanted === undefined) return {};
    if (!(await provider.hasLeader())) return localCompileCaches(flags, wanted);
    await context.client().stat(root, { signal: context.signal });
    return await prepareCompileCaches(context, flags, argv, async () => wanted);
  } catch (error) {
    if (!(error instanceof HeadpondError || isFullDisk(error)) || context.signal.aborted) throw error;
    const { code, message } = toHeadpondError(error);
    const why = code === "not-found" ? `mount a writable store at ${root}` : message;
    context.output.note(`headpond: compile caches are not shared: ${why}`);
    return {};
  }
}
