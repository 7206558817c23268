/**
 * `run` starts an inference engine on a cached model. It loads the files that the engine reads onto this machine's
 * worker, leases them, prepares the compile caches and a Hub cache with the model's name, and execs the engine.
 */

import { basename, join } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { marksModel } from "../../base/models/model-roots.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { ResolvedModel } from "../../client/connect.ts";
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
import { explainForeignOptions } from "../core/unknown-command.ts";
import { copyRepository } from "./copied-repository.ts";
import {
  companionWeights,
  directoryPlaceholder,
  optionValue,
  selectionOf,
  splitQuantization,
  withEnvironmentOptions,
  withModels,
} from "./engine-command.ts";
import { engineKey } from "./engine-key.ts";
import { newRunVariable } from "./engine-processes.ts";
import { type CachedModel, hubCacheEnvironment, isOnline, makeHubCache } from "./hub-cache.ts";
import { addLeaseHolder, type HandedLease, startLeaseHolder } from "./lease-holder.ts";
import { loadAndLease } from "./leased-model.ts";

type EngineModel = CachedModel & { readonly word: string; readonly path: Path };

type Start = {
  readonly context: Context;
  readonly flags: Flags;
  readonly argv: readonly string[];
  readonly worker: WorkerId;
  /** Those acquired so far. */
  readonly leases: HandedLease[];
};

const noteAfterMs = 3000;
const listingTimeoutMs = 10_000;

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
      "Another repository that the engine reads: an adapter, a draft model, a tokenizer or code (repeatable)",
      (word: string, before: readonly string[] | undefined) => [...(before ?? []), word],
    )
    .option("--no-artifacts", "Do not restore or save compile caches")
    .option("--engine <name>", "Engine and version for compile caches (default: the installed vLLM or SGLang)")
    .option("--gpu <name>", "GPU model for compile caches (default: this machine's)")
    .option("--layout <name>", "Parallel layout for compile caches (default: from the engine's options)")
    .option("--label <key=value...>", "Additional properties of compile caches, e.g. quantization=fp8");
  withCacheFlags(run).run<[string, readonly string[]]>(signal, async (context, flags, word, argv) => {
    const executable = findProgram(argv[0] ?? "");
    const start: Start = { context, flags, argv, worker: await findWorker(context), leases: [] };
    const runVariable = newRunVariable();
    const companions: EngineModel[] = [];
    let model: EngineModel;
    try {
      model = await provideMain(start, word);
      for (const other of (flags["with"] as string[] | undefined) ?? [])
        companions.push(await provideCompanion(start, other));
    } finally {
      // It also releases the leases if this process fails.
      if (start.leases.length > 0) startLeaseHolder(context, start.leases, runVariable);
    }
    const models = [model, ...companions];
    const cached = models.map(({ name, kind, commit, refs, directory }) => ({ name, kind, commit, refs, directory }));
    const hubCache = await makeHubCache(join(enginesDirectory(flags), "models"), cached, isOnline(process.env));
    if (isOnline(process.env)) warnOfMain(context, models);
    const owner = { model: model.path, commit: model.commit };
    const caches = flags["artifacts"] === false ? {} : await compileCaches(context, flags, executable, argv, owner);
    const given = { ...caches, ...process.env, HEADPOND_MODEL_DIR: model.directory, [runVariable]: "1" };
    return execEngine(context, executable, withModels(argv, models), hubCacheEnvironment(hubCache, given));
  });
  explainForeignOptions(run);
  addLeaseHolder(commands);
}

/** The masters may be restarting, so it waits, but a newcomer learns what it waits for. */
async function findWorker(context: Context): Promise<WorkerId> {
  const note = "headpond: waiting for the cluster; if there is none, start one with headpond up, or use --masters";
  const timer = context.clock.timer(noteAfterMs, () => context.output.note(note));
  return workerHere(context).finally(() => timer.clear());
}

async function provideMain(start: Start, word: string): Promise<EngineModel> {
  const { context, flags, argv } = start;
  const options = withEnvironmentOptions(argv, process.env);
  const resolved = await resolveModel(context, withRevision(splitQuantization(word).model, options));
  const { weights, include } = selectionOf(options, word, resolved.name);
  const patterns = [...((flags["include"] as string[] | undefined) ?? []), ...include];
  // An explicit `--weights` replaces what the engine's command names.
  const selection = selectionOfFlags(flags["weights"] === undefined ? { ...flags, include: patterns } : flags, weights);
  return lease(start, word, resolved, selection);
}

async function provideCompanion(start: Start, word: string): Promise<EngineModel> {
  const { context, flags, argv } = start;
  const resolved = await resolveModel(context, splitQuantization(word).model);
  const { name, path } = resolved;
  // An unknown or unreachable one is left to the load, which knows the cached versions and explains its errors.
  const listed = context.client().revision(path, "main", { signal: context.signal, timeoutMs: listingTimeoutMs });
  const revision = await listed.catch(() => undefined);
  const files = revision?.files ?? [];
  const kind = /^hf:\/\/(dataset|space)s\//i.exec(word.trim())?.[1]?.toLowerCase();
  const isModel = kind === undefined && (files.length === 0 || files.some(hasWeights));
  if (name === undefined || revision === undefined || isModel) {
    return lease(start, word, resolved, selectionOfFlags({}, companionWeights(argv, word, name)));
  }
  const directory = await copyRepository(context, revision, join(enginesDirectory(flags), "repositories"));
  return { word, path, name, kind, commit: resolved.commit ?? revision.commit, refs: refsOf(resolved), directory };
}

function hasWeights({ path }: { readonly path: string }): boolean {
  return marksModel(basename(path));
}

async function lease(
  { context, argv, worker, leases }: Start,
  word: string,
  resolved: ResolvedModel,
  selection: { readonly selection?: FileSelection },
): Promise<EngineModel> {
  const holder = `${basename(argv[0] ?? "")}, pid ${process.pid}`;
  const leased = await loadAndLease(context, resolved, { worker, holder, ...selection });
  if (leased.lease !== undefined) leases.push(leased.lease);
  const { path, directory, commit } = leased;
  return { word, path, name: resolved.name ?? nameOfDirectory(directory), commit, refs: refsOf(resolved), directory };
}

function refsOf({ revision }: ResolvedModel): readonly string[] {
  return revision === undefined ? [] : [revision];
}

/** An online client asks its endpoint what `main` is, and ignores the cache's reference. */
function warnOfMain({ output }: Context, models: readonly EngineModel[]): void {
  for (const { word, name, refs } of models) {
    if (!word.includes("@") || refs.includes("main")) continue;
    const remedy = `give the engine its revision, or ${directoryPlaceholder} in place of the name`;
    output.note(`headpond: warning: online, the engine reads the main branch of ${name}, not ${word}: ${remedy}`);
  }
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
