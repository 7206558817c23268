/**
 * The driver's requests to the cluster: it resolves a volume's model, loads it onto this node, and finds its version.
 * Resolving and loading use the pod's token, so the masters enforce and audit the service account's permissions.
 */

import { maySee } from "../../base/auth/access.ts";
import { defined } from "../../base/defined.ts";
import { type ErrorCode, errorTable, HeadpondError, ignoring, isHeadpondError, messageOf } from "../../base/errors.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { commitPath, splitCommitPath } from "../../base/models/aliases.ts";
import { snapshotOf, versionOfPath } from "../../base/models/hub-layout.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { isVersionPath, localName, repositoryName } from "../../base/models/model-roots.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import type { Wait } from "../../base/status/waits.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { HeadpondClient, ResolvedModel } from "../../client/connect.ts";
import {
  type CachedVersion,
  cachedVersion,
  isFixed,
  loadedBy,
  ModelDirectories,
  type WantedModel,
} from "../../client/models/directory.ts";
import { HubMount } from "../../client/models/hub-mount.ts";
import { currentPath, movingAlias } from "../../client/models/name-paths.ts";
import { isRejected, isRolledBack } from "../../client/models/rolled-back.ts";
import { checkUpload } from "../../client/models/unfinished-upload.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Credentials, VolumeSpec } from "./volume-request.ts";
import type { AdmittedModel, CachedModel, ExportedModel, PinnedCommit } from "./volume-store.ts";

const modelAccessLimits = {
  /** How long the first request for a volume waits before the masters count as unreachable. */
  mastersMs: 8000,
  /** An admission that takes longer checks that there is a leader. */
  leaderCheckMs: 1000,
  progressMs: 1000,
  /** How long an event waits for its cause. */
  whyMs: 2000,
};

/** `cached` is set if this node has the model. */
type Admission = {
  readonly model: AdmittedModel;
  readonly cached: CachedModel | undefined;
  /** Its store is silent or its directory is being overwritten, so it may be outdated. */
  readonly warning: string | undefined;
};

type Dependencies = {
  /** Authenticates as this node. */
  readonly node: HeadpondClient;
  /** Creates a client for a pod. Without a token it authenticates as this node. */
  readonly connectAs: (token: string | undefined, pod: { readonly hubToken: string | undefined }) => HeadpondClient;
  /** Throws `unavailable` until this node's worker has started once. */
  readonly worker: () => Promise<WorkerId>;
  readonly hubRoot: Path;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class ModelAccess {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Resolves the model, and checks that the pod may read it, both in this cluster and at the Hub. */
  async admit(spec: VolumeSpec, credentials: Credentials, given: AbortSignal): Promise<Admission> {
    const { node, clock } = this.#deps;
    const ended = new AbortController();
    const signal = AbortSignal.any([given, ended.signal]);
    // A slow store may take long, but an outage of the masters must show soon.
    const timer = clock.timer(modelAccessLimits.leaderCheckMs, () => {
      const timeoutMs = modelAccessLimits.mastersMs - modelAccessLimits.leaderCheckMs;
      node
        .stat(rootPath, { signal, timeoutMs })
        .catch(ignoring("denied", "unauthenticated"))
        .catch((error: unknown) => ended.abort(error));
    });
    try {
      return await untilAborted(this.#admit(spec, credentials, signal), signal);
    } finally {
      timer.clear();
      ended.abort();
    }
  }

  #admit(spec: VolumeSpec, credentials: Credentials, signal: AbortSignal): Promise<Admission> {
    return this.#asPod(credentials, signal, async (pod) => {
      const { hubToken } = credentials;
      const { node } = this.#deps;
      if (credentials.token !== undefined) await this.#requireGrant(pod, spec, signal);
      const named = await this.#resolve(pod, spec, hubToken, signal);
      const pinned = `${named.source === "hub" ? "hf://" : ""}${named.name}@${spec.commit}`;
      const isMeant = spec.commit === undefined || spec.commit === named.commit;
      const resolved = isMeant ? named : await this.#resolve(pod, { ...spec, model: pinned }, hubToken, signal);
      let path = await currentPath(pod, resolved, { signal });
      const alias = movingAlias(named);
      const version = splitCommitPath(path) ?? { path, ...defined({ commit: resolved.version }) };
      const call = { signal, timeoutMs: modelAccessLimits.mastersMs };
      if (!isMeant && alias !== undefined && (await isRejected(this.#deps.node, alias, version, call)))
        throw rejectedCommit(spec);
      let warning: string | undefined;
      const onWarning = (text: string): void => {
        if (spec.commit === undefined) warning = text;
      };
      await pod.authorize(path, { to: "bytes", signal, token: hubToken, onWarning });
      // `model` takes every snapshot for the Hub's, but one in a client's cache may lack files.
      if (resolved.source === "cluster" && snapshotOf(path) !== undefined)
        await checkUpload(node, path, { signal, ...selectionOf(spec) });
      const directories = this.#directories(signal);
      const model = await directories.model(path, spec.selection).catch(async (refusal: unknown) => {
        ({ path } = await directories.lastWhole({ ...resolved, path, ...selectionOf(spec) }, refusal));
        warning = `${messageOf(refusal)}. The volume has its last whole commit`;
        return directories.model(path, spec.selection);
      });
      const { hubRoot } = this.#deps;
      const name = repositoryName(model.path, hubRoot)?.name ?? localName(model.path, hubRoot);
      const admitted = {
        path,
        // A version directory is a revision of its repository.
        name: resolved.name ?? name.split("/").slice(0, 2).join("/"),
        ...defined({
          alias,
          chosen:
            (spec.commit ?? (alias && named.revision)) && path === model.path && isVersionPath(path, hubRoot)
              ? model.version
              : undefined,
          revision: named.revision ?? (spec.model.startsWith("/") ? /@([^/]+)$/.exec(spec.model)?.[1] : undefined),
        }),
        ...fixedCommitOf(resolved),
        ...(resolved.source === "hub" ? { hubUri: `hf://${resolved.name}@${resolved.commit}` } : {}),
      };
      // The worker's id is unknown before its first start, when it has nothing.
      const worker = await this.#deps.worker().catch(ignoring("unavailable"));
      const found = cachedVersion(wantedOf(spec, admitted), model, worker);
      return { model: admitted, cached: mountable(spec, found), warning };
    }).catch((error: unknown) => {
      throw credentials.hubToken === undefined ? withSecretHint(error) : error;
    });
  }

  /** Whether the alias has left this version by a rollback since the pod was admitted. */
  async isRolledBack(
    { alias }: AdmittedModel,
    { path, directory }: ExportedModel,
    signal: AbortSignal,
  ): Promise<boolean> {
    if (alias === undefined) return false;
    const version = { path, ...defined({ commit: versionOfPath(directory)?.commit }) };
    return isRolledBack(this.#deps.node, alias, version, { signal, timeoutMs: modelAccessLimits.mastersMs });
  }

  /** Undefined unless the selected files are READY on this node. */
  async find(spec: VolumeSpec, model: AdmittedModel, signal: AbortSignal): Promise<CachedModel | undefined> {
    const found = await this.#directories(signal).find(wantedOf(spec, model), await this.#deps.worker());
    return mountable(spec, found);
  }

  /** The model's present commit. Throws `not-found` if it lacks the selected weights. */
  async pin(spec: VolumeSpec, model: AdmittedModel, signal: AbortSignal): Promise<PinnedCommit> {
    const { node, hubRoot } = this.#deps;
    const { path, commit: version } = await node.revision(model.path, model.fixed?.version ?? "main", {
      signal,
      ...selectionOf(spec),
    });
    return { path, version, commit: repositoryName(path, hubRoot)?.commit ?? version };
  }

  /** With `as: "node"`, repeats a load that the pod was allowed to start, after its token is gone. */
  async startLoad(
    spec: VolumeSpec,
    { path, hubUri, chosen, alias }: AdmittedModel,
    { as, ...credentials }: Credentials & { readonly as: "pod" | "node" },
    signal: AbortSignal,
  ): Promise<JobId> {
    const { hubToken } = credentials;
    const to = `worker=${await this.#deps.worker()}`;
    const load = async (client: HeadpondClient): Promise<JobId> => {
      // A new leader does not have the Hub token yet.
      if (hubUri !== undefined && hubToken !== undefined) await client.resolveModel(hubUri, { hubToken, signal });
      const start = async (what: Path) =>
        (await client.load(what, { to, isStart: true, signal, ...selectionOf(spec) })).id;
      if (chosen === undefined) return start(path);
      return start(commitPath(path, chosen)).catch((error: unknown) => {
        // Neither the store nor a worker has the commit any more.
        if (isHeadpondError(error, "unsupported") && alias !== undefined && spec.commit === undefined)
          return start(alias);
        throw error;
      });
    };
    return as === "node" ? load(this.#deps.node) : this.#asPod(credentials, signal, load);
  }

  /**
   * What `headpond why` says of the load on this node; undefined if no master answers in time. The leader notes that
   * `pod` waits for it, so that `why` finds the pod by its name.
   */
  async explain(job: JobId, pod: string | undefined, signal: AbortSignal): Promise<Wait | undefined> {
    const { node, worker, logger } = this.#deps;
    const options = {
      job,
      signal,
      timeoutMs: modelAccessLimits.whyMs,
      ...defined({ waitingPod: pod }),
    };
    try {
      return (await node.why({ ...options, worker: await worker() }))[0];
    } catch (error) {
      if (isHeadpondError(error, "denied", "unauthenticated"))
        logger.warn("the masters refuse to say why a load waits: pod events will have no cause", { error });
      return undefined;
    }
  }

  /** Follows a load to its end and returns its version. Throws the load's error. */
  async finishLoad(
    spec: VolumeSpec,
    model: AdmittedModel,
    jobId: JobId,
    { signal, onProgress }: { readonly signal: AbortSignal; readonly onProgress: (job: JobStatus) => Promise<void> },
  ): Promise<CachedModel> {
    const { node } = this.#deps;
    let wanted = wantedOf(spec, model);
    try {
      for await (const job of node.watchJob(jobId, { intervalMs: modelAccessLimits.progressMs, signal })) {
        wanted = loadedBy(wanted, job);
        if (job.state === "planning" || job.state === "running") await onProgress(job);
        else if (job.state !== "succeeded") throw loadError(job, await this.explain(jobId, undefined, signal));
      }
    } catch (error) {
      // The masters forget old jobs.
      if (!isHeadpondError(error, "not-found") || error.details?.["jobId"] !== undefined) throw error;
    }
    try {
      return cachedModel(await this.#directories(signal).loaded(wanted, await this.#deps.worker()));
    } catch (error) {
      if (!isHeadpondError(error, "unavailable", "unsupported")) throw error;
      const message = `${spec.model} was loaded, but has no directory: ${error.message}`;
      throw new HeadpondError("unavailable", message, { cause: error, details: { jobId } });
    }
  }

  #directories(signal: AbortSignal): ModelDirectories {
    return new ModelDirectories({ client: this.#deps.node, clock: this.#deps.clock, signal });
  }

  /** Without a token the pod would act with the node's certificate, which is harmless only without access control. */
  async #asPod<T>(
    { token, hubToken }: Credentials,
    signal: AbortSignal,
    act: (pod: HeadpondClient) => Promise<T>,
  ): Promise<T> {
    const { node, connectAs } = this.#deps;
    if (token === undefined && (await node.identify({}, { signal, timeoutMs: modelAccessLimits.mastersMs })).isOn) {
      const remedy = "the CSIDriver object needs tokenRequests with the audience headpond";
      throw new HeadpondError("unauthenticated", `the kubelet sent no service account token: ${remedy}`);
    }
    await using pod = connectAs(token, { hubToken });
    return await act(pod);
  }

  /** Refuses early and names the grant that is missing. The masters check each later request too. */
  async #requireGrant(pod: HeadpondClient, { model }: VolumeSpec, signal: AbortSignal): Promise<void> {
    const brief = { signal, timeoutMs: modelAccessLimits.mastersMs };
    const { isOn, caller, grants } = await pod.identify({}, brief);
    if (!isOn) return;
    const known = await this.#deps.node.resolveModel(model, { offline: true, signal });
    const path = known.repository ?? known.path;
    if (maySee(caller, path, grants) || maySee(caller, parsePath(path.replace(/@[^/]*$/, "")), grants)) return;
    const remedy = `an administrator can allow it with: ${shell`headpond access grant ${caller.name} load ${path}`}`;
    throw new HeadpondError("denied", `${caller.name} may not read ${model}: ${remedy}`);
  }

  /** The first use of the Hub mounts it, which a pod may not do but a node may. */
  async #resolve(
    pod: HeadpondClient,
    { model }: VolumeSpec,
    hubToken: string | undefined,
    signal: AbortSignal,
  ): Promise<ResolvedModel> {
    const { node } = this.#deps;
    const options = { signal, hubToken };
    try {
      return await pod.resolveModel(model, options);
    } catch (error) {
      if (!isHeadpondError(error, "denied") || error.details?.["hubStatus"] !== undefined) throw error;
      const { hub = hubSettingsDefault } = await node.serverInfo({ signal });
      if (hub.endpoint === "off") throw error;
      await new HubMount(node, hub, { signal }).mount();
      return pod.resolveModel(model, options);
    }
  }
}

export function rejectedCommit({ model, commit }: VolumeSpec): HeadpondError {
  const remedy =
    "check with `headpond doctor` that the workload follows the name and is not paused, or remove the attributes commit and commitOf";
  return new HeadpondError("invalid", `commit ${commit} of ${model} was rejected by a rollback: ${remedy}`);
}

/** A pod that does not wait for its load must not wait for an export either. */
function mountable({ waits }: VolumeSpec, found: CachedVersion | undefined): CachedModel | undefined {
  return found && (waits || found.directory !== undefined) ? cachedModel(found) : undefined;
}

function cachedModel({ worker, path, version, subset }: CachedVersion): CachedModel {
  return { worker, path, version, ...defined({ subset }) };
}

function fixedCommitOf(resolved: ResolvedModel): Pick<AdmittedModel, "fixed"> {
  const { commit, version } = resolved;
  return isFixed(resolved) && commit !== undefined && version !== undefined ? { fixed: { commit, version } } : {};
}

function wantedOf(spec: VolumeSpec, { path, revision: written, fixed }: AdmittedModel): WantedModel {
  const revision = spec.commit ?? written;
  return {
    path,
    ...selectionOf(spec),
    ...(fixed && revision !== undefined && { ...fixed, repository: path, revision }),
  };
}

function selectionOf({ selection }: VolumeSpec): Pick<VolumeSpec, "selection"> {
  return selection === undefined ? {} : { selection };
}

function withSecretHint(error: unknown): unknown {
  if (!isHeadpondError(error, "unauthenticated", "not-found") || error.details?.["hubStatus"] !== 401) return error;
  const hint = "a volume takes its Hugging Face token from the key HF_TOKEN of the Secret in nodePublishSecretRef";
  return new HeadpondError(error.code, `${error.message} (${hint})`, { cause: error });
}

/** `details.jobId` says that this job is over, and that a retry needs a new one. */
function loadError({ id, state, reason, failed: [failure] }: JobStatus, wait: Wait | undefined): HeadpondError {
  const code = failure !== undefined && failure.code in errorTable ? (failure.code as ErrorCode) : "unavailable";
  const why = failure === undefined ? (reason ?? state) : `${failure.path}: ${failure.message}`;
  const cause = wait === undefined ? "" : ` (cause: ${wait.cause})`;
  return new HeadpondError(state === "cancelled" ? "cancelled" : code, `the load failed (job ${id}): ${why}${cause}`, {
    details: { jobId: id },
  });
}
