/** SDK methods for models, load jobs and drains. */

import type { DrainStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { JobStatus, LoadPlan } from "../../base/jobs.ts";
import type { LoadEstimate } from "../../base/models/estimate.ts";
import type { FreedBytes } from "../../base/models/freed.ts";
import type { ModelStatus, Revision } from "../../base/models/model-status.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Wait } from "../../base/status/waits.ts";
import type { Revocations } from "../../rpc/certificate-schemas.ts";
import { masterService } from "../../rpc/master-service.ts";
import { Aliases } from "../aliases.ts";
import { LoadJob, watchJob } from "../job.ts";
import type { CallOptions } from "../master-calls.ts";
import { Policies } from "../policies.ts";
import { Rollouts } from "../rollouts.ts";
import { type ClientCore, isMarkedImmutable } from "./core.ts";
import { FilesApi } from "./files.ts";
import { type ChangeOptions, requested } from "./request-fields.ts";

const methods = masterService.methods;
const modelsPerRequest = 10_000;

/** Options of `models` and `modelsPage`. */
export type ModelsOptions = CallOptions & {
  readonly path?: string;
  /** Default: all. */
  readonly limit?: number | undefined;
  /** The `next` of the previous page. */
  readonly after?: string | undefined;
  readonly readyOn?: WorkerId;
  readonly selection?: FileSelection | undefined;
  /** Of a model with more than 16 versions, only the newest 16 and the cached ones. */
  readonly isRecent?: boolean;
  /** Only what the workers with this id, host or address cache. Throws `not-found` if none is live. */
  readonly worker?: string | undefined;
  /** Adds `lastUsedMs` and `protection` to the places that cache the model. */
  readonly withUse?: boolean;
};

/** The result of `modelsPage`. */
export type ModelsPage = { readonly models: readonly ModelStatus[]; readonly next?: string };

/** Options of `load` and `planLoad`. */
export type LoadOptions = ChangeOptions & {
  /** Target workers: `all` (default), a count, a location selector such as `zone=a`, or `worker=w1|w2`. */
  readonly to?: string;
  /** 0 (lowest) to 9 (highest). Default 5. */
  readonly priority?: number;
  /** An engine waits for this load, so it goes before all prefetches. `acquireModel` sets it. Default false. */
  readonly isStart?: boolean;
  /** The files to load from each model, e.g. `{ weights: "auto" }`. Default: all. */
  readonly selection?: FileSelection | undefined;
  /** Protect the loaded files from eviction. Default false. */
  readonly pin?: boolean;
  /**
   * The name or path of a model that the targets have cached, such as the previous checkpoint. Between regions, only
   * the differences from it are sent. Needs `read` on it. A missing or unrelated base costs only that saving.
   */
  readonly base?: string;
  /** A Hugging Face token, for the name of a gated or private model. */
  readonly hubToken?: string | undefined;
  /**
   * Reuses a listing of the store that began at most this long ago, such as that of `resolveModel`. Default 0.
   * @internal
   */
  readonly maxListingAgeMs?: number;
};

/**
 * The fields of a load request in which names have become paths.
 * @internal
 */
export type ResolvedLoad = {
  readonly path: string;
  readonly selection?: FileSelection;
  readonly base: string | undefined;
};

/** The methods of `HeadpondClient` for models, load jobs and drains. */
export abstract class ModelsApi extends FilesApi {
  readonly #core: ClientCore;

  /** @internal */
  constructor(core: ClientCore) {
    super(core);
    this.#core = core;
  }

  /** @internal */
  protected abstract resolveLoad(model: string, options: LoadOptions): Promise<ResolvedLoad>;

  /**
   * Returns the plan of a `load` without starting it. `boundSeconds` is the minimum load time.
   *
   * @example
   * const { originBytes, boundSeconds, problems } = await client.planLoad("/models/acme/tiny");
   */
  async planLoad(model: string, options: LoadOptions = {}): Promise<LoadPlan> {
    const { to = "all", priority, pin, maxListingAgeMs } = options;
    const { path, selection, base } = await this.resolveLoad(model, options);
    return this.#core.read(
      methods.planLoad,
      { path, to, ...defined({ priority, pin, selection, base, maxListingAgeMs }) },
      options,
    );
  }

  /**
   * Estimates the seconds and dollars until a model is READY on each worker and in each region, without loading it.
   * With `replicas`, also chooses the workers where that many copies can be READY soonest.
   *
   * @example
   * const { regions, replicas } = await client.estimate("/models/acme/tiny", { replicas: 2 });
   */
  async estimate(
    model: string,
    options: CallOptions &
      Pick<LoadOptions, "to" | "selection" | "base" | "hubToken"> & { readonly replicas?: number | undefined } = {},
  ): Promise<LoadEstimate> {
    const { to, replicas } = options;
    const { path, selection, base } = await this.resolveLoad(model, options);
    return this.#core.read(methods.estimate, { path, ...defined({ to, selection, replicas, base }) }, options);
  }

  /**
   * Explains why readers, loads and rollouts are waiting, most urgent first: all of them, or those of a path, a worker
   * (by id, host or address), a client or a job. Answers also without a leader. Throws `not-found` for an unknown worker
   * or job.
   *
   * @example
   * for (const { cause, message } of await client.why({ path: "/models/acme/tiny" })) console.log(cause, message);
   */
  async why(
    options: CallOptions & {
      readonly path?: string;
      readonly worker?: string;
      /** A pod, an IP address, a caller's name, or the directory of a FUSE mount. */
      readonly client?: string;
      readonly job?: JobId;
      /** With `job` and `worker`: the `namespace/name` of a pod that waits for that load, so that `client` finds it. */
      readonly waitingPod?: string;
      readonly limit?: number;
      /** Called if `limit` has left out rows. */
      readonly onTruncated?: () => void;
    } = {},
  ): Promise<readonly Wait[]> {
    const { path, worker, client, job, waitingPod, limit } = options;
    const request = { ...defined({ path, worker, client, job, waitingPod, limit }), withReaders: true };
    const { waits, isTruncated } = await this.#core.read(methods.why, request, options);
    if (isTruncated === true) options.onTruncated?.();
    return waits;
  }

  /**
   * Starts a job that loads a model, file or tree into worker caches; follow it with `job.progress()`. Takes a path, or
   * a name as `resolveModel` does. The problems that `planLoad` reports are thrown here: `not-found`,
   * `unavailable` (no matching workers) or `no-space`.
   *
   * @example
   * const job = await client.load("acme/tiny", { to: "zone=a" });
   * const { state } = await job.done();
   */
  async load(model: string, options: LoadOptions = {}): Promise<LoadJob> {
    const { to = "all", priority, pin, maxListingAgeMs, isStart = false } = options;
    const { path, selection, base } = await this.resolveLoad(model, options);
    const fields = defined({ priority, pin, selection, base, maxListingAgeMs, isStart });
    const reply = await this.#core.session.change(
      methods.load,
      { path, to, ...fields, ...requested(options) },
      options,
    );
    return new LoadJob(this.#core.masters, reply.job, reply.plan);
  }

  /**
   * Evicts a file or tree from all workers, except pinned files. The files remain in the namespace.
   *
   * @example
   * const { bytes } = await client.free("/models/acme/old");
   */
  free(path: string, options: CallOptions = {}): Promise<FreedBytes> {
    // Idempotent, so it is safe to retry.
    return this.#core.masters.call(methods.free, { path }, { ...options, retryUnknown: true });
  }

  /**
   * Lists running and finished load jobs, newest first.
   *
   * @example
   * const [newest] = await client.jobs({ limit: 1 });
   */
  async jobs(
    options: CallOptions & {
      readonly limit?: number;
      /** Called if `limit` has left out rows. */
      readonly onTruncated?: () => void;
    } = {},
  ): Promise<readonly JobStatus[]> {
    const { jobs, isTruncated } = await this.#core.read(methods.jobs, defined({ limit: options.limit }), options);
    if (isTruncated === true) options.onTruncated?.();
    return jobs;
  }

  /**
   * Returns a job's status. Throws `not-found` if the masters no longer retain the job.
   *
   * @example
   * const { state, bytesDone } = await client.job(job.id);
   */
  job(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#core.read(methods.job, { id }, options);
  }

  /**
   * Yields a job's status about every `intervalMs` until the job ends. The last item is the final status.
   *
   * @example
   * for await (const { bytesDone, bytesTotal } of client.watchJob(job.id)) console.log(bytesDone / bytesTotal);
   */
  watchJob(
    id: JobId,
    options: { readonly intervalMs?: number; readonly signal?: AbortSignal } = {},
  ): AsyncGenerator<JobStatus> {
    return watchJob(this.#core.masters, id, options);
  }

  /**
   * Cancels a job. Data that it has already loaded stays cached. Another team's job needs `admin` on its path.
   *
   * @example
   * await client.cancelJob(job.id);
   */
  cancelJob(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#core.masters.call(methods.cancelJob, { id }, { ...options, retryUnknown: true });
  }

  /**
   * Restarts a job that failed completely or partly.
   *
   * @example
   * await client.retryJob(job.id);
   */
  retryJob(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#core.masters.call(methods.retryJob, { id }, { ...options, retryUnknown: true });
  }

  /**
   * Drains a worker: copies files that are cached only there to other workers. Call it again to get the progress.
   * `cancel` returns the worker to service.
   *
   * @example
   * const { state } = await client.drain("worker-3");
   */
  drain(worker: string, options: CallOptions & { readonly cancel?: boolean } = {}): Promise<DrainStatus> {
    const { cancel } = options;
    return this.#core.masters.call(
      methods.drain,
      { worker: worker as WorkerId, ...defined({ cancel }) },
      { ...options, retryUnknown: true },
    );
  }

  /**
   * Declares a worker gone for good. Once it stops responding, it is removed instead of being reported as lost. Its
   * certificate is revoked, unless `keepCertificate` is set or other nodes may need it: `onCertificates` gets the
   * outcome. Returns false if there is no such worker.
   *
   * @example
   * await client.forgetWorker("worker-3");
   */
  async forgetWorker(
    worker: string,
    options: CallOptions & {
      readonly keepCertificate?: boolean;
      readonly onCertificates?: (outcome: Revocations) => void;
    } = {},
  ): Promise<boolean> {
    const { keepCertificate, onCertificates, ...call } = options;
    const request = { worker: worker as WorkerId, ...(keepCertificate && { keepCertificate }) };
    const reply = await this.#core.masters.call(methods.forgetWorker, request, { ...call, retryUnknown: true });
    if (reply.certificates !== undefined) onCertificates?.(reply.certificates);
    return reply.wasKnown;
  }

  /**
   * Lists the workers that are draining or drained. Stopping a drained one still loses its `lastCopies`.
   *
   * @example
   * const busy = (await client.drains()).filter(({ state }) => state === "draining");
   */
  async drains(options: CallOptions = {}): Promise<readonly DrainStatus[]> {
    return (await this.#core.read(methods.drains, {}, options)).drains;
  }

  /**
   * Lists all models (directories with weights), or those below `path`, with the workers that cache them. `readyOn`
   * selects the models that are READY on that worker. With `selection`, sizes, states and directories refer to the
   * selected files, and the call throws `not-found` if no model has such weights.
   *
   * @example
   * const ready = (await client.models()).filter((model) => model.places.some(({ state }) => state === "READY"));
   */
  async models(options: ModelsOptions = {}): Promise<readonly ModelStatus[]> {
    return (await this.modelsPage(options)).models;
  }

  /**
   * Like `models`, but also returns `next` if more than `limit` models match. Pass it as `after` to continue.
   *
   * @example
   * const { models, next } = await client.modelsPage({ limit: 100 });
   */
  modelsPage(options: ModelsOptions = {}): Promise<ModelsPage> {
    const { path, limit = Number.POSITIVE_INFINITY, readyOn, selection, isRecent, worker, withUse } = options;
    const query = defined({ path, readyOn, selection, isRecent, worker, withUse });
    const ask = async (): Promise<ModelsPage> => {
      const models: ModelStatus[] = [];
      let { after } = options;
      do {
        const request = { ...query, ...defined({ after }), limit: Math.min(limit - models.length, modelsPerRequest) };
        const page = await this.#core.read(methods.models, request, options);
        models.push(...page.models);
        after = page.next;
      } while (after !== undefined && models.length < limit);
      return { models, ...defined({ next: after }) };
    };
    return this.#core.lastKnown<ModelsPage>({
      key: `models ${limit} ${JSON.stringify([query, options.after])}`,
      subject: "the list of models",
      ask,
      staysValid: () => false,
      weigh: ({ models }) => models.length,
    });
  }

  /**
   * Returns the files of a tree, currently (`main`) or at a commit. Throws `not-found` for an unknown commit.
   * `selection` limits the list to the selected files.
   *
   * @example
   * const { commit, files } = await client.revision("/models/acme/tiny");
   */
  async revision(
    path: string,
    revision = "main",
    options: CallOptions & { readonly selection?: FileSelection | undefined } = {},
  ): Promise<Revision> {
    const { selection } = options;
    type Answer = Revision & { readonly isImmutable?: boolean; readonly separation?: string };
    const {
      isImmutable: _,
      separation: _separation,
      ...found
    } = await this.#core.lastKnown<Answer>({
      key: revisionKey(path, revision, selection),
      subject: `revision ${revision} of ${path}`,
      ask: async (last) => {
        const request = {
          path,
          revision,
          ...defined({
            known: last?.current === true ? last.commit : undefined,
            selection,
            separation: last?.separation,
          }),
        };
        const { unchanged, ...answer } = await this.#core.read(methods.revision, request, options);
        return unchanged === true && last !== undefined ? { ...answer, files: last.files } : answer;
      },
      // A commit id is a digest of the files, in every store.
      staysValid: (reply) => reply.commit === revision || isMarkedImmutable(reply),
      needsLast: true,
      weigh: (answer) => answer.files.length,
    });
    return found;
  }

  /**
   * Drops the reply of `revision` that is kept for an outage.
   * @internal
   */
  forgetRevision(path: string, revision: string, selection: FileSelection | undefined): void {
    this.#core.forgetLastKnown(revisionKey(path, revision, selection));
  }

  /**
   * Describes why a model, or the selected part of it, is not whole; undefined if it is.
   * @internal
   */
  async checkManifest(
    path: string,
    { selection, ...options }: CallOptions & { readonly selection?: FileSelection | undefined } = {},
  ): Promise<string | undefined> {
    const { reason } = await this.#core.lastKnown<{ readonly reason?: string }>({
      key: `manifest ${JSON.stringify([path, selection])}`,
      subject: `the manifest of ${path}`,
      ask: () => this.#core.read(methods.checkManifest, { path, ...defined({ selection }) }, options),
      staysValid: () => false,
      weigh: () => 1,
    });
    return reason;
  }

  /**
   * The names of a model's symbolic links whose files this caller does not get.
   * @internal
   */
  async lackedLinks(path: string, options: CallOptions = {}): Promise<readonly string[]> {
    return (await this.#core.read(methods.checkManifest, { path, onlyLinks: true }, options)).links ?? [];
  }

  /**
   * Aliases: names such as `/models/acme/chat@prod` that point to a model version on all gateways.
   *
   * @example
   * await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v12");
   */
  get aliases(): Aliases {
    return new Aliases(this.#core.masters);
  }

  /**
   * Rollouts: what each site serves under a name, and the promotion of waves.
   *
   * @example
   * await client.rollouts.promote("/models/acme/chat@prod", { version: "v12" });
   */
  get rollouts(): Rollouts {
    return new Rollouts(this.#core.masters);
  }

  /**
   * Policies: rules that load, alias and retire published model versions automatically.
   *
   * @example
   * await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
   */
  get policies(): Policies {
    return new Policies(this.#core.masters);
  }

  /**
   * Checks whether the under store lets the holder of `token` list (`names`) or read (`bytes`) a path. Returns the
   * store's notes on the path, e.g. its licence. Throws `unauthenticated`, `denied` or `not-found`. With `orMount`, the
   * mount's own token suffices too.
   *
   * @example
   * const { license } = await client.authorize("/hub/models--acme--tiny", { to: "bytes", token: "hf_..." });
   */
  async authorize(
    path: string,
    access: CallOptions & {
      readonly to: "names" | "bytes";
      readonly token?: string | undefined;
      readonly orMount?: boolean;
      /** @internal */
      readonly user?: string | undefined;
      /** Called if the store does not respond, so that what the cluster knows of the path may be outdated. */
      readonly onWarning?: ((warning: string) => void) | undefined;
    },
  ): Promise<Readonly<Record<string, string>>> {
    const { to, token, orMount, user, onWarning } = access;
    const request = { path, to, ...defined({ token, orMount, user }) };
    const { notes, warning } = await this.#core.read(methods.authorize, request, access);
    if (warning !== undefined) onWarning?.(warning);
    return notes;
  }

  /**
   * Lists the branches and tags of the Hub repository that contains `path`.
   * @internal
   */
  async hubRefs(
    path: string,
    options: CallOptions & { readonly token?: string | undefined },
  ): Promise<readonly { readonly ref: string; readonly commit: string }[]> {
    const request = { path, to: "names", withRefs: true, ...defined({ token: options.token }) } as const;
    return (await this.#core.read(methods.authorize, request, options)).refs ?? [];
  }

  /**
   * The directory that would take the name of this Hub snapshot, if the masters confirm that nothing does.
   * @internal
   */
  async vacantDirectory(
    snapshot: string,
    revision: string,
    options: CallOptions & { readonly token?: string | undefined },
  ): Promise<string | undefined> {
    const request = {
      path: snapshot,
      to: "names",
      orMount: true,
      revision,
      ...defined({ token: options.token }),
    } as const;
    return (await this.#core.read(methods.authorize, request, options)).vacant;
  }
}

function revisionKey(path: string, revision: string, selection: FileSelection | undefined): string {
  return `revision ${revision} ${JSON.stringify(selection)} ${path}`;
}
