/** Builds the components of a worker around an open cache, each folder's from those before it. worker.ts runs them. */

import { loadPriority } from "../base/urgency.ts";
import { HttpServer } from "../io/http/server.ts";
import { LocalRule } from "../io/local-rule.ts";
import { WorkerAdmin } from "./admin.ts";
import { DamageRecords } from "./cache/damage-records.ts";
import { listenToCache } from "./cache-events.ts";
import { makeFetching } from "./fetch/make-fetching.ts";
import { makePeering } from "./fetch/make-peering.ts";
import { WorkerHistory } from "./history.ts";
import { makeClaims, makeLoads } from "./loads/make-loads.ts";
import { readersPosition } from "./loads/reader-loads.ts";
import { SeparatedFiles } from "./loads/separated-files.ts";
import { makeMasters } from "./masters/make-masters.ts";
import { withCheckedLinks } from "./masters/store-links.ts";
import { addWorkerGauges, WorkerMetrics } from "./metrics.ts";
import type { OpenedWorker, WorkerContext } from "./options.ts";
import { makeOrigin } from "./origin/make-origin.ts";
import { Admission } from "./serve/admission.ts";
import { makeServing } from "./serve/make-serving.ts";
import { addStateGauges } from "./state-gauges.ts";
import { WorkerStatus } from "./status.ts";
import { DamageLog } from "./verify/damage-log.ts";
import type { FileDigests } from "./verify/file-digest.ts";
import { makeVerification } from "./verify/make-verification.ts";
import { ReadFailures } from "./waits/causes.ts";
import { makeWaits } from "./waits/make-waits.ts";
import { addWaitingReaderMetrics } from "./waits/waiting-readers.ts";
import { makeWrites } from "./writes/make-writes.ts";

export type WorkerParts = ReturnType<typeof makeWorker>;

export function makeWorker(opened: OpenedWorker) {
  const { id, incarnation, software, address, cache, files, clock, logger, tls, threads, nodeToken } = opened;
  const metrics = new WorkerMetrics(opened.metrics, clock);
  const history = new WorkerHistory(opened);
  const admission = new Admission({ clock, nodeToken, isOpen: opened.isOpen, state: opened.access });
  const masters = makeMasters(opened, admission);
  const { links, prices, descriptors } = masters;
  const damage = new DamageRecords(() => clock.monotonicMs());
  const context: WorkerContext = { ...opened, metrics, history, damage, admission, links, prices, descriptors };
  const peering = makePeering(context);
  const origin = makeOrigin({ ...context, openUnderStore: withCheckedLinks(context) });
  const claims = makeClaims(context, peering);
  const failures = new ReadFailures(clock);
  const separated = new SeparatedFiles({
    cache,
    logger,
    hashOf: (file): Promise<string | undefined> => verification.hashes.of(file),
    fetchAll: (file, signal): Promise<void> =>
      loading.scheduler.fetch(file, { priority: loadPriority(0), order: 0, signal }),
  });
  const fetching = makeFetching(context, {
    separated,
    peering,
    origin,
    claims,
    crcs: { crcFor: (file) => digests.crcFor(file), onCrc: (...block) => digests.onCrc(...block) },
    onFailure: (version, error) => failures.note(version, error),
  });
  const verification = makeVerification(context, {
    peering,
    origin,
    fetching,
    participants: (file) => claims.of(file)?.view.participants ?? [],
    fetchAll: (file, signal): Promise<void> => loading.scheduler.fetch(file, { ...readersPosition, signal }),
  });
  const loading = makeLoads(context, { peering, origin, fetching, verification, claims });
  const writing = makeWrites(context, { peering, origin });
  const waiting = makeWaits(context, { peering, origin, fetching, verification, loading, failures });
  const parts = { masters, peering, origin, fetching, verification, loading, writing, waiting };
  const serving = makeServing(context, parts);
  const { members, throughput } = peering;
  const { fetcher } = fetching;
  const { guard, repairs } = verification;
  const digests: FileDigests = verification.digests;
  const { loads } = loading;
  const { bottleneck } = waiting;
  const { server } = serving;
  const damageLog = new DamageLog();
  const status = new WorkerStatus({
    id,
    incarnation,
    software,
    encodes: opened.encoding !== "off",
    address,
    cache,
    files,
    links,
    prices,
    members,
    throughput,
    fetcher,
    guard,
    repairs,
    separated,
    damage: damageLog,
    loads,
    server,
    metrics,
    bottleneck,
    causes: waiting.causes,
    readers: waiting.readers,
    history,
    origins: origin.origins,
    notices: parts.fetching.notices,
    tls,
  });
  status.labels = opened.labels ?? {};
  const admin = new WorkerAdmin({
    metrics: opened.metrics,
    status,
    cache: opened.cache,
    binding: masters.binding,
    access: opened.access,
    local: new LocalRule(opened),
    callerOf: opened.callerOf,
  });
  const http = new HttpServer({
    clock,
    logger,
    tls,
    admits: "pages",
    knowsCallers: () => opened.access.isOn,
    handler: (request, response) => admin.serve(request, response),
  });
  listenToCache(cache, {
    descriptors,
    links,
    stores: origin.stores,
    streams: loading.streams,
    fetcher,
    digests,
    repairs,
    files,
    held: serving.heldFiles,
    damage,
    damageLog,
    metrics,
    history,
  });
  files?.guardWith(guard);
  addWorkerGauges(opened.metrics, { cache, files, server, fetcher, throughput, links, threads, access: opened.access });
  addStateGauges(opened.metrics, {
    cache,
    unevictableBytes: () => cache.keptBytes((file) => loads.isLoading(file)),
    sentBytes: () => waiting.waits.sentBytes(),
    problemCount: () => status.report().problems.length,
    limit: () => bottleneck?.limit(),
  });
  addWaitingReaderMetrics(opened.metrics, waiting.readers);
  return { ...parts, separated, serving, status, http };
}
