/**
 * Resolves a model argument: a path, a model name, or `hf://org/name[@revision]`. For the last it mounts the Hub with
 * the mirror's settings and returns the directory of that commit.
 */

import type { Config } from "../../base/config.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parseModelPath } from "../../base/models/aliases.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { HubError } from "../../gateway/hub/error.ts";
import { HubOrigin, type HubOriginSettings } from "../../gateway/hub/origin.ts";
import { parseHubUri } from "../../under-store/hub/uri.ts";
import type { Context } from "./context.ts";

/** Returns undefined if fetching from the Hub is turned off. */
export function hubOriginSettings(config: Config): HubOriginSettings | undefined {
  const endpoint = config["hub.endpoint"];
  const tokenFile = config["hub.tokenFile"];
  if (endpoint === undefined) return undefined;
  return {
    endpoint,
    path: config["hub.path"],
    allow: config["hub.allow"],
    deny: config["hub.deny"],
    ...(tokenFile === undefined ? {} : { tokenFile }),
  };
}

/** Resolves a path or a model name such as `acme/chat@prod`. Throws `invalid`. */
export function namedModel(context: Context, word: string): Path {
  // A path needs no configuration.
  return word.startsWith("/") ? parsePath(word) : parseModelPath(word, hubRootOf(context));
}

export function hubRootOf(context: Context): Path {
  return parsePath(context.loadConfig().config["gateways.hubRoot"]);
}

/** Throws `invalid` for a malformed argument, and `not-found` for a repository that the Hub does not have. */
export async function modelPath(context: Context, word: string): Promise<Path> {
  if (!/^hf:\/\//i.test(word)) return namedModel(context, word);
  const { repository, revision = "main" } = parseHubUri(word);
  if (repository === undefined) throw new HeadpondError("invalid", `${word} names no model: write hf://org/name`);
  const settings = hubOriginSettings(context.loadConfig().config);
  if (settings === undefined) {
    throw new HeadpondError("unsupported", `${word}: the setting hub.endpoint is off, nothing is taken from the Hub`);
  }
  const origin = new HubOrigin({ client: context.client(), settings, timeoutMs: context.timeoutMs });
  try {
    return (await origin.snapshot(repository, revision)).directory;
  } catch (error) {
    if (!(error instanceof HubError)) throw error;
    const codes = { 401: "unauthenticated", 403: "denied", 404: "not-found" } as const;
    throw new HeadpondError(codes[error.status as 401] ?? "unavailable", error.message, { cause: error });
  }
}
