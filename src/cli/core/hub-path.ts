/** Resolves model arguments with the SDK's resolver, this machine's settings and the user's Hugging Face token. */

import { existsSync } from "node:fs";
import { isHeadpondError } from "../../base/errors.ts";
import type { HubSettings } from "../../base/models/hub-settings.ts";
import { refuseQuantization } from "../../base/models/name.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import type { ResolvedModel, ResolveModelOptions } from "../../client/connect.ts";
import { type NamedPattern, pathFor, patternOfName } from "../../client/models/name-paths.ts";
import { hubSettingsOf } from "../../server/hub-settings.ts";
import type { Context } from "./context.ts";
import { userHubToken } from "./hub-token.ts";

const settingKeys = {
  root: "gateways.hubRoot",
  path: "hub.path",
  endpoint: "hub.endpoint",
  tokenFile: "hub.tokenFile",
  allow: "hub.allow",
  deny: "hub.deny",
} as const;

/** The Hub settings that are set on this machine. The masters' apply otherwise. */
export function localHubSettings(context: Context): Partial<HubSettings> {
  const { config, sources } = context.loadConfig();
  const entries = Object.entries(hubSettingsOf(config));
  return Object.fromEntries(entries.filter(([name]) => sources[settingKeys[name as keyof HubSettings]] !== "default"));
}

/** Resolves a path, `org/name[@revision]` or `hf://org/name[@revision]`. See `HeadpondClient.resolveModel`. */
export async function resolveModel(context: Context, word: string, { offline = false } = {}): Promise<ResolvedModel> {
  // A path needs no configuration.
  if (word.startsWith("/")) return { path: parsePath(word), source: "cluster" };
  const model = await context.client().resolveModel(word, resolveOptions(context, offline));
  if (model.warning !== undefined && !offline) context.output.note(`warning: ${model.warning}`);
  return model;
}

export async function modelPath(context: Context, word: string): Promise<Path> {
  return pathFor(await resolveModel(context, word), "load");
}

/** For commands that only inspect the cache: never contacts the Hub. */
export async function knownModelPath(context: Context, word: string): Promise<Path> {
  return pathFor(await resolveModel(context, word, { offline: true }), "cached");
}

/** For commands that change what is cached of all files. Throws `invalid` for a name with a quantization. */
export async function wholeModelPath(
  context: Context,
  word: string,
  { command, use }: { readonly command: string; readonly use: "load" | "cached" },
): Promise<Path> {
  const model = await resolveModel(context, word, { offline: use === "cached" });
  refuseQuantization(model.selection, command);
  return pathFor(model, use);
}

/** Like `knownModelPath`, but a model without `@revision` stands for all its commits. */
export async function allVersionsPath(context: Context, word: string): Promise<Path> {
  return pathFor(await resolveModel(context, word, { offline: true }), "versions");
}

/** For a command whose first argument is a model: points to `publish` if the user has named a local directory. */
export function publishHint(error: unknown, [word = ""]: readonly string[]): string | undefined {
  const isUnknown = isHeadpondError(error, "not-found") || (isHeadpondError(error, "invalid") && word.startsWith(".."));
  if (!isUnknown || word === "" || !existsSync(`${word}/`)) return undefined;
  return `to use the local directory, publish it first: ${shell`headpond publish ${word} ORG/NAME`}`;
}

export const baseHelp = "Between regions, send only the differences from this model, which the targets have cached";

/** Parses `--base`. An unknown name becomes a path too, and the plan reports it. */
export async function baseOfFlag(context: Context, word: unknown): Promise<{ readonly base?: Path }> {
  return typeof word === "string" ? { base: await knownModelPath(context, word) } : {};
}

/** Parses `--match`. */
export function modelPattern(context: Context, text: string): Promise<NamedPattern> {
  const onNote = (message: string): void => context.output.note(message);
  return patternOfName(context.client(), text, { ...resolveOptions(context, false), onNote });
}

function resolveOptions(context: Context, offline: boolean): ResolveModelOptions {
  const hubToken = offline ? undefined : userHubToken(process.env);
  const options = { hub: localHubSettings(context), signal: context.signal };
  return offline ? { ...options, offline } : { ...options, hubToken };
}
