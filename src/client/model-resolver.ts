/**
 * Resolves every way to name a model: a path, `org/name[@revision]` and `hf://org/name[@revision]`. As in the Hub
 * mirror, a directory below the Hub root takes precedence over the Hub repository of the same name.
 */

import type { Revision } from "../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { parseModelPath } from "../base/models/aliases.ts";
import { type HubSettings, hubSettingsDefault } from "../base/models/hub-settings.ts";
import { formatHubUri, type HubRepository, parseHubUri } from "../base/models/hub-uri.ts";
import { type Path, parsePath } from "../base/path.ts";
import { HubMount, type HubMountClient, statIfExists } from "./hub-mount.ts";
import type { CallOptions } from "./master-calls.ts";

/** Options of `resolveModel`. */
export type ResolveModelOptions = CallOptions & {
  /**
   * A Hugging Face token for gated and private repositories. It is sent only if the Hub refuses access without it. The
   * leader holds it in memory and fetches this repository with it.
   */
  readonly hubToken?: string;
  /** Use only what the cluster already knows: do not mount or contact the Hub, and do not fail for unknown names. */
  readonly offline?: boolean;
  /** Overrides the masters' `hub.*` settings. They matter mainly if the Hub has not been mounted yet. */
  readonly hub?: Partial<HubSettings>;
};

/** The result of `resolveModel`. */
export type ResolvedModel = {
  /** The path for `load`, `free`, `models` and other calls. Unless `source` is `hub`, it may not exist. */
  readonly path: Path;
  readonly source: "cluster" | "hub";
  /** The directory with all versions of the model. Set for names. */
  readonly repository?: Path;
  /** `org/name`, under which Hub clients know the model. Set for names. */
  readonly name?: string;
  /** The text after `@`, if any. */
  readonly revision?: string;
  /** The Hub's commit. Set if `source` is `hub`, except for an `offline` lookup of an unknown revision. */
  readonly commit?: string;
};

type ResolverClient = HubMountClient & {
  serverInfo(options: CallOptions): Promise<{ readonly hub?: HubSettings }>;
  authorize(path: string, access: CallOptions & { to: "bytes"; token?: string; orMount: true }): Promise<unknown>;
  revision(path: string, revision: string, options: CallOptions): Promise<Revision>;
};

const accessTimeoutMs = 10_000;

type ModelName = { readonly repository: HubRepository; readonly revision: string | undefined };

/** Throws `invalid`, `not-found`, `unauthenticated`, `denied`, or `unsupported` if `hub.endpoint` is off. */
export async function resolveModel(
  client: ResolverClient,
  model: string,
  { hubToken, offline = false, hub: overrides, ...call }: ResolveModelOptions,
): Promise<ResolvedModel> {
  const text = model.trim();
  if (text.startsWith("/")) return { path: parsePath(model.trimStart()), source: "cluster" };
  const isUri = /^hf:\/\//i.test(text);
  if (!isUri && /^[a-z][a-z0-9+.-]*:\/\//i.test(text)) {
    // The URL is not quoted, because it may contain a secret.
    const remedy = "write hf://org/name for a Hub model, or mount the storage and give the model's path";
    throw new HeadpondError("invalid", `a model cannot be named by this kind of URL: ${remedy}`);
  }
  const named = isUri ? parseUri(text) : parseName(text);
  const { hub: ofMasters } = await client.serverInfo(call);
  const settings = { ...hubSettingsDefault, ...ofMasters, ...overrides };
  const root = parsePath(settings.root);
  if (named === undefined) return { path: parseModelPath(text, root), source: "cluster" };
  const { repository, revision } = named;
  const names = { name: repository.name, ...(revision === undefined ? {} : { revision }) };
  const directory = parseModelPath(repository.name, root);
  const local = { ...names, path: isUri ? directory : parseModelPath(text, root), repository: directory };
  if (!isUri) {
    const path = await findInCluster(client, named, local, call).catch((error: unknown) => {
      // The directory may exist, so the Hub's model of the same name must not be used in its place.
      if (offline || isHeadpondError(error, "denied")) return local.path;
      throw error;
    });
    if (path !== undefined) {
      // It may be a mount of one Hub repository. Its load reports any refusal.
      if (hubToken !== undefined && !offline)
        await requireAccess(path, { client, token: hubToken, call }).catch(() => {});
      return { ...local, path, source: "cluster" };
    }
  }
  const hub = new HubMount(client, settings, call);
  const found = { ...names, source: "hub", repository: hub.directory(repository) } as const;
  if (offline) {
    const known = { ...call, consistency: "local" } as const;
    const snapshot = await hub.find(repository, revision ?? "main", known).catch(ignoreDenied);
    if (snapshot !== undefined) return { ...found, path: snapshot.directory, commit: snapshot.commit };
    const isKnown = isUri || (await statIfExists(client, found.repository, known).catch(ignoreDenied)) !== undefined;
    if (!isKnown) return { ...local, source: "cluster" };
    return { ...found, path: parsePath(revision === undefined ? found.repository : `${found.repository}@${revision}`) };
  }
  if (settings.endpoint === "off") {
    if (!isUri) return { ...local, source: "cluster" };
    throw new HeadpondError("unsupported", `${text}: the setting hub.endpoint is off, nothing is taken from the Hub`);
  }
  // Older masters cannot use a caller's token.
  const access = ofMasters === undefined ? undefined : { client, token: hubToken, call };
  try {
    const { directory: path, commit } = await hub
      .snapshot(repository, revision ?? "main")
      .catch(async (error: unknown) => {
        // A private repository appears only after a token with access has been presented.
        if (access?.token === undefined || !isHubRefusal(error) || error.details?.["hubError"] === "RevisionNotFound")
          throw error;
        await hub.open(repository);
        await requireAccess(found.repository, access);
        return hub.snapshot(repository, revision ?? "main");
      });
    if (access !== undefined) await requireAccess(path, access);
    return { ...found, path, commit };
  } catch (error) {
    throw explained(error, repository, isUri ? undefined : local.path);
  }
}

/**
 * Throws the Hub's refusal if neither the cluster's token nor the caller's may read the model, which would otherwise
 * fail file by file during the load. Without a verdict it passes, so that cached models work during an outage.
 */
async function requireAccess(
  path: Path,
  {
    client,
    token,
    call,
  }: { readonly client: ResolverClient; readonly token: string | undefined; readonly call: CallOptions },
): Promise<void> {
  const access = { ...call, to: "bytes", orMount: true, timeoutMs: accessTimeoutMs } as const;
  try {
    await client.authorize(path, access).catch((error: unknown) => {
      if (token === undefined || !isHubRefusal(error)) throw error;
      return client.authorize(path, { ...access, token });
    });
  } catch (error) {
    if (isHubRefusal(error) || call.signal?.aborted === true) throw error;
  }
}

function isHubRefusal(error: unknown): error is HeadpondError {
  return isHeadpondError(error, "unauthenticated", "denied", "not-found") && error.details?.["hubStatus"] !== undefined;
}

/** Returns undefined if the Hub decides: the name has no directory, or it is a mount of another Hub revision. */
async function findInCluster(
  client: ResolverClient,
  { repository, revision }: ModelName,
  local: { readonly path: Path; readonly repository: Path },
  call: CallOptions,
): Promise<Path | undefined> {
  if ((await statIfExists(client, local.path, call)) !== undefined) return local.path;
  const status = revision === undefined ? undefined : await statIfExists(client, local.repository, call);
  if (revision === undefined || status === undefined) return undefined;
  const found = await client.revision(local.repository, revision, call).catch((error: unknown) => {
    if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
  });
  if (found?.current === true) return found.path;
  const mount = (await client.mounts(call)).find(({ path }) => path === local.repository);
  const isOfHub = mount?.uri.replace(/@.*$/s, "") === formatHubUri({ repository, revision: undefined });
  return isOfHub ? undefined : local.path;
}

function parseUri(text: string): ModelName {
  const { repository, revision } = parseHubUri(text);
  if (repository === undefined) throw new HeadpondError("invalid", `${text} names no model: write hf://org/name`);
  return { repository, revision };
}

/** Returns undefined for a relative path that cannot be a model on the Hub, such as `acme` or `acme/chat/v12`. */
function parseName(text: string): ModelName | undefined {
  try {
    const { repository, revision } = parseHubUri(text);
    return repository?.kind === "model" ? { repository, revision } : undefined;
  } catch {
    return undefined;
  }
}

/** Says where the model was looked for. The Hub reports a missing repository to anonymous callers with status 401. */
function explained(error: unknown, { name }: HubRepository, local: Path | undefined): unknown {
  if (!(error instanceof HeadpondError)) return error;
  const { hubStatus, hubError, hubMessage = "" } = error.details ?? {};
  const isHidden = hubError === undefined && hubStatus === 401 && !/credentials/i.test(String(hubMessage));
  const isMissing = isHidden || hubError === "RepoNotFound";
  if (!isMissing && (local === undefined || hubError !== undefined)) return error;
  const reason = isMissing
    ? `the Hub has no repository ${name}: check the name, or set HF_TOKEN if it is private`
    : `the lookup on the Hub failed: ${error.message}`;
  const message = local === undefined ? reason : `no such path: ${JSON.stringify(local)}, and ${reason}`;
  const details = error.details === undefined ? {} : { details: error.details };
  if (isMissing) return new HeadpondError("not-found", message, { cause: error, ...details });
  return new HeadpondError(error.code, message, { cause: error, retryable: error.retryable, ...details });
}

function ignoreDenied(error: unknown): undefined {
  if (!isHeadpondError(error, "denied")) throw error;
  return undefined;
}
