/** Builds the claims, the scheduler, and its two users: load jobs and bulk readers. */

import { aheadOfReaderPriority } from "../../base/urgency.ts";
import { inSpan } from "../../io/tracing/span.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { FetchingParts } from "../fetch/make-fetching.ts";
import type { PeeringParts } from "../fetch/make-peering.ts";
import { FileSpans } from "../file-spans.ts";
import type { MasterConnection } from "../masters/master-link.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import type { VerificationParts } from "../verify/make-verification.ts";
import { Claims } from "./claims.ts";
import { LoadReports } from "./load-reports.ts";
import { LoadRunner } from "./load-runner.ts";
import { ReaderLoads } from "./reader-loads.ts";
import { Scheduler } from "./scheduler.ts";
import { StreamPrefetcher } from "./stream-prefetcher.ts";

export type LoadParts = ReturnType<typeof makeLoads>;

/** Built first, because the fetcher follows the claims. */
export function makeClaims(
  { clock, logger, descriptors, incarnation, limits }: WorkerContext,
  { members, peers, holders }: PeeringParts,
): Claims {
  return new Claims({
    clock,
    logger,
    members,
    peers,
    descriptors,
    incarnation,
    limits: limits.claims,
    holders: async (file) => (members.domainSize > 1 ? holders.all(file) : new Map()),
  });
}

type Needed = {
  readonly peering: PeeringParts;
  readonly origin: OriginParts;
  readonly fetching: FetchingParts;
  readonly verification: VerificationParts;
  readonly claims: Claims;
};

export function makeLoads(context: WorkerContext, parts: Needed) {
  const { members } = parts.peering;
  const { egressReports } = parts.origin;
  const { fetcher, domains, bases } = parts.fetching;
  const { digests, guard, readAhead } = parts.verification;
  const { claims } = parts;
  const { cache, clock, logger, limits, incarnation, links } = context;
  const identity = { workerId: context.id, incarnation };
  const leader = (): MasterConnection | undefined => links.inCharge()?.master;
  const reports = new LoadReports({
    leader,
    identity,
    clock,
    logger,
    onReport: () => links.reportNow(),
  });
  const spans = context.tracer && new FileSpans(context.tracer, clock);
  const scheduler = new Scheduler<CachedFile>({
    clock,
    limits: { ...limits.claims.service.table, ...limits.scheduler },
    claims: {
      areFor: (file) => claims.areFor(file),
      regionSize: () => members.domainSize,
      begin: (file, user) => claims.begin(file, user, fetcher),
      end: (file) => claims.end(file),
    },
    fetcher: {
      // The scheduler starts runs on behalf of other callers than its own.
      startRun: (file, blocks, { priority, team, start }) =>
        inSpan(spans?.ownerOf(file.id), () =>
          fetcher.startRun(file, blocks, { priority, team, start, waiter: "load" }),
        ),
      promote: (file, work) => fetcher.promote(file, work),
      cancel: (file) => fetcher.cancel(file),
      resume: (file) => fetcher.resume(file),
      inFlight: (file) => fetcher.inFlight(file),
      isOriginAhead: (file) => fetcher.isOriginAhead(file),
    },
  });
  const reserve = (file: CachedFile): Promise<boolean> => cache.reads.reserveAhead(file.descriptor);
  const readerLoads = new ReaderLoads({ clock, limits: limits.readerLoads, claims, scheduler, reserve });
  const streams = new StreamPrefetcher({
    clock,
    logger,
    limits: limits.streams,
    fetch: async (descriptor, runs) => {
      const file = await cache.reads.reserveBlocks(descriptor, new Set(runs.flat()));
      // They would cut the runs of a load with other participants.
      if (file === undefined || claims.of(file)?.isAlone === false) return;
      for (const run of runs) {
        const missing = run.filter((block) => !file.has(block) && fetcher.current(file, block) === undefined);
        fetcher.startRun(file, missing, { priority: aheadOfReaderPriority });
        context.metrics.prefetched(missing.reduce((sum, block) => sum + file.blockLength(block), 0));
      }
    },
    onStream: ({ id }, streamedBytes) => readerLoads.noteStream(cache.get(id), streamedBytes),
  });
  const loads = new LoadRunner({
    cache,
    fetcher,
    scheduler,
    untilListed: () => members.waitForFirst(limits.fetcher.firstListWaitMs),
    digests,
    damage: context.damage,
    guard,
    domains,
    bases,
    clock,
    logger,
    spans,
    limits: limits.loads,
    onOutcome: (jobId, outcome) => {
      reports.add(jobId, outcome);
      if (outcome.ok) readAhead.add(cache.get(outcome.id));
    },
    // The client that waited for the load may query its cost next. Not after each file: every report syncs the drive.
    onEnd: () => egressReports.reportNow(),
  });
  return { claims, scheduler, loads, readerLoads, streams, reports, spans };
}
