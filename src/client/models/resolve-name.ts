/**
 * `client.resolveModel`: parses any name of a model, applies the order of precedence (resolve.ts) with the cluster's Hub
 * settings, presents the caller's Hub token where it is needed, and says in its errors where it looked.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import { parseModelPath } from "../../base/models/aliases.ts";
import { hidesRepository, isHubRefusal } from "../../base/models/hub-errors.ts";
import { type HubSettings, hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { type HubRepository, isRepositoryNamePart, withoutOrganisation } from "../../base/models/hub-uri.ts";
import { formatModelName, parseModelName, type RepositoryName } from "../../base/models/name.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isVersionName, mainAttribute } from "../../base/models/version-names.ts";
import { joinPath, type Path, parsePath } from "../../base/path.ts";
import type { ModelsApi } from "../api/models.ts";
import type { CallOptions } from "../master-calls.ts";
import { HubMount, type HubMountClient, type HubSnapshot, revisionNotFound, statIfExists } from "./hub-mount.ts";
import { type FoundRevision, type HubLookup, ModelResolver, type ResolverClient } from "./resolve.ts";
import { checkUpload, type UploadClient, unfinishedUpload } from "./unfinished-upload.ts";

/** Options of `resolveModel`. */
export type ResolveModelOptions = CallOptions & {
  /**
   * A Hugging Face token for gated and private repositories. It is sent only if the Hub refuses access without it. The
   * leader holds it in memory and fetches this repository with it.
   */
  readonly hubToken?: string | undefined;
  /** Use only what the cluster already knows: do not mount or contact the Hub, and do not fail for unknown names. */
  readonly offline?: boolean;
  /**
   * For a client of the cluster, which the masters do not check: ask the Hub's permission before any lookup.
   * @internal
   */
  readonly isForAnother?: boolean;
  /**
   * For a preview: fail with the `problem` `hub-unmounted` instead of mounting the Hub.
   * @internal
   */
  readonly isPreview?: boolean;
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
  /**
   * The commit under which every interface shows the model. Set for names, unless the model does not exist, its store
   * cannot be listed now, or an `offline` lookup does not know it.
   */
  readonly commit?: string;
  /** The cluster's own commit of the files (`ModelStatus.version`), if they were listed. A directory may record another. */
  readonly version?: string;
  /**
   * Why `path` does not exist although the repository does. `missing`: it has no such revision. `overwritten`: the name
   * means a commit that the store no longer has, which workers may still cache.
   */
  readonly problem?: "missing" | "overwritten";
  /** The directory of a revision that is `missing` because its upload has not finished. */
  readonly unfinished?: Path;
  /** The commits that differ from `version` only in files that no engine needs, oldest first. Absent if there are none. */
  readonly equivalents?: readonly string[];
  /** For the user: files have changed since they were published, a newer version was passed over, or the store is silent. */
  readonly warning?: string;
  /** The files that the name chooses: `org/name:Q4_K_M` is `{ weights: "gguf:Q4_K_M" }`. */
  readonly selection?: FileSelection;
};

/**
 * The part of `HeadpondClient` that is needed here.
 * @internal
 */
export type NameClient = HubMountClient &
  ResolverClient &
  UploadClient &
  Pick<ModelsApi, "authorize"> & {
    serverInfo(options: CallOptions): Promise<{ readonly hub?: HubSettings }>;
    /** Later calls present this token if the masters refuse them. */
    useHubToken(token: string): void;
  };

/** One call of `resolveModel`. */
type Lookup = {
  readonly client: NameClient;
  readonly call: CallOptions;
  readonly settings: HubSettings;
  readonly offline: boolean;
  readonly isForAnother: boolean;
  readonly isPreview: boolean;
  readonly token: string | undefined;
  readonly onWarning: (warning: string) => void;
};

type Located = Omit<ResolvedModel, "name" | "revision" | "selection">;

const accessTimeoutMs = 10_000;
/** For the commit of a directory that exists. A slow store must not hold up a model that is cached. */
const listingTimeoutMs = 10_000;

/**
 * Throws `invalid`, `not-found`, `unauthenticated`, `denied`, or `unsupported` if `hub.endpoint` is off.
 * @internal
 */
export async function resolveModel(
  client: NameClient,
  model: string,
  { hubToken, offline = false, isForAnother = false, isPreview = false, hub: overrides, ...call }: ResolveModelOptions,
): Promise<ResolvedModel> {
  if (hubToken !== undefined) client.useHubToken(hubToken);
  const named = parseModelName(model);
  if (named.kind === "path" && named.path.startsWith("/")) return { path: parsePath(named.path), source: "cluster" };
  const { hub: ofMasters } = await client.serverInfo(call);
  const settings = { ...hubSettingsDefault, ...ofMasters, ...overrides };
  let warning: string | undefined;
  const onWarning = (text: string): void => {
    warning = text;
  };
  const lookup = { client, call, settings, offline, isForAnother, isPreview, token: hubToken, onWarning };
  if (named.kind === "path") return locatePath(lookup, named.path);
  const { repository, revision, quantization } = named;
  const literal = await directoryWithColon(lookup, named);
  if (literal !== undefined) return { path: literal, source: "cluster" };
  const found = named.isHubOnly ? await locateOnHub(lookup, named) : await locate(lookup, named);
  return {
    ...(found.commit !== revision && defined({ warning })),
    ...found,
    name: repository.name,
    ...defined({ revision }),
    ...(quantization === undefined ? {} : { selection: { weights: `gguf:${quantization}` } }),
  };
}

/**
 * Throws `not-found` for an unknown revision, and `unsupported` for a commit that can no longer be loaded.
 * @internal
 */
export function loadablePath({
  path,
  repository = path,
  name = repository,
  revision = "",
  ...model
}: ResolvedModel): Path {
  if (model.problem === undefined) return path;
  if (model.unfinished !== undefined) throw unfinishedUpload(model.unfinished);
  if (model.problem === "missing") throw revisionNotFound(name, revision);
  const remedy = "name its current version, or an alias of that commit";
  throw new HeadpondError("unsupported", `${repository} was overwritten since ${model.version}: ${remedy}`);
}

/**
 * The warning of a load's plan, unless the name has already given it.
 * @internal
 */
export function newWarning(model: ResolvedModel, { warning }: Pick<LoadPlan, "warning">): string | undefined {
  return warning !== undefined && model.warning?.includes(warning) !== true ? warning : undefined;
}

/** A directory such as `library/llama3:8b` takes precedence over a quantization of `library/llama3`. */
async function directoryWithColon(
  { client, call, settings }: Lookup,
  named: RepositoryName,
): Promise<Path | undefined> {
  if (named.quantization === undefined || named.isHubOnly || named.revision !== undefined) return undefined;
  const path = `${settings.root}/${formatModelName(named)}`;
  try {
    return (await statIfExists(client, path, { timeoutMs: listingTimeoutMs, ...call })) && parsePath(path);
  } catch (error) {
    // A refusal or a store that is down is left to the lookup of the repository, which may not need either.
    if (!isHeadpondError(error, "denied", "under-store", "timeout") || call.signal?.aborted === true) throw error;
    return undefined;
  }
}

/** A path below the root. One word that names nothing there is probably a Hub model without its organisation. */
async function locatePath(lookup: Lookup, relative: string): Promise<ResolvedModel> {
  const root = parsePath(lookup.settings.root);
  const path = parseModelPath(relative, root);
  const [, word = "", revision] = /^([^/@:]+)(?:@([^/:]+))?(?::[^/]*|\/)?$/.exec(relative) ?? [];
  if (!isRepositoryNamePart(word)) return { path, source: "cluster" };
  const repository = { kind: "model", name: word } as const;
  const found = await locateInCluster(lookup, repository, revision, path, undefined);
  if (found !== undefined) return { ...found, ...defined({ revision }) };
  if (lookup.offline) return { path, source: "cluster" };
  throw new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}, and ${withoutOrganisation(word)}`);
}

async function locate(lookup: Lookup, named: RepositoryName): Promise<Located> {
  const { client, call, settings, offline, token } = lookup;
  const { repository, revision } = named;
  const root = parsePath(settings.root);
  const path = parseModelPath(formatModelName({ ...named, quantization: undefined }), root);
  const hub = new HubMount(client, settings, call);
  const onHub: HubLookup = {
    directory: (each) => hub.directory(each),
    snapshot: (each, name) => findOnHub(lookup, hub, each, name, path),
  };
  const found = await locateInCluster(lookup, repository, revision, path, onHub);
  if (found !== undefined) {
    // It may be a mount of one Hub repository. Its load reports any refusal.
    if (found.source === "cluster" && token !== undefined && !offline)
      await requireAccess(found.path, lookup).catch(() => {});
    return found;
  }
  const isKnown =
    offline &&
    (await statIfExists(client, hub.directory(repository), { ...call, consistency: "local" }).catch(
      ignoring("denied"),
    ));
  if (isKnown) return unresolvedOnHub(hub.directory(repository), revision);
  return { path, source: "cluster", repository: parseModelPath(repository.name, root) };
}

/** Undefined if there is no such repository. `path` is the name as a path below the root. */
async function locateInCluster(
  lookup: Lookup,
  repository: HubRepository,
  revision: string | undefined,
  path: Path,
  hub: HubLookup | undefined,
  isRetry = false,
): Promise<Located | undefined> {
  const { client, call, settings, offline } = lookup;
  const root = parsePath(settings.root);
  const asWritten = { path, source: "cluster", repository: parseModelPath(repository.name, root) } as const;
  let status: FileStatus | undefined;
  let storeError: HeadpondError | undefined;
  let hasAskedHub = false;
  let isHidden = false;
  const noted: HubLookup | undefined = hub && {
    ...hub,
    snapshot: (each, name) => {
      hasAskedHub = !offline;
      return hub.snapshot(each, name);
    },
  };
  try {
    status = await statIfExists(client, path, call).catch((error: unknown) => {
      // A grant on the model covers its revisions, but not a directory `name@v1` beside it.
      isHidden = revision !== undefined && isHeadpondError(error, "denied");
      if (isHidden) return undefined;
      // Only the store can deny a directory `name@v1`, but the version `name/v1` may be cached.
      if (revision === undefined || offline || !isHeadpondError(error, "under-store")) throw error;
      storeError = error;
      return undefined;
    });
    // One word may be an organisation, whose files must not be listed. Only the masters know a published `main`.
    const isPlain = status !== undefined && status.attributes[mainAttribute] === undefined;
    if (isPlain && (offline || !repository.name.includes("/"))) return asWritten;
    const limited = status === undefined ? call : { timeoutMs: listingTimeoutMs, ...call };
    const isTaken = status !== undefined || isHidden;
    const resolver = new ModelResolver({ client, rootOf: () => root, hub: isTaken ? undefined : noted, call: limited });
    const found = await resolver.find(repository, revision ?? "main");
    if (found === undefined && storeError !== undefined) throw storeError;
    if (found !== undefined) return located(found, path);
    return isTaken ? asWritten : undefined;
  } catch (error) {
    if (hasAskedHub || call.signal?.aborted === true) throw error;
    if (storeError !== undefined) throw storeError;
    if (!offline && isHeadpondError(error) && error.details?.["unusableVersion"] === true) throw error;
    const isReserved = isHeadpondError(error) && error.details?.["isReserved"] === true;
    if (isReserved && (offline || settings.endpoint === "off")) return asWritten;
    if (isReserved) throw error;
    // A directory that the caller may not see still takes the name from the Hub.
    if (status !== undefined || isHeadpondError(error, "denied")) return asWritten;
    // Not an error yet: the name may be that of an alias which is about to be set.
    if (isHeadpondError(error, "not-found")) {
      const version = revision !== undefined && isVersionName(revision) && joinPath(asWritten.repository, revision);
      const upload = version !== false && (await checkUpload(client, version, call));
      if (upload === "finished" && !isRetry) return locateInCluster(lookup, repository, revision, path, hub, true);
      if (upload !== "unfinished" && !offline && error.details?.["unfinished"] !== undefined) throw error;
      const isUnfinished = version !== false && upload === "unfinished";
      return { ...asWritten, problem: "missing", ...(isUnfinished && { unfinished: version }) };
    }
    if (offline) return asWritten;
    throw error;
  }
}

function located({ listed, isOverwritten, ...found }: FoundRevision, asWritten: Path): Located {
  if (listed === undefined) return found;
  const model = {
    ...found,
    version: listed.commit,
    ...defined({ warning: listed.warning, equivalents: listed.equivalents }),
  };
  return isOverwritten === true ? { ...model, path: asWritten, problem: "overwritten" } : model;
}

async function locateOnHub(lookup: Lookup, named: RepositoryName): Promise<Located> {
  const { client, call, settings, offline } = lookup;
  if (settings.endpoint === "off" && !offline) {
    const message = `${formatModelName(named)}: the setting hub.endpoint is off, nothing is taken from the Hub`;
    throw new HeadpondError("unsupported", message);
  }
  const hub = new HubMount(client, settings, call);
  const repository = hub.directory(named.repository);
  const snapshot = await findOnHub(lookup, hub, named.repository, named.revision ?? "main", undefined);
  if (snapshot === undefined) return unresolvedOnHub(repository, named.revision);
  return { source: "hub", repository, path: snapshot.directory, commit: snapshot.commit };
}

function unresolvedOnHub(repository: Path, revision: string | undefined): Located {
  return {
    source: "hub",
    repository,
    path: revision === undefined ? repository : parsePath(`${repository}@${revision}`),
  };
}

/** Undefined if the Hub is not asked, and the cluster does not know the revision. `local` is where else it was sought. */
async function findOnHub(
  lookup: Lookup,
  hub: HubMount,
  repository: HubRepository,
  revision: string,
  local: Path | undefined,
): Promise<HubSnapshot | undefined> {
  const { call, settings, offline, token } = lookup;
  if (offline) return hub.find(repository, revision, { ...call, consistency: "local" }).catch(ignoring("denied"));
  if (settings.endpoint === "off") return undefined;
  if (lookup.isPreview && !(await hub.isMounted()))
    throw new HeadpondError("unsupported", "the Hub is not mounted", { details: { problem: "hub-unmounted" } });
  try {
    if (lookup.isForAnother) {
      await hub.open(repository);
      await requireAccess(hub.directory(repository), lookup);
      return await hub.snapshot(repository, revision);
    }
    const snapshot = await hub.snapshot(repository, revision).catch(async (error: unknown) => {
      // A private repository appears only after a token with access has been presented.
      const isHidden = isHubRefusal(error) && error.details?.["hubError"] !== "RevisionNotFound";
      if (token === undefined || !isHidden) throw error;
      await hub.open(repository);
      await requireAccess(hub.directory(repository), lookup);
      return hub.snapshot(repository, revision);
    });
    await requireAccess(snapshot.directory, lookup);
    return snapshot;
  } catch (error) {
    throw explained(error, repository, local);
  }
}

/**
 * Throws the Hub's refusal if neither the cluster's token nor the caller's may read the model, which would otherwise
 * fail file by file during the load. Without a verdict it passes, so that cached models work during an outage.
 */
async function requireAccess(path: Path, { client, token, call, onWarning }: Lookup): Promise<void> {
  const access = { ...call, to: "bytes", orMount: true, onWarning, timeoutMs: accessTimeoutMs } as const;
  try {
    await client.authorize(path, access).catch((error: unknown) => {
      if (token === undefined || !isHubRefusal(error)) throw error;
      return client.authorize(path, { ...access, token });
    });
  } catch (error) {
    if (isHubRefusal(error) || call.signal?.aborted === true) throw error;
    if (isHeadpondError(error, "under-store"))
      onWarning("its store does not respond, so this is the last known version, which may be outdated");
  }
}

/** Says where the model was looked for. */
function explained(error: unknown, { name }: HubRepository, local: Path | undefined): unknown {
  if (!(error instanceof HeadpondError)) return error;
  const hubError = error.details?.["hubError"];
  const isMissing = hidesRepository(error.details) || hubError === "RepoNotFound";
  if (!isMissing && (local === undefined || hubError !== undefined)) return error;
  const reason = isMissing
    ? `the Hub has no repository ${name}: check the name, or set HF_TOKEN if it is private`
    : `the lookup on the Hub failed: ${error.message}`;
  const message = local === undefined ? reason : `no such path: ${JSON.stringify(local)}, and ${reason}`;
  const details = error.details === undefined ? {} : { details: error.details };
  if (isMissing) return new HeadpondError("not-found", message, { cause: error, ...details });
  return new HeadpondError(error.code, message, { cause: error, retryable: error.retryable, ...details });
}
