/** Finds and checks the model directory that a name given to `publish` means. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { isRepositoryNamePart } from "../../base/models/hub-uri.ts";
import { isVersionName } from "../../base/models/version-names.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, parsePath, relativePath } from "../../base/path.ts";
import type { ServerInfo } from "../../rpc/master/administration.ts";
import type { ModelsApi } from "../api/models.ts";
import type { ListOptions } from "../api/namespace.ts";
import type { CallOptions } from "../master-calls.ts";
import { statIfExists } from "./hub-mount.ts";

export type PublisherClient = Pick<
  ModelsApi,
  | "stat"
  | "list"
  | "write"
  | "remove"
  | "setAttributes"
  | "revision"
  | "open"
  | "sync"
  | "checkManifest"
  | "copyInStore"
  | "storedObject"
> & {
  serverInfo(options: CallOptions): Promise<ServerInfo>;
};

export type PublishTarget = { readonly model: Path; readonly version: string | undefined };

/** `name` is `org/name`, `org/name@VERSION` or a path. Throws `invalid`. */
export async function publishTarget(client: PublisherClient, name: string, call: CallOptions): Promise<PublishTarget> {
  const { hub = hubSettingsDefault } = await client.serverInfo(call);
  const root = parsePath(hub.root);
  const target = parseTarget(name, root);
  if (name.trim().startsWith("/")) return target;
  requireRepositoryName(relativePath(target.model, root));
  await requireSameCase(client, root, target.model, call);
  return target;
}

/** Empty if the directory does not exist. */
export async function childrenOf(client: PublisherClient, path: Path, call: ListOptions): Promise<FileStatus[]> {
  const entries: FileStatus[] = [];
  try {
    for await (const entry of client.list(path, call)) entries.push(entry);
  } catch (error) {
    if (!isHeadpondError(error, "not-found")) throw error;
  }
  return entries;
}

/** To Hub clients and to an engine's mirror, `Acme/Chat` is `acme/chat`. As a new directory it would be another model. */
async function requireSameCase(client: PublisherClient, root: Path, model: Path, call: CallOptions): Promise<void> {
  if ((await statIfExists(client, model, call)) !== undefined) return;
  let parent = root;
  for (const part of relativePath(model, root).split("/")) {
    const path = joinPath(parent, part);
    const entries = await childrenOf(client, parent, call).catch((error: unknown) => {
      if (!isHeadpondError(error, "denied")) throw error;
      return [];
    });
    const alike = entries.map((entry) => entry.path).filter((each) => each.toLowerCase() === path.toLowerCase());
    if (alike.length > 0 && !alike.includes(path)) {
      const remedy = `write it the same way, or give the path ${model} for a separate model`;
      throw new HeadpondError("invalid", `${alike[0]} differs from ${path} only in letter case: ${remedy}`);
    }
    parent = path;
  }
}

/** Accepts `acme/chat`, `acme/chat@v7`, `acme/chat/v7` and paths of the same forms. */
function parseTarget(name: string, root: Path): PublishTarget {
  const text = name.trim().replace(/(?<=.)\/+$/, "");
  if (/^[a-z][a-z0-9+.-]*:\/\//i.test(text)) {
    throw new HeadpondError("invalid", "a model is published to the cluster's own stores: write org/name or a path");
  }
  const path = parsePath(text.startsWith("/") ? text : `${root}/${text}`);
  const parent = parentPath(path);
  const last = baseName(path);
  const at = last.lastIndexOf("@");
  const depth = isWithin(path, root) ? relativePath(path, root).split("/").filter(Boolean).length : undefined;
  if (parent === undefined || at === 0 || (depth !== undefined && depth < 2)) {
    throw new HeadpondError("invalid", `${JSON.stringify(name)} is not a model's name: write org/name, e.g. acme/chat`);
  }
  const isVersion = depth === undefined ? isVersionName(last) : depth > 2;
  if (at < 0 && !isVersion) return { model: path, version: undefined };
  const version = last.slice(at + 1);
  if (!isVersionName(version)) {
    const remedy = "leave it out for the next number. A policy or `headpond alias set` moves aliases";
    throw new HeadpondError(
      "invalid",
      `${JSON.stringify(version)} is not a version name such as v2, step-400 or 2026-12-22: ${remedy}`,
    );
  }
  return { model: at < 0 ? parent : joinPath(parent, last.slice(0, at)), version };
}

/** Other commands and Hub clients would take such a name for something else, or refuse it. */
function requireRepositoryName(name: string): void {
  if (name.split("/").every(isRepositoryNamePart)) return;
  const remedy = 'use letters, digits and single ".", "-" or "_", or give the path of the model';
  throw new HeadpondError("invalid", `${JSON.stringify(name)} cannot be a model's name: ${remedy}`);
}
