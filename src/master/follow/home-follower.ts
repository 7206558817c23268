/**
 * The loops of a site's leader: one long-polls home and journals what differs, one applies that copy, and one reports
 * back. They share only the journal and a queue, so a slow listing delays neither a report nor the next change.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { type HomeBucket, type HomeEntry, homeStateFormat } from "../../base/models/home-state.ts";
import type { Path } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import type { SiteReports } from "../../base/status/site-reports.ts";
import type { Clock } from "../../io/clock.ts";
import { randomId } from "../../io/crypto/random-secret.ts";
import type { Logger } from "../../io/logger.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { entryKeys, type HomeMirror } from "../policies/home-mirror.ts";
import { restAfter } from "../state/loop.ts";
import type { Term, Terms } from "../state/term.ts";
import { Buckets, tagOf } from "./buckets.ts";
import type { MirrorApplier } from "./mirror-applier.ts";
import { sendInPages } from "./report-pages.ts";
import type { CheckedHealth, SiteReporter } from "./site-reporter.ts";
import type { SiteVersions } from "./site-versions.ts";

export type FollowLimits = {
  /** How long home holds a poll while nothing changes. */
  readonly pollMs: number;
  /** Interval at which home looks for changes, and a site for something to apply or report. */
  readonly tickMs: number;
  /** Interval of a site's reports while its versions do not change. */
  readonly reportMs: number;
  /** Delay after a failed call. A change that could not be applied waits longer each time, up to 30 times this. */
  readonly retryMs: number;
};

export const followLimits: FollowLimits = { pollMs: 10_000, tickMs: 200, reportMs: 5000, retryMs: 1000 };

const callTimeoutMs = 10_000;
const appliesAtOnce = 8;
const retryFactorMax = 30;
const problemsMax = 10;
/** The queue's key for all policies. Its other keys are those of entries. */
const policiesKey = "policies";

export type CallHome = <Name extends "followHome" | "reportSite">(
  name: Name,
  request: RequestOf<MasterMethods[Name]>,
  options: { readonly signal: AbortSignal; readonly timeoutMs: number },
) => Promise<ReplyOf<MasterMethods[Name]>>;

export type HomeFollowerDependencies = {
  readonly terms: Terms;
  /** Undefined unless this cluster is a site. */
  readonly home: () => CallHome | undefined;
  readonly mirror: HomeMirror;
  readonly applier: MirrorApplier;
  readonly reporter: SiteReporter;
  readonly versions: SiteVersions;
  /** Called after each attempt to apply a model. */
  readonly onModelChanged: (path: Path) => void;
  /** Resolves when workers have reported their caches. */
  readonly settled: () => Promise<void>;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: FollowLimits;
};

type Pending = { readonly policy?: string | undefined; dueMs: number; failures: number; error?: string };

/** The state of following, from the start of a term or from leaving a home. */
class Link {
  scope: Term | undefined;
  readonly pending = new Map<string, Pending>();
  /** The pending models that the site already had. They go before the new ones, of which there may be thousands. */
  readonly urgent = new Set<string>();
  lastReplyMs = 0;
  error: string | undefined;
  /** Why the last report failed, although home answers polls. */
  reportError: string | undefined;
  isCloned = false;
  /** False while the site may have names of a model that home no longer has. */
  isSwept = false;
}

export class HomeFollower {
  readonly #deps: HomeFollowerDependencies;
  /** Of the mirror's entries. */
  readonly #buckets = new Buckets();
  #link = new Link();

  constructor(dependencies: HomeFollowerDependencies) {
    this.#deps = dependencies;
    dependencies.mirror.onChange((before, after) => this.#buckets.set((after ?? before)?.key ?? "", after));
  }

  /** Undefined unless this cluster is a site. */
  get status(): SiteReports["home"] {
    const { home, mirror, clock } = this.#deps;
    if (home() === undefined) return undefined;
    const errors = [this.#link.reportError, ...[...this.#link.pending.values()].map(({ error }) => error)];
    const problems = errors.filter((error) => error !== undefined).slice(0, problemsMax);
    const { repliedMs = Number.POSITIVE_INFINITY } = mirror.entries.get(entryKeys.lastReply) ?? {};
    const silentMs = Math.round(Math.max(clock.monotonicMs() - this.#link.lastReplyMs, clock.wallMs() - repliedMs));
    return {
      silentMs,
      problems,
      ...(this.#link.error && { error: this.#link.error }),
      ...(this.#link.isCloned && { isCloned: true }),
    };
  }

  lead(term: Term): void {
    const { mirror, clock } = this.#deps;
    const scope = term.child();
    this.#link = new Link();
    this.#link.scope = scope;
    this.#link.lastReplyMs = clock.monotonicMs();
    const wasCutOff = mirror.entries.get(entryKeys.lastReply) !== undefined;
    if (wasCutOff) this.#link.error = "the link was down before this leader started";
    this.#poll(scope);
    this.#apply(scope);
    this.#report(scope);
  }

  /** Asks home now, because the poll may not have heard of a restore yet. */
  async isHomeRestored(): Promise<boolean> {
    const { home, terms } = this.#deps;
    const request = { tags: this.#own.tags, waitMs: 0, format: homeStateFormat, cursor: "" };
    const reply = await home()?.("followHome", request, { signal: terms.current.signal, timeoutMs: callTimeoutMs });
    return reply?.isRestored === true;
  }

  /** Releases what home manages, after the loops have ended, so that no reply in flight restores any of it. */
  async leave(): Promise<boolean> {
    const { terms, applier } = this.#deps;
    const link = this.#link;
    try {
      await link.scope?.end();
      return await applier.release();
    } finally {
      if (terms.isLeading && this.#link === link) this.lead(terms.current);
    }
  }

  get #own(): Buckets {
    this.#deps.mirror.refresh();
    return this.#buckets;
  }

  #poll(scope: Term): void {
    const { clock, logger, limits } = this.#deps;
    let cursor = "";
    /** The first poll after a failure returns at once, to show that the link is back. */
    let waitMs = 0;
    let restMs = 0;
    scope.loop("home-poll", { everyMs: () => restMs }, async (signal) => {
      restMs = limits.retryMs;
      const home = this.#deps.home();
      if (home === undefined) {
        this.#link.lastReplyMs = clock.monotonicMs();
        return;
      }
      try {
        const options = { signal, timeoutMs: waitMs + callTimeoutMs };
        const request = { tags: this.#own.tags, waitMs, format: homeStateFormat, cursor };
        const { buckets, partial, isRestored = false } = await home("followHome", request, options);
        this.#link.lastReplyMs = clock.monotonicMs();
        await this.#store(buckets, partial?.entries ?? [], signal);
        cursor = partial?.cursor ?? "";
        // Only a complete copy shows which models are gone.
        if (buckets.length === 0 && partial === undefined && !isRestored && !this.#link.isSwept) {
          this.#link.isSwept = true;
          await this.#deps.applier.removeOrphans();
        }
        this.#link.error = undefined;
        waitMs = buckets.length === 0 ? limits.pollMs : 0;
        restMs = 0;
      } catch (thrown) {
        if (signal.aborted) return;
        const error = toHeadpondError(thrown);
        if (this.#link.error === undefined) logger.warn("could not follow home; will retry", { error });
        this.#link.error = error.message;
        this.#link.isSwept = false;
        waitMs = 0;
        await this.#recordLastReply().catch(() => {});
      }
    });
  }

  /** Once per outage, so that the next leader knows since when it lasts. */
  async #recordLastReply(): Promise<void> {
    const { mirror, clock } = this.#deps;
    const key = entryKeys.lastReply;
    const repliedMs = Math.round(clock.wallMs() - (clock.monotonicMs() - this.#link.lastReplyMs));
    if (mirror.paths.length > 0) await mirror.entries.change(key, (now) => now ?? { key, tag: "cut off", repliedMs });
  }

  async #store(buckets: readonly HomeBucket[], changes: readonly HomeEntry[], signal: AbortSignal): Promise<void> {
    const { mirror } = this.#deps;
    for (const { index, entries } of buckets) {
      const keys = new Set(entries.map(({ key }) => key));
      for (const gone of this.#own.entriesOf(index).filter(({ key }) => !keys.has(key))) {
        if (gone.model !== undefined) this.#link.isSwept = false;
        await mirror.entries.change(gone.key, () => undefined);
        this.#enqueue(gone);
      }
    }
    const differing = [...changes, ...buckets.flatMap(({ entries }) => entries)]
      .map((entry) => ({ entry, before: this.#own.get(entry.key) }))
      .filter(({ entry, before }) => before?.tag !== entry.tag);
    const isUrgent = ({ before }: (typeof differing)[number]): boolean => (before?.model?.aliases.length ?? 0) > 0;
    // A model's `main` depends on its policy.
    const rank = (each: (typeof differing)[number]): number =>
      isUrgent(each) ? 0 : each.entry.model === undefined ? 1 : 2;
    for (const each of differing.sort((a, b) => rank(a) - rank(b))) {
      signal.throwIfAborted();
      await mirror.entries.change(each.entry.key, () => each.entry);
      this.#enqueue(each.entry);
      if (isUrgent(each)) this.#link.urgent.add(each.entry.key);
    }
  }

  #enqueue({ key, model, policy }: HomeEntry): void {
    this.#link.pending.set((model ?? policy) === undefined ? policiesKey : key, {
      policy: policy?.name,
      dueMs: 0,
      failures: 0,
    });
    this.#deps.terms.current.notify();
  }

  #apply(scope: Term): void {
    const { mirror, clock, limits } = this.#deps;
    const running = new SingleFlight<string, void>();
    let served: string | undefined;
    const servedNow = (): string =>
      mirror.paths.map((path) => `${path} ${mirror.covers(path)} ${mirror.isOwnStore(path)}`).join();
    const isDue = (): boolean => this.#link.pending.size > 0 || servedNow() !== served;
    const loop = scope.loop("home-changes", { everyMs: limits.tickMs, isDue }, (signal) => {
      // Also at the start, because the previous leader may have journaled a change without applying it.
      const now = servedNow();
      if (now !== served)
        for (const entry of mirror.entries.all()) if (entry.policy === undefined) this.#enqueue(entry);
      served = now;
      const { pending: all, urgent } = this.#link;
      for (const keys of [urgent, all.keys()]) {
        for (const key of keys) {
          if (running.size >= appliesAtOnce) break;
          const pending = all.get(key);
          if (pending === undefined) urgent.delete(key);
          if (pending === undefined || running.has(key) || pending.dueMs > clock.monotonicMs()) continue;
          void running.run(key, () => this.#applyOne(key, pending, signal)).then(() => loop.wake());
        }
      }
    });
    scope.onEnd(() => Promise.all(running.values()));
  }

  /** Never rejects. */
  async #applyOne(key: string, pending: Pending, signal: AbortSignal): Promise<void> {
    const { mirror, applier, clock, limits } = this.#deps;
    const model = mirror.entries.get(key)?.model;
    try {
      if (key === policiesKey) await applier.applyPolicies();
      else if (pending.policy !== undefined) await applier.applyPolicy(pending.policy);
      else if (model !== undefined) await applier.applyModel(model, signal);
      // Home may have removed the model meanwhile.
      if (model !== undefined && mirror.entries.get(key) === undefined) this.#link.isSwept = false;
      if (this.#link.pending.get(key) === pending) this.#link.pending.delete(key);
    } catch (error) {
      pending.error = `could not apply ${key}: ${toHeadpondError(error).message}`;
      pending.dueMs = clock.monotonicMs() + limits.retryMs * Math.min(retryFactorMax, ++pending.failures);
    }
    if (model !== undefined) this.#deps.onModelChanged(model.path);
    this.#deps.terms.current.notify();
  }

  #report(scope: Term): void {
    const { reporter, versions, clock, logger, limits } = this.#deps;
    const sender = randomId();
    let checked: CheckedHealth | undefined;
    let checking: Promise<unknown> | undefined;
    /** Monotonic times of the next check of the site's health, and of the next report without news. */
    let [checkMs, reportMs] = [0, 0];
    let tagAtHome = "";
    let progressAtHome = "";
    let restMs = 0;
    const check = async (signal: AbortSignal): Promise<void> => {
      const beganMs = clock.monotonicMs();
      try {
        checked = await reporter.health(signal);
      } catch (error) {
        // The next pass repeats it, and reports its error.
        checked = undefined;
        throw error;
      } finally {
        checkMs = beganMs + Math.max(limits.reportMs, restAfter(clock.monotonicMs() - beganMs));
        [checking, reportMs] = [undefined, 0];
      }
    };
    scope.onEnd(() => checking);
    scope.loop("home-reports", { everyMs: () => restMs }, async (signal) => {
      const home = this.#deps.home();
      restMs = limits.retryMs;
      try {
        if (home === undefined) return;
        await this.#deps.settled();
        // A rollout does not wait for a later check.
        if (checked === undefined) await check(signal);
        else if (clock.monotonicMs() >= checkMs) checking ??= check(signal).catch(() => {});
        const beganMs = clock.monotonicMs();
        const progress = { pendingModels: this.#link.pending.size, ...(await versions.update(signal)) };
        const [versionsTag, progressTag] = [versions.tag, tagOf(progress)];
        const isDue = beganMs >= reportMs || versionsTag !== tagAtHome || progressTag !== progressAtHome;
        if (isDue && checked !== undefined) {
          const health = { ...checked, ...progress, workers: reporter.workerCount };
          const request = { health, versionsTag, sender, ...versions.since(tagAtHome) };
          const options = { signal, timeoutMs: callTimeoutMs };
          const reply = await sendInPages(request, (page) => home("reportSite", page, options));
          [tagAtHome, this.#link.isCloned, this.#link.reportError] = [
            reply.versionsTag,
            reply.isCloned === true,
            undefined,
          ];
          [progressAtHome, reportMs] = [progressTag, beganMs + limits.reportMs];
        }
        restMs = limits.tickMs;
      } catch (error) {
        // The poll reports a link that is down.
        if (!signal.aborted && this.#link.error === undefined) {
          if (this.#link.reportError === undefined) logger.warn("could not report to home", { error });
          this.#link.reportError = `could not report to home: ${toHeadpondError(error).message}`;
        }
      }
    });
  }
}
