/** Waits for a directory without leasing it, for `--lease 0`. */

import type { WorkerStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { exportProblemOf, listedExportProblem } from "../../base/models/export-problems.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { Leases } from "../leases.ts";
import type { CallOptions } from "../master-calls.ts";
import { WaitDeadline, type WaitParts } from "./wait-deadline.ts";

/** @internal */
export type PollingClient = {
  readonly leases: Pick<Leases, "awaitExport">;
  cluster(options: CallOptions): Promise<{ readonly workers: readonly WorkerStatus[] }>;
};

type Polled = {
  readonly worker: WorkerId;
  readonly commit: string | undefined;
  /** Asks the masters for the model. */
  readonly status: (deadline: WaitDeadline) => Promise<ModelStatus>;
};

const pollMs = 100;
/** Interval at which the masters are asked for the progress of a verification. */
const progressPollMs = 2000;

/** @internal */
export async function pollDirectory(
  parts: WaitParts & { readonly client: PollingClient },
  { worker, commit, status }: Polled,
): Promise<{ readonly model: ModelStatus; readonly directory: string }> {
  const { client, clock, signal } = parts;
  const call = defined({ signal });
  const deadline = new WaitDeadline(parts);
  /** Undefined while the worker's data port cannot be reached. The masters are then polled. */
  let tag: string | undefined = "";
  let problem: ReturnType<typeof exportProblemOf>;
  let askedMs = clock.monotonicMs();
  for (;;) {
    const model = await status(deadline);
    let directory = model.places.find((each) => each.worker === worker && each.state === "READY")?.directory;
    if (directory !== undefined) return { model, directory };
    // The cluster's status covers all workers and models, so only a long wait asks for it.
    if (tag === undefined && (deadline.isOver || clock.monotonicMs() - askedMs >= progressPollMs)) {
      askedMs = clock.monotonicMs();
      const { workers } = await deadline.throughOutages(() => client.cluster(call));
      const found = workers.find(({ id }) => id === worker);
      requireExports(found);
      problem = listedExportProblem(found?.problems ?? [], model.path);
      // A worker that is not asked offers the directory only after its sync.
      tag = "";
    }
    if (problem?.code === "verifying") deadline.noteProgress(problem.message);
    if (deadline.isOver) throw new HeadpondError("unavailable", problem?.message ?? notExported(model, worker));
    if (tag === undefined) {
      await clock.sleep(pollMs, signal);
      continue;
    }
    const { path, version, subset } = model;
    try {
      ({ tag, directory } = await client.leases.awaitExport({ worker, path, tag, version, subset, commit }, call));
      problem = undefined;
    } catch (error) {
      problem = exportProblemOf(error);
      if (problem === undefined) tag = undefined;
    }
    if (directory !== undefined) return { model, directory };
  }
}

/**
 * Throws `unsupported` if the worker exports no models. The masters know that only of a worker that has joined.
 * @internal
 */
export function requireExports(worker: WorkerStatus | undefined): void {
  if (worker === undefined || worker.showsModels === true) return;
  if (worker.state === "registering" || worker.state === "lost") return;
  throw new HeadpondError(
    "unsupported",
    `worker ${worker.id} does not show models as files: set worker.files: ready there, and start it again`,
  );
}

function notExported({ path, places }: ModelStatus, worker: WorkerId): string {
  const isReady = places.some((place) => place.worker === worker && place.state === "READY");
  const why = isReady
    ? "a model outside gateways.hubRoot needs a connection to the data port of the worker"
    : "it was evicted or has changed";
  return `worker ${worker} does not show ${path} as files: ${why}`;
}
