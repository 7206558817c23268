/**
 * The loops of a site's leader: one long-polls home and journals what differs, one applies that copy, and one reports
 * back. They share only the journal and a queue, so a slow listing delays neither a report nor the next change.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { type HomeBucket, type HomeEntry, homeStateFormat } from "../../base/models/home-state.ts";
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
import { type Buckets, bucketsOf, tagOf } from "./buckets.ts";
import type { MirrorApplier } from "./mirror-applier.ts";
import { sendInPages } from "./report-pages.ts";
import type { CheckedHealth, SiteReporter } from "./site-reporter.ts";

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
/** The queue's key for all policies. Its other keys are those of model entries. */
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
  /** Called after each attempt to apply a change. */
  readonly onApplied: () => void;
  /** Resolves when workers have reported their caches. */
  readonly settled: () => Promise<void>;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: FollowLimits;
};

type Pending = { dueMs: number; failures: number; error?: string };

/** The state of following, from the start of a term or from leaving a home. */
class Link {
  scope: Term | undefined;
  readonly pending = new Map<string, Pending>();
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
  #link = new Link();

  constructor(dependencies: HomeFollowerDependencies) {
    this.#deps = dependencies;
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
    const { home, mirror, terms } = this.#deps;
    const request = { tags: [...bucketsOf(mirror.entries.all()).tags], waitMs: 0, format: homeStateFormat };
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

  #poll(scope: Term): void {
    const { mirror, clock, logger, limits } = this.#deps;
    let own: Buckets | undefined;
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
        const before = own ?? bucketsOf(mirror.entries.all());
        own = undefined;
        const options = { signal, timeoutMs: waitMs + callTimeoutMs };
        const { buckets, isRestored = false } = await home(
          "followHome",
          { tags: [...before.tags], waitMs, format: homeStateFormat },
          options,
        );
        this.#link.lastReplyMs = clock.monotonicMs();
        if (buckets.length === 0) own = before;
        await this.#store(buckets, before, signal);
        // Only a complete copy shows which models are gone.
        if (buckets.length === 0 && !isRestored && !this.#link.isSwept) {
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

  async #store(buckets: readonly HomeBucket[], before: Buckets, signal: AbortSignal): Promise<void> {
    const { mirror } = this.#deps;
    for (const { index, entries } of buckets) {
      const keys = new Set(entries.map(({ key }) => key));
      for (const gone of (before.entries[index] ?? []).filter(({ key }) => !keys.has(key))) {
        this.#link.isSwept = false;
        await mirror.entries.change(gone.key, () => undefined);
        this.#enqueue(gone);
      }
      for (const entry of entries) {
        signal.throwIfAborted();
        if (mirror.entries.get(entry.key)?.tag === entry.tag) continue;
        await mirror.entries.change(entry.key, () => entry);
        this.#enqueue(entry);
      }
    }
  }

  #enqueue({ key, model }: HomeEntry): void {
    this.#link.pending.set(model === undefined ? policiesKey : key, { dueMs: 0, failures: 0 });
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
      if (now !== served) for (const entry of mirror.entries.all()) this.#enqueue(entry);
      served = now;
      for (const [key, pending] of this.#link.pending) {
        if (running.size >= appliesAtOnce) break;
        if (running.has(key) || pending.dueMs > clock.monotonicMs()) continue;
        void running.run(key, () => this.#applyOne(key, pending, signal)).then(() => loop.wake());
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
      else if (model !== undefined) await applier.applyModel(model, signal);
      // Home may have removed the model meanwhile.
      if (model !== undefined && mirror.entries.get(key) === undefined) this.#link.isSwept = false;
      if (this.#link.pending.get(key) === pending) this.#link.pending.delete(key);
    } catch (error) {
      pending.error = `could not apply ${key}: ${toHeadpondError(error).message}`;
      pending.dueMs = clock.monotonicMs() + limits.retryMs * Math.min(retryFactorMax, ++pending.failures);
    }
    mirror.revision++;
    this.#deps.onApplied();
    this.#deps.terms.current.notify();
  }

  #report(scope: Term): void {
    const { reporter, clock, logger, limits } = this.#deps;
    const sender = randomId();
    let checked: CheckedHealth | undefined;
    let checkMs = 0;
    let tagAtHome = "";
    let progressAtHome = "";
    let restMs = 0;
    scope.loop("home-reports", { everyMs: () => restMs }, async (signal) => {
      const home = this.#deps.home();
      restMs = limits.retryMs;
      try {
        if (home !== undefined) {
          await this.#deps.settled();
          const beganMs = clock.monotonicMs();
          const { versions, progress: rollouts } = await reporter.rollouts(signal);
          const progress = { pendingModels: this.#link.pending.size, ...rollouts };
          const versionsTag = tagOf(versions);
          const progressTag = tagOf(progress);
          const costMs = clock.monotonicMs() - beganMs;
          const isDue = beganMs >= checkMs;
          if (checked === undefined || isDue) checked = await reporter.health(signal);
          if (isDue || versionsTag !== tagAtHome || progressTag !== progressAtHome) {
            const health = { ...checked, ...progress, workers: reporter.workerCount };
            const request = { health, versionsTag, sender, ...(versionsTag !== tagAtHome && { versions }) };
            const options = { signal, timeoutMs: callTimeoutMs };
            const reply = await sendInPages(request, (page) => home("reportSite", page, options));
            [tagAtHome, this.#link.isCloned, this.#link.reportError] = [
              reply.versionsTag,
              reply.isCloned === true,
              undefined,
            ];
            progressAtHome = progressTag;
            if (isDue) checkMs = beganMs + limits.reportMs;
          }
          restMs = Math.min(limits.reportMs, Math.max(limits.tickMs, restAfter(costMs, "awaited")));
        }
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
