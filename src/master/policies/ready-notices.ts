/**
 * Sends one `ready` notice each time a model becomes READY. A policy announces its rollout when all targets have the
 * version. Other models are found by a scan, which runs only while a webhook subscribes: they are announced when they
 * are READY on a worker and no load of them is still running. Announcements are journaled, so that neither a new leader
 * nor a restarted worker repeats them.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { missingShard } from "../../base/models/uploads.ts";
import type { Path } from "../../base/path.ts";
import { egressDomain } from "../../base/place.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Models } from "../models/models.ts";
import type { Model } from "../models/unit-scan.ts";
import { namesOf } from "../rollout/version-order.ts";
import { restAfter } from "../state/loop.ts";
import type { Notices } from "../state/notices.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { StoredDocuments, type StoredDocumentsParts } from "./stored-documents.ts";

const announcedMax = 100_000;
const workersRecordedMax = 16;

/** `workers`: some of those that had the model. It can be announced again once they have all dropped it. */
type Announced = { readonly path: Path; readonly commit: string; readonly workers: readonly WorkerId[] };

/** A model, with the subsets of its files that make it READY too. */
type Selected = Model & { readonly subsets?: readonly Pick<Model, "files">[] };

export type ReadyNoticesDependencies = StoredDocumentsParts & {
  readonly namespace: Pick<Namespace, "version" | "find">;
  readonly models: Pick<Models, "cached">;
  readonly blockMap: Pick<BlockMap, "holders" | "isComplete" | "onChange">;
  readonly registry: Pick<WorkerRegistry, "serving">;
  readonly jobs: Pick<Jobs, "runningVersions">;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly notices: Notices;
  readonly clock: Clock;
  /** Whether a webhook subscribes to `ready`. */
  readonly isSubscribed: () => boolean;
  /** A model must be unchanged for this long, because files that are written through Headpond are cached at once. */
  readonly quietMs: number;
};

class TermState {
  /** Commits that were READY before the first webhook subscribed, by path. They are journaled without a notice. */
  preexisting = new Map<Path, string>();
  /** Monotonic times when unannounced commits were first seen READY. */
  sinceMs = new Map<string, number>();
  isDue = true;
  namespaceVersion = -1;
  nextMs = 0;
}

export class ReadyNotices {
  readonly #deps: ReadyNoticesDependencies;
  readonly #announced: StoredDocuments<Announced>;
  readonly #state: () => TermState;

  constructor(dependencies: ReadyNoticesDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    this.#announced = new StoredDocuments(dependencies, "ready/", announcedMax);
    dependencies.blockMap.onChange(({ before, after }) => {
      if (before.complete === after.complete || this.#state().isDue) return;
      this.#state().isDue = true;
      dependencies.terms.current.notify();
    });
  }

  /** Whether another scan is due. */
  get isWaiting(): boolean {
    const { isDue, namespaceVersion } = this.#state();
    return (isDue || namespaceVersion !== this.#deps.namespace.version) && this.#deps.isSubscribed();
  }

  /** Called before a webhook subscribes, so that it does not receive the past. */
  async skipExisting(): Promise<void> {
    if (this.#deps.isSubscribed()) return;
    const ready = (await this.#deps.models.cached()).filter((model) => this.#readyOn(model).length > 0);
    const loading = new Set(this.#deps.jobs.runningVersions());
    const settled = ready.filter(({ files }) => !files.some(({ id }) => loading.has(id)));
    this.#state().preexisting = new Map(settled.map(({ path, commit }) => [path, commit]));
    this.#state().isDue = true;
  }

  /** Does nothing if this commit is already announced. */
  async announce(model: Selected): Promise<void> {
    const { path, commit } = model;
    const { notices, registry, isSubscribed } = this.#deps;
    if (isSubscribed() && this.#announced.get(path)?.commit === commit) return;
    const workers = this.#readyOn(model);
    if (this.#state().preexisting.get(path) !== commit) {
      const ready = new Set(workers);
      const places = registry
        .serving()
        .flatMap(({ id, address }) => (ready.has(id) ? egressDomain(address.place) : []));
      notices.emit({ kind: "ready", path, commit, places: [...new Set(places)].sort() });
      await notices.kept;
    }
    if (!isSubscribed()) return;
    await this.#announced.change(path, () => ({ path, commit, workers: workers.slice(0, workersRecordedMax) }));
    this.#state().preexisting.delete(path);
  }

  /** Announces the models that have become READY, except those that a policy is still checking or rolling out, or may be. */
  async scan(isRollingOut: (model: Model) => boolean | undefined, signal: AbortSignal): Promise<void> {
    const { namespace, models, jobs, slices, clock, isSubscribed, quietMs } = this.#deps;
    if (!isSubscribed()) return;
    const nowMs = clock.monotonicMs();
    if (namespace.version !== this.#state().namespaceVersion) this.#state().isDue = true;
    this.#state().namespaceVersion = namespace.version;
    if (!this.#state().isDue || nowMs < this.#state().nextMs) return;
    this.#state().isDue = false;
    const loading = new Set(jobs.runningVersions());
    const sinceMs = new Map<string, number>();
    const due: Selected[] = [];
    const cached = await models.cached();
    const paths = new Set(cached.map(({ path }) => path));
    for (const path of this.#state().preexisting.keys()) if (!paths.has(path)) this.#state().preexisting.delete(path);
    const dropped = this.#announced
      .all()
      .filter(
        ({ path, workers }) => !paths.has(path) && (namespace.find(path) === undefined || this.#areServing(workers)),
      )
      .map(({ path }) => path);
    const visit = (model: Selected): void => {
      const { path, commit, files } = model;
      const announced = this.#announced.get(path);
      if (this.#readyOn(model).length === 0) {
        this.#state().preexisting.delete(path);
        if (announced?.commit === commit && this.#areServing(announced.workers)) dropped.push(path);
        return;
      }
      if (announced?.commit === commit || missingShard(namesOf(model)) !== undefined) return;
      const standing = isRollingOut(model);
      // It may have been decided without a change to the journal.
      if (standing === undefined) this.#state().isDue = true;
      if (standing !== false) return;
      const key = `${commit} ${path}`;
      const firstMs = this.#state().sinceMs.get(key) ?? nowMs;
      sinceMs.set(key, firstMs);
      if (nowMs - firstMs >= quietMs && !files.some(({ id }) => loading.has(id))) due.push(model);
    };
    await slices.forEach(cached, visit, signal);
    this.#state().nextMs = clock.monotonicMs() + restAfter(clock.monotonicMs() - nowMs);
    this.#state().sinceMs = sinceMs;
    this.#state().isDue ||= sinceMs.size > 0;
    for (const path of dropped) await this.#announced.change(path, () => undefined);
    for (const model of due) await this.announce(model);
  }

  /** A worker that is offline may return with its cache. */
  #areServing(workers: readonly WorkerId[]): boolean {
    const serving = new Set(this.#deps.registry.serving().map(({ id }) => id));
    return workers.every((id) => serving.has(id));
  }

  #readyOn(model: Selected): WorkerId[] {
    return [...new Set([model, ...(model.subsets ?? [])].flatMap(({ files }) => this.#holdersOf(files)))];
  }

  #holdersOf(files: readonly FileDescriptor[]): WorkerId[] {
    const { blockMap } = this.#deps;
    const [first] = files;
    const some = first === undefined ? [] : blockMap.holders(first.inodeId, first.contentVersion);
    return some.filter((id) => files.every((file) => blockMap.isComplete(id, file.inodeId, file.contentVersion)));
  }
}
