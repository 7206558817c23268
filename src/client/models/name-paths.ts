/**
 * The path that a model's name stands for in each kind of request: a load means one commit, a listing all versions,
 * and a policy whatever the name will mean later. Commands, the JSON API and the Kubernetes components share these.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { commitPath, isAliasName, mainName, mayHaveAlias, splitCommitPath } from "../../base/models/aliases.ts";
import { directoryOfRepository } from "../../base/models/hub-layout.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { type NameUse, splitSpelledRevision } from "../../base/models/name.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { baseName, type Path, parsePath, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import type { ModelsApi } from "../api/models.ts";
import type { CallOptions } from "../master-calls.ts";
import {
  loadablePath,
  type NameClient,
  type ResolvedModel,
  type ResolveModelOptions,
  resolveModel,
} from "./resolve-name.ts";

export type NamedPath = { readonly path: Path; readonly selection?: FileSelection | undefined };
export type NamedPattern = { readonly pattern: PathPattern; readonly selection?: FileSelection | undefined };

type Options = Omit<ResolveModelOptions, "offline">;

export async function pathOfName(client: NameClient, name: string, use: NameUse, options: Options): Promise<NamedPath> {
  const model = await resolveModel(client, name, { ...options, offline: use !== "load" });
  return { path: pathFor(model, use), selection: model.selection };
}

export function pathFor(model: ResolvedModel, use: NameUse): Path {
  const { path, repository = path, revision } = model;
  if (use === "load") return loadablePath(model);
  if (use === "cached") return path;
  if (revision === undefined) return repository;
  return use === "versions" ? path : parsePath(`${repository}@${revision}`);
}

/** Adds the quantization of the names, if any, to the files that a request selects. Throws `invalid` if they differ. */
export function selectionOfNames(
  names: readonly { readonly selection?: FileSelection | undefined }[],
  given: FileSelection | undefined,
): { readonly selection?: FileSelection } {
  if (new Set(names.map(({ selection }) => selection?.weights?.toLowerCase())).size > 1) {
    throw new HeadpondError("invalid", "the models name different quantizations: give each a policy of its own");
  }
  const named = names[0]?.selection;
  return named === undefined && given === undefined ? {} : { selection: { ...named, ...given } };
}

/** The path that a policy matches: `main` is followed through all versions, and another revision stays where it is. */
export async function followedPath(
  client: Pick<ModelsApi, "revision">,
  model: ResolvedModel,
  call: CallOptions,
): Promise<Path> {
  const { repository, revision = "main" } = model;
  const path = loadablePath(model);
  if (splitCommitPath(path) !== undefined)
    throw new HeadpondError("unsupported", `a policy cannot follow the earlier commit ${path}: set an alias to it`);
  if (mayHaveAlias(path)) return (await client.revision(path, "main", call)).path;
  return revision === "main" ? (repository ?? path) : path;
}

/**
 * The alias that a name goes through, as `/models/acme/chat@prod`, or `…@main` for a name without a revision. Undefined
 * if no rollout can move the name: it is a version, a commit, another path or a repository of the Hub.
 */
export function movingAlias({ source, path, repository, name, revision }: ResolvedModel): Path | undefined {
  if (source === "hub") return undefined;
  const [, model = "", alias = ""] = /^(.+)@([^@]+)$/.exec(baseName(path)) ?? [];
  if (model !== "") return isAliasName(alias) ? path : undefined;
  if (repository === undefined || (revision ?? mainName) !== mainName) return undefined;
  const isSpelled = name !== undefined && splitSpelledRevision({ kind: "model", name }) !== undefined;
  return isSpelled ? undefined : parsePath(`${repository}@${mainName}`);
}

/** The path of the present content, after a check of its store. An alias remains only if it selects one of its path's commits. */
export async function currentPath(
  client: Pick<ModelsApi, "revision">,
  model: ResolvedModel,
  call: CallOptions,
): Promise<Path> {
  const path = loadablePath(model);
  if (model.version !== undefined && !mayHaveAlias(path)) return path;
  try {
    const found = await client.revision(path, "main", call);
    if (path.startsWith(`${found.path}@`)) return path;
    return found.current ? found.path : commitPath(found.path, found.commit);
  } catch (error) {
    // A cached model is usable while its store is down.
    if (isHeadpondError(error, "under-store") && (model.source === "hub" || !mayHaveAlias(path))) return path;
    throw error;
  }
}

/** Parses a pattern of a policy. A name without wildcards is resolved. Wildcards match Hub repositories only after `hf://`. */
export async function patternOfName(
  client: NameClient,
  text: string,
  { onNote, ...options }: Options & { readonly onNote?: (message: string) => void },
): Promise<NamedPattern> {
  const word = text.trim();
  if (word.startsWith("/")) return { pattern: PathPattern.parse(word, rootPath) };
  const { hubToken: _, hub: overrides, ...call } = options;
  const settings = { ...hubSettingsDefault, ...(await client.serverInfo(call)).hub, ...overrides };
  const name = /^hf:\/\/(.*)$/is.exec(word)?.[1];
  const hasWildcard = /[*?]/.test(word);
  if (name !== undefined && hasWildcard) {
    return { pattern: PathPattern.parse(directoryOfRepository({ kind: "model", name }), parsePath(settings.path)) };
  }
  const inCluster = name === undefined ? PathPattern.parse(word, parsePath(settings.root)) : undefined;
  if (inCluster !== undefined && hasWildcard) return { pattern: inCluster };
  try {
    const model = await resolveModel(client, word, options);
    const path = await followedPath(client, model, call);
    const { source, revision = "main", commit, selection } = model;
    const what = revision === "main" ? "the Hub repository" : `the Hub's commit ${commit}`;
    if (source === "hub" || path !== inCluster?.text) onNote?.(`${word} matches ${source === "hub" ? what : path}`);
    return { pattern: PathPattern.parse(path, rootPath), selection };
  } catch (error) {
    if (inCluster === undefined || !isHeadpondError(error)) throw error;
    const { hubError = "RepoNotFound" } = error.details ?? {};
    // A pattern may name a model before its first version is published. With a revision it would never match.
    if (hubError !== "RepoNotFound" || /[@:]/.test(word)) throw error;
    onNote?.(`${word} matches nothing yet: ${error.message}`);
    return { pattern: inCluster };
  }
}
