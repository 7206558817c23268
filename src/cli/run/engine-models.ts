/** Provides the repositories that `run` names: it leases those with weights on the worker, and copies the others. */

import { existsSync } from "node:fs";
import { basename, join } from "node:path";
import { defined } from "../../base/defined.ts";
import { HeadpondError, messageOf } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { versionOfPath } from "../../base/models/hub-layout.ts";
import { type HubRepository, repositoryKinds } from "../../base/models/hub-uri.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import { commitPattern, parseModelName, splitQuantization } from "../../base/models/name.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import type { ModelDirectory, ResolvedModel } from "../../client/connect.ts";
import { statIfExists } from "../../client/models/hub-mount.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { AskedStart } from "../../rpc/worker-service.ts";
import { enginesDirectory } from "../artifacts/compile-caches.ts";
import type { Flags } from "../artifacts/key-flags.ts";
import type { Context } from "../core/context.ts";
import { resolveModel } from "../core/hub-path.ts";
import { userHubToken } from "../core/hub-token.ts";
import { selectionOfFlags } from "../core/selection-flags.ts";
import { type Companion, companionSelection, parseCompanion } from "./companion.ts";
import { copiedBytesMax, copyRepository, sizeOf } from "./copied-repository.ts";
import type { HandedLoad } from "./early-start.ts";
import {
  adaptersByPath,
  companionWeights,
  impliedCompanions,
  namesModel,
  optionValue,
  selectionOf,
  withEnvironmentOptions,
} from "./engine-command.ts";
import { hubModeOf } from "./engine-environment.ts";
import type { HandedLease } from "./handover.ts";
import { loadAndLease } from "./leased-model.ts";

export type EngineModel = NamedRepository & {
  /** How the user wrote it. */
  readonly word: string;
  readonly source: { readonly path: Path };
  /** The engine gets this adapter's directory, which never changes. Its name stays free for later versions. */
  readonly isPassedByPath?: boolean;
  /** Set together with `loading`. */
  readonly load?: HandedLoad;
};

export type Start = {
  readonly context: Context;
  readonly flags: Flags;
  readonly argv: readonly string[];
  /** Monotonic. */
  readonly startedMs: number;
  readonly worker: WorkerId;
  /** Describes the engine in the list of leases. */
  readonly holder: string;
  /** Those acquired so far. */
  readonly leases: HandedLease[];
};

/** A model of a start: what can be said without the masters, and how to provide it with them. */
export type Source = Pick<EngineModel, "word" | "isPassedByPath"> & {
  readonly asked: AskedStart;
  readonly provide: (start: Start) => Promise<EngineModel>;
};

type Command = Omit<Start, "worker">;

const listingTimeoutMs = 10_000;

export function holderOf(argv: readonly string[]): string {
  return `${basename(argv[0] ?? "")}, pid ${process.pid}`;
}

/** Those of `--with`, and those that only the engine's arguments name. Throws `invalid`. */
export function companionsOf(flags: Flags, word: string, argv: readonly string[]): Companion[] {
  const given = ((flags["with"] as string[] | undefined) ?? []).map(parseCompanion);
  const known = new Set([word, ...given.map((each) => each.word)].map((each) => splitQuantization(each).model));
  const implied = impliedCompanions(argv).filter(
    (each) => !known.has(splitQuantization(each).model) && !existsSync(each),
  );
  const adapters = adaptersByPath(argv);
  return [...given, ...implied.map((each) => ({ word: each, isPassedByPath: adapters.includes(each) }))];
}

/** `isEarly`: the engine can start during the load. */
export async function mainSource(command: Command, word: string, isEarly = false): Promise<Source> {
  const { model, quantization } = splitQuantization(word);
  const versioned = withRevision(model, withEnvironmentOptions(command.argv, process.env));
  const written = quantization === undefined ? versioned : `${versioned}:${quantization}`;
  const asked = await askedStart(command, written, (name) => mainSelection(command, word, name));
  return { word, asked, provide: (start) => provideMain(start, word, asked, isEarly) };
}

export async function companionSource(command: Command, companion: Companion): Promise<Source> {
  const { word, isPassedByPath } = companion;
  const selectionFor = (name: string | undefined) =>
    companionSelection(companion, companionWeights(command.argv, word, name));
  const asked = await askedStart(command, word, selectionFor);
  return { word, ...defined({ isPassedByPath }), asked, provide: (start) => provideCompanion(start, companion, asked) };
}

async function provideMain(start: Start, written: string, asked: AskedStart, isEarly: boolean): Promise<EngineModel> {
  const { context, argv } = start;
  const word = await unambiguous(context, written);
  const options = withEnvironmentOptions(argv, process.env);
  const resolved = await resolveModel(context, withRevision(splitQuantization(word).model, options));
  const selection = mainSelection(start, word, resolved.name);
  return lease(start, word, resolved, selection, asked, isEarly && namesModel(argv, [word, resolved.name]));
}

/**
 * Fixes the versions of the adapters that the engine's arguments give by a plain name, such as `sql=acme/sql`. The
 * engine can fetch those by itself, so a failure is only reported.
 */
export async function providePlainAdapters(
  command: Command,
  models: readonly EngineModel[],
  provide: (source: Source) => Promise<EngineModel>,
): Promise<EngineModel[]> {
  const { context, argv } = command;
  // The name may mean a repository of the engine's own Hub.
  if (hubModeOf(process.env) === "open") return [];
  const fixed = new Set(models.flatMap(({ word, name, isPassedByPath }) => (isPassedByPath ? word : [word, name])));
  const provided: EngineModel[] = [];
  for (const word of adaptersByPath(argv).filter((each) => !fixed.has(each) && !existsSync(each))) {
    try {
      provided.push(await provide(await companionSource(command, { word, isPassedByPath: true })));
    } catch (error) {
      if (context.signal.aborted) throw error;
      context.output.note(`headpond: the engine must fetch ${word} by itself: ${messageOf(error)}`);
    }
  }
  return provided;
}

async function provideCompanion(start: Start, companion: Companion, asked: AskedStart): Promise<EngineModel> {
  const model = await leaseOrCopy(start, companion, asked);
  return companion.isPassedByPath && model.directory !== undefined ? { ...model, isPassedByPath: true } : model;
}

/** The model of a lease that the worker has granted alone. */
export function modelOfNode({ word, isPassedByPath, asked }: Source, leased: ModelDirectory): EngineModel {
  const named = parseModelName(asked.model);
  const { revision, repository } = named.kind === "repository" ? named : {};
  // A directory may record another commit than the cluster's.
  const commit = revision !== undefined && commitPattern.test(revision) ? revision : leased.commit;
  const resolved = { ...defined({ name: repository?.name, revision }), commit, version: leased.commit };
  return { ...leasedModel(word, resolved, { ...leased, commit }, asked.selection), ...defined({ isPassedByPath }) };
}

async function askedStart(
  { context }: Command,
  model: string,
  selectionFor: (name: string | undefined) => FileSelection | undefined,
): Promise<AskedStart> {
  const named = parseModelName(model);
  const selection = selectionFor(named.kind === "repository" ? named.repository.name : undefined);
  const token = context.token();
  const secrets = [typeof token === "function" ? await token() : token, userHubToken(process.env)];
  return { caller: digestHex("sha256", JSON.stringify(["start", ...secrets])), model, ...defined({ selection }) };
}

function mainSelection({ flags, argv }: Command, word: string, name: string | undefined): FileSelection | undefined {
  const { weights, include } = selectionOf(withEnvironmentOptions(argv, process.env), word, name);
  const patterns = [...((flags["include"] as string[] | undefined) ?? []), ...include];
  // An explicit `--weights` replaces what the engine's command names.
  return selectionOfFlags(flags["weights"] === undefined ? { ...flags, include: patterns } : flags, weights).selection;
}

async function leaseOrCopy(start: Start, companion: Companion, asked: AskedStart): Promise<EngineModel> {
  const { context, flags, argv } = start;
  const word = await unambiguous(context, companion.word);
  const resolved = await resolveModel(context, splitQuantization(word).model);
  const repository = repositoryOf(word, resolved);
  const isOfModels = (repository?.kind ?? "model") === "model";
  const selection = companionSelection(companion, isOfModels ? companionWeights(argv, word, resolved.name) : "all");
  // An unknown or unreachable one is left to the load, which knows the cached versions and explains its errors.
  const listed = context
    .client()
    .revision(resolved.path, "main", { signal: context.signal, timeoutMs: listingTimeoutMs });
  const revision = await listed.catch(() => undefined);
  if (repository === undefined || !revision?.files.length) return lease(start, word, resolved, selection, asked);
  const selected = new Set(
    selectFiles(
      revision.files.map(({ path }) => path),
      selection ?? {},
    ),
  );
  if (isOfModels && [...selected].some(isWeightsName)) return lease(start, word, resolved, selection, asked);
  const files = revision.files.filter(({ path }) => selected.has(path));
  if (files.length === 0) throw new HeadpondError("not-found", `--with ${word}: none of its files is selected`);
  // The run's mirror serves a large one from the cluster.
  const isCopied = sizeOf(files) <= copiedBytesMax || hubModeOf(process.env) === "offline";
  const root = join(enginesDirectory(flags), "repositories");
  return {
    word,
    ...repository,
    commit: resolved.commit ?? revision.commit,
    refs: refsOf(resolved),
    selection,
    source: { path: revision.path, version: revision.commit },
    directory: isCopied ? await copyRepository(context, { ...revision, files }, root) : undefined,
  };
}

async function lease(
  { context, worker, holder, leases, startedMs }: Start,
  word: string,
  resolved: ResolvedModel,
  selection: FileSelection | undefined,
  start: AskedStart,
  isEarly = false,
): Promise<EngineModel> {
  const leased = await loadAndLease(context, resolved, { worker, holder, selection, startedMs, start, isEarly });
  if ("job" in leased) {
    const { model, listing } = leased;
    const source = { path: listing.path, version: listing.commit };
    const { name, commit } = model;
    return {
      word,
      kind: "model",
      name,
      commit,
      refs: refsOf(resolved),
      source,
      selection,
      loading: listing,
      load: leased,
    };
  }
  leases.push(leased.lease);
  return leasedModel(word, resolved, leased, selection);
}

function leasedModel(
  word: string,
  resolved: Pick<ResolvedModel, "name" | "revision" | "commit" | "version">,
  { path, directory, commit }: ModelDirectory,
  selection: FileSelection | undefined,
): EngineModel {
  // The directory may be that of a version, such as `org/name/v12`.
  const name = resolved.name ?? (versionOfPath(directory)?.name ?? "").split("/").slice(0, 2).join("/");
  const source = { path, version: (commit === resolved.commit && resolved.version) || commit };
  return { word, kind: "model", name, commit, refs: refsOf(resolved), directory, source, selection };
}

/** A directory such as `library/llama3:8b` becomes its path, in which a colon is not taken for a quantization. */
async function unambiguous(context: Context, word: string): Promise<string> {
  if (splitQuantization(word).quantization === undefined) return word;
  const { path, name } = await resolveModel(context, word, { offline: true });
  if (name !== undefined) return word;
  const status = await statIfExists(context.client(), path, { signal: context.signal, timeoutMs: listingTimeoutMs })
    // The load of the model without the quantization reports these errors, if they apply to it.
    .catch(() => undefined);
  return status === undefined ? word : path;
}

/** A path names a repository if it is one of the mirror's, such as `/datasets/org/name`. */
function repositoryOf(word: string, { path }: ResolvedModel): HubRepository | undefined {
  const named = parseModelName(word);
  if (named.kind === "repository") return named.repository;
  const [, plural, name] = /^\/(\w+)\/([^/]+\/[^/@]+)/.exec(path) ?? [];
  const kind = repositoryKinds.find((each) => plural === `${each}s`);
  return kind === undefined || name === undefined ? undefined : { kind, name };
}

function refsOf({ revision }: Pick<ResolvedModel, "revision">): readonly string[] {
  return revision === undefined ? [] : [revision];
}

/** The engine's `--revision` chooses the version, so that it is the one that is loaded. */
function withRevision(model: string, argv: readonly string[]): string {
  const revision = optionValue(argv, ["--revision"]);
  if (revision === undefined || model.endsWith(`@${revision}`)) return model;
  if (!model.includes("@") && !model.startsWith("/")) return `${model}@${revision}`;
  throw new HeadpondError("invalid", `the engine's --revision ${revision} conflicts with ${model}: remove that option`);
}
