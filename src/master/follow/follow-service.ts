/** RPC handlers at home: the long poll of a site, its report, and the view of all reports. */

import { defined } from "../../base/defined.ts";
import { parsePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { differingBuckets } from "./buckets.ts";
import type { DesiredState, Site } from "./desired-state.ts";
import type { FollowLimits, HomeFollower } from "./home-follower.ts";
import type { SiteTracker } from "./site-tracker.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type FollowServiceDependencies = {
  /** Throws `denied` unless the caller is a site that is not revoked. */
  readonly siteOf: (context: RequestContext) => Site;
  readonly desired: DesiredState;
  readonly tracker: SiteTracker;
  readonly follower: Pick<HomeFollower, "status" | "leave">;
  readonly leadership: Pick<Leadership, "barrier" | "requireLeader">;
  readonly clock: Clock;
  readonly limits: FollowLimits;
};

export class FollowService {
  readonly #deps: FollowServiceDependencies;

  constructor(dependencies: FollowServiceDependencies) {
    this.#deps = dependencies;
  }

  async follow(request: Request<"followHome">, context: RequestContext): Promise<Reply<"followHome">> {
    const { siteOf, desired, tracker, leadership, clock, limits } = this.#deps;
    const { tags, waitMs, cursor = "" } = request;
    const untilMs = clock.monotonicMs() + Math.min(waitMs, limits.pollMs);
    for (;;) {
      leadership.requireLeader();
      // Checked each time, because a site may be revoked while it waits.
      const site = siteOf(context);
      const wanted = await desired.of(site);
      const buckets = wanted.isComplete ? differingBuckets(wanted.buckets, tags) : [];
      const partial = wanted.isComplete ? undefined : wanted.changesAfter(cursor);
      tracker.onCompared(site, wanted.isComplete && buckets.length === 0);
      if (buckets.length + (partial?.entries.length ?? 0) > 0 || clock.monotonicMs() >= untilMs) {
        // A deposed leader must not undo what its successor has sent.
        await leadership.barrier({});
        leadership.requireLeader();
        return { buckets, ...(wanted.isRestored && { isRestored: true }), ...defined({ partial }) };
      }
      await clock.sleep(limits.tickMs, context.signal);
    }
  }

  report(request: Request<"reportSite">, context: RequestContext): Reply<"reportSite"> {
    const { tracker, siteOf } = this.#deps;
    const site = siteOf(context);
    return { versionsTag: tracker.receive(site, request), ...(tracker.isCloned(site.name) && { isCloned: true }) };
  }

  /** At a site that no longer has a home: returns whether there was anything to release. */
  leave(): Promise<boolean> {
    return this.#deps.follower.leave();
  }

  reports({ path }: Request<"siteReports">): Reply<"siteReports"> {
    const { status: home } = this.#deps.follower;
    return { sites: this.#deps.tracker.views(path === undefined ? undefined : parsePath(path)), ...defined({ home }) };
  }
}
