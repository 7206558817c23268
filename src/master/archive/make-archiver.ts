/** Builds the leader's components of write-back, with their metrics and the middleware that bounds the backlog. */

import { parsePath } from "../../base/path.ts";
import type { ArchiveStatus } from "../../base/status/archives.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { MasterContext } from "../options.ts";
import type { WorkerParts } from "../workers/make-workers.ts";
import { ArchiveSteps, type ArchiveStepsDependencies } from "./archive-steps.ts";
import { Archiver } from "./archiver.ts";
import { WorkerUploads } from "./worker-uploads.ts";

type Parts = Pick<ArchiveStepsDependencies, "leadership" | "writes" | "stores"> &
  Pick<WorkerParts, "registry" | "blockMap"> & { readonly orders: WorkerOrders };

export function makeArchiver(context: MasterContext, parts: Parts): Archiver {
  const { id, clusterId, version, partToken, network, metrics, clock, logger, limits } = context;
  const token = partToken === undefined ? {} : { token: partToken };
  const self = { software: version, role: "master", name: id, clusterId, ...token };
  const uploads = new WorkerUploads({ ...parts, network, self, clock, logger });
  const steps = new ArchiveSteps({ ...parts, uploads, logger });
  const count = {
    files: metrics.counter("headpond_master_archived_files_total", "File versions published in archives"),
    bytes: metrics.counter("headpond_master_archived_bytes_total", "Bytes published in archives"),
    failures: metrics.counter("headpond_master_archive_failures_total", "Failed attempts to archive a change"),
    refusedWrites: metrics.counter(
      "headpond_master_archive_refused_writes_total",
      "Writes that were refused because an archive backlog was full",
    ),
  };
  const archiver = new Archiver({ ...parts, steps, uploads, count, clock, logger, limits: limits.archive });
  addBacklogMetrics(metrics, archiver, parts.leadership);
  return archiver;
}

/** Every write of every client begins with one of these two requests. */
export function withBacklogLimit(
  handlers: Handlers<MasterMethods>,
  { archiver, leadership }: { readonly archiver: Archiver; readonly leadership: Leadership },
): Handlers<MasterMethods> {
  const admitted =
    <Request extends { readonly path: string }, Reply>(
      handler: (request: Request, context: RequestContext) => Reply | Promise<Reply>,
    ) =>
    (request: Request, context: RequestContext): Reply | Promise<Reply> => {
      if (leadership.namespace.archives.isEmpty || !leadership.leads) return handler(request, context);
      const wait = archiver.admit(parsePath(request.path), context.remainingMs(), context.signal);
      return wait === undefined ? handler(request, context) : wait.then(() => handler(request, context));
    };
  return { ...handlers, beginWrite: admitted(handlers.beginWrite), create: admitted(handlers.create) };
}

function addBacklogMetrics(metrics: Metrics, archiver: Archiver, leadership: Leadership): void {
  const perMount = (value: (status: ArchiveStatus) => number) => () =>
    (leadership.leads ? archiver.statuses() : []).map((each) => ({ labels: { mount: each.path }, value: value(each) }));
  metrics.gaugeVector(
    "headpond_master_archive_backlog_files",
    "File versions of each workers:// mount that are not in its archive yet (leader only)",
    ["mount"],
    perMount(({ files }) => files),
  );
  metrics.gaugeVector(
    "headpond_master_archive_backlog_bytes",
    "Size of the file versions that are not in the archive yet (leader only)",
    ["mount"],
    perMount(({ bytes }) => bytes),
  );
  metrics.gaugeVector(
    "headpond_master_archive_backlog_age_seconds",
    "Age of the oldest change that is not in the archive yet (leader only)",
    ["mount"],
    perMount(({ oldestAgeMs }) => oldestAgeMs / 1000),
  );
  metrics.gaugeVector(
    "headpond_master_archive_backlog_full",
    "1 while the archive backlog is at its limit, so that writes wait and then fail (leader only)",
    ["mount"],
    perMount(({ isFull }) => Number(isFull)),
  );
  metrics.gaugeVector(
    "headpond_master_archive_failing",
    "1 while an error holds up the archive backlog (leader only)",
    ["mount"],
    perMount(({ error }) => Number(error !== undefined)),
  );
}
