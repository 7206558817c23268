/** Resolves model arguments with the SDK's resolver, this machine's settings and the user's Hugging Face token. */

import { readFileSync } from "node:fs";
import { homedir } from "node:os";
import { isHeadpondError } from "../../base/errors.ts";
import { directoryOfRepository } from "../../base/models/hub-layout.ts";
import { type HubSettings, hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import type { ResolvedModel } from "../../client/connect.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import { hubSettingsOf } from "../../server/hub-settings.ts";
import type { Context } from "./context.ts";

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
  const hubToken = offline ? undefined : userHubToken(process.env);
  const options = { offline, hub: localHubSettings(context), signal: context.signal };
  return context.client().resolveModel(word, { ...options, ...(hubToken === undefined ? {} : { hubToken }) });
}

export async function modelPath(context: Context, word: string): Promise<Path> {
  return (await resolveModel(context, word)).path;
}

/** For commands that only inspect or free the cache: never contacts the Hub. */
export async function knownModelPath(context: Context, word: string): Promise<Path> {
  return (await resolveModel(context, word, { offline: true })).path;
}

/** Like `knownModelPath`, but a Hub model without `@revision` stands for all its commits. */
export async function allVersionsPath(context: Context, word: string): Promise<Path> {
  const { path, repository = path, revision } = await resolveModel(context, word, { offline: true });
  return revision === undefined ? repository : path;
}

/** Parses `--match`. A name without wildcards is resolved like any model. Wildcards match Hub repositories only after `hf://`. */
export async function modelPattern(context: Context, text: string): Promise<PathPattern> {
  const word = text.trim();
  if (word.startsWith("/")) return PathPattern.parse(word, rootPath);
  const { hub } = await context.client().serverInfo({ signal: context.signal });
  const settings = { ...hubSettingsDefault, ...hub, ...localHubSettings(context) };
  const name = /^hf:\/\/(.*)$/is.exec(word)?.[1];
  const hasWildcard = /[*?]/.test(word);
  if (name !== undefined && hasWildcard) {
    return PathPattern.parse(directoryOfRepository({ kind: "model", name }), parsePath(settings.path));
  }
  const inCluster = name === undefined ? PathPattern.parse(word, parsePath(settings.root)) : undefined;
  if (inCluster !== undefined && hasWildcard) return inCluster;
  try {
    const { source, path, repository = path, revision = "main", commit } = await resolveModel(context, word);
    if (inCluster !== undefined && source !== "hub") return inCluster;
    context.output.note(`${word} matches ${revision === "main" ? "the Hub repository" : `the Hub's commit ${commit}`}`);
    return PathPattern.parse(revision === "main" ? repository : path, rootPath);
  } catch (error) {
    // A pattern may name a model before its first version is published.
    const isRefused =
      isHeadpondError(error) &&
      error.details?.["hubError"] !== undefined &&
      error.details["hubError"] !== "RepoNotFound";
    if (inCluster === undefined || isRefused || !isHeadpondError(error)) throw error;
    context.output.note(`${word} matches nothing yet: ${error.message}`);
    return inCluster;
  }
}

/** Finds the token as huggingface_hub does: `HF_TOKEN`, else the file of `hf auth login`. */
export function userHubToken(environment: NodeJS.ProcessEnv): string | undefined {
  const { HF_TOKEN, HUGGING_FACE_HUB_TOKEN, HF_TOKEN_PATH, HF_HOME, XDG_CACHE_HOME } = environment;
  let text = (HF_TOKEN || HUGGING_FACE_HUB_TOKEN || "").trim();
  try {
    const home = HF_HOME || `${XDG_CACHE_HOME || `${homedir()}/.cache`}/huggingface`;
    text ||= readFileSync(HF_TOKEN_PATH || `${home}/token`, "utf8").trim();
  } catch {
    return undefined;
  }
  // `HF_TOKEN` may hold a token of this cluster as well, which must not reach the Hub.
  return parseAuthorization({ authorization: `Bearer ${text}` }).hub;
}
