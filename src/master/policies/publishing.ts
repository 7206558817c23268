/**
 * Detects when a version is published. Trainers upload file by file and do not signal the end. A version therefore
 * counts as published when its file names show nothing missing (completeness.ts), its contents show no defect
 * (inspection.ts, whole-commits.ts), and a second listing, shortly after the last change, finds the same files. A manifest that matches
 * saves that wait. To signal the end explicitly, write the policy's `marker` file last. A new leader repeats the checks, but not the wait (quiet-starts.ts).
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { Inspection } from "../../base/models/inspection.ts";
import { requirementsOf } from "../../base/models/uploads.ts";
import { type Path } from "../../base/path.ts";
import { type Release, Slots } from "../../base/slots.ts";
import { loadPriority, readerPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Manifests } from "../models/manifests.ts";
import { commitFilesMax, type Revisions } from "../models/revisions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Model } from "../models/unit-scan.ts";
import { whyIncomplete } from "../rollout/completeness.ts";
import { type RolloutFacts } from "../rollout/facts.ts";
import { namesOf } from "../rollout/version-order.ts";
import type { Rule } from "../rollout/versions.ts";
import type { Notices } from "../state/notices.ts";
import { QuietStarts } from "./quiet-starts.ts";
import type { StoredDocumentsParts } from "./stored-documents.ts";
import type { VersionCopies } from "./version-copies.ts";
import type { VersionStore } from "./version-store.ts";

export type PublishingLimits = {
  /** Delay between the last change and the confirming listing. */
  readonly quietMs: number;
  /** Delay before retrying a failed under store. */
  readonly retryMs: number;
  /** Concurrent checks. A mount that has none may always start one. */
  readonly checksAtOnce: number;
  /** A check that takes longer waits for its own files, and no longer counts. This many may do so. */
  readonly slowAfterMs: number;
  readonly slowMax: number;
};

export const publishingLimits: PublishingLimits = {
  quietMs: 1000,
  retryMs: 5000,
  checksAtOnce: 8,
  slowAfterMs: 1000,
  slowMax: 64,
};

/** A repair is noticed within this time, however old the defect is. */
const restMsMax = 30_000;
const seenMax = 100_000;

type Seen = {
  readonly commit: string;
  /** Monotonic time when this commit was first seen. */
  readonly sinceMs: number;
  /** Monotonic time of the earliest next check. */
  nextMs: number;
  isChecking: boolean;
  /** A comparison with other versions may take long, and ends when the directory changes again. */
  comparing?: AbortController;
  /** Undefined until its contents have been read. */
  inspected: { readonly defect: string | undefined } | undefined;
  /** With other contents. */
  wasPublished?: boolean;
  /** At the last check. */
  wasDefective?: boolean;
  /** The error of the last check, if that failed. */
  failure: string | undefined;
};

type Due = {
  readonly model: Model;
  readonly series: Path;
  readonly seen: Seen;
  readonly signal: AbortSignal;
  readonly isDefective: boolean;
};

export type PublishingDependencies = StoredDocumentsParts & {
  readonly namespace: Pick<Namespace, "find">;
  readonly files: Pick<TreeFiles, "collect" | "mountsOf">;
  readonly inspection: Pick<Inspection, "defectOf">;
  readonly revisions: Pick<Revisions, "find">;
  readonly copies: Pick<VersionCopies, "recognize">;
  readonly manifests: Pick<Manifests, "isAsPublished">;
  readonly versions: VersionStore;
  readonly notices: Notices;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<PublishingLimits>;
};

class TermState {
  readonly seen: BoundedMap<Path, Seen>;
  /** Versions that wait for a slot to be checked in. */
  readonly due = new Map<Path, Due>();

  constructor({ namespace }: PublishingDependencies) {
    this.seen = new BoundedMap({ entriesMax: seenMax, isObsolete: (path) => namespace.find(path) === undefined });
  }
}

export class Publishing {
  readonly #deps: PublishingDependencies;
  readonly #limits: PublishingLimits;
  readonly #checks: Slots;
  readonly #slowChecks: Slots;
  readonly #starts: QuietStarts;
  /** Since this master started. */
  publishedCount = 0;
  #onDue: (path: Path, atMs: number) => void = () => {};
  readonly #state: () => TermState;

  constructor(dependencies: PublishingDependencies) {
    this.#state = dependencies.terms.local(() => new TermState(dependencies));
    this.#deps = dependencies;
    this.#starts = new QuietStarts(dependencies);
    this.#limits = { ...publishingLimits, ...dependencies.limits };
    const limit = this.#limits.checksAtOnce;
    this.#slowChecks = new Slots({ name: "slow checks", limit: this.#limits.slowMax });
    this.#checks = new Slots({ name: "checks", limit, reserve: { perStore: 1 }, waitersMax: Number.POSITIVE_INFINITY });
  }

  /** Sets the only listener. It learns when a version is published, and when its quiet time will end (monotonic time). */
  onDue(listener: (path: Path, atMs: number) => void): void {
    this.#onDue = listener;
  }

  /** The reason why the version is incomplete; undefined if it appears complete. */
  waits({ path, commit, files, unfinished }: Model, rule: Rule | undefined): string | undefined {
    const seen = this.#see(path, commit);
    const names = namesOf({ path, files });
    return whyIncomplete({ names, unfinished }, { marker: rule?.policy.marker }) ?? seen.inspected?.defect;
  }

  /** Whether the contents of an unpublished version have been read, and with what error if they could not be. */
  progressOf({ path, commit }: Model): ReturnType<RolloutFacts["checkOf"]> {
    const known = this.#state().seen.get(path);
    const seen = known?.commit === commit ? known : undefined;
    return {
      isInspected: seen?.inspected !== undefined,
      failure: seen?.failure,
    };
  }

  /** The defect in the files of a version directory that was sound when it was published. */
  damageOf({ path, commit }: Pick<Model, "path" | "commit">): string | undefined {
    const seen = this.#state().seen.get(path);
    return seen?.commit === commit && seen.wasPublished === true ? seen.inspected?.defect : undefined;
  }

  /** Lists a version with a defect again, without publishing it. An upload that only lacks files waits for the sync. */
  recheck(model: Model, series: Path, signal: AbortSignal): void {
    const seen = this.#state().seen.get(model.path);
    const wasPublished = this.#deps.versions.of(series).some(({ path }) => path === model.path && path !== series);
    if (seen !== undefined) seen.wasPublished = wasPublished;
    if (seen?.commit === model.commit && (seen.inspected?.defect !== undefined || wasPublished))
      this.#queue({ model, series, seen, signal, isDefective: true });
  }

  /** Checks the version against its under store in the background, then publishes it. */
  confirm(model: Model, series: Path, signal: AbortSignal): void {
    const seen = this.#see(model.path, model.commit);
    if (seen.wasDefective === true) Object.assign(seen, { nextMs: 0, wasDefective: false });
    this.#queue({ model, series, seen, signal, isDefective: false });
  }

  #queue(due: Due): void {
    const { model, seen } = due;
    if (seen.isChecking || this.#deps.clock.monotonicMs() < seen.nextMs) return;
    const { path } = model;
    const isQueued = this.#state().due.has(path);
    this.#state().due.set(path, due);
    if (isQueued) return;
    // A policy that is new to thousands of models must not delay the next version of one that is in use.
    const priority = this.#deps.versions.of(due.series).length > 0 ? readerPriority : loadPriority(0);
    const request = { store: this.#deps.files.mountsOf(path), priority: () => priority };
    void this.#checks.take(request).then(async (release) => {
      let releaseSlow: Release | undefined;
      const timer = this.#deps.clock.timer(this.#limits.slowAfterMs, () => {
        releaseSlow = this.#slowChecks.tryTake(request);
        if (releaseSlow !== undefined) release();
      });
      await this.#checkDue(path);
      timer.clear();
      (releaseSlow ?? release)();
    });
  }

  /** Never rejects. */
  async #checkDue(path: Path): Promise<void> {
    const due = this.#state().due.get(path);
    this.#state().due.delete(path);
    if (due === undefined || due.signal.aborted) return;
    const { seen, signal } = due;
    seen.isChecking = true;
    try {
      await this.#check(due);
      seen.failure = undefined;
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      seen.failure = error.message;
      if (!signal.aborted && seen.comparing?.signal.aborted !== true)
        this.#deps.logger.warn("could not check whether a version is published", { path, error });
    }
    seen.isChecking = false;
  }

  async #check({ model, series, seen, signal, isDefective }: Due): Promise<void> {
    const { files, inspection, revisions, versions, notices, copies, clock } = this.#deps;
    const { path, commit } = model;
    const { quietMs, retryMs } = this.#limits;
    const nowMs = clock.monotonicMs();
    const isQuiet = nowMs - seen.sinceMs >= quietMs || (await this.#deps.manifests.isAsPublished(model));
    const restMs = Math.max(retryMs, isDefective ? Math.min(restMsMax, (nowMs - seen.sinceMs) / 2) : 0);
    seen.wasDefective = isDefective;
    seen.nextMs = isQuiet ? nowMs + restMs : seen.sinceMs + quietMs;
    if (isQuiet) {
      // List the store again: a file that has grown since has a new id.
      const now = await files.collect(path, commitFilesMax, signal);
      const ids = new Set(now.map(({ id }) => id));
      if (now.length !== model.files.length || model.files.some(({ id }) => !ids.has(id))) {
        seen.nextMs = 0;
        return;
      }
    } else void this.#starts.record(path, commit, nowMs - seen.sinceMs);
    // A manifest can arrive or be removed without a new commit.
    seen.inspected = { defect: await inspection.defectOf(path, model.files, signal) };
    if (!isQuiet) this.#onDue(path, seen.nextMs);
    if (!isQuiet || isDefective || seen.inspected.defect !== undefined) return;
    // This also stores the commit's file list.
    const found = await revisions.find(path, "main", signal);
    if (found.commit !== commit) return;
    seen.comparing = new AbortController();
    await copies.recognize(model, series, AbortSignal.any([signal, seen.comparing.signal]));
    notices.emit({ kind: "published", path, commit });
    await notices.kept;
    await versions.published(series, path, commit, requirementsOf(namesOf(model)));
    this.publishedCount++;
    this.#onDue(path, 0);
  }

  #see(path: Path, commit: string): Seen {
    const known = this.#state().seen.get(path);
    if (known?.commit === commit) return known;
    known?.comparing?.abort();
    const sinceMs = this.#deps.clock.monotonicMs() - (known === undefined ? this.#starts.quietMs(path, commit) : 0);
    const seen = { commit, sinceMs, nextMs: 0, isChecking: false, inspected: undefined, failure: undefined };
    this.#state().seen.set(path, seen);
    return seen;
  }
}
