/**
 * Runs the parts of a planned benchmark one after the other, each on all of its workers at once. A worker that fails
 * a measurement is reported with its error, and the rest continues.
 */

import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { formatDuration } from "../../base/units.ts";
import type { Probe } from "../../client/probes.ts";
import type { Throughput } from "../../rpc/bench-schemas.ts";
import { workerService } from "../../rpc/worker-service.ts";
import type { Context } from "../core/context.ts";
import { type LoadResult, measureLoad } from "./measure-load.ts";
import type { BenchOptions, BenchPlan, BenchWorker } from "./plan.ts";

const { benchInspect, benchDisks, benchLink, benchOrigin } = workerService.methods;
/** Time beyond a measurement's own for syncing a disk, connecting, and an origin's first byte. */
const slackMs = 60_000;

/** A rate is absent if `error` says why. */
export type Measurements = {
  readonly disks: readonly {
    readonly worker: WorkerId;
    readonly path?: string;
    readonly writeBytesPerSecond?: number;
    readonly readBytesPerSecond?: number;
    readonly error?: string;
  }[];
  readonly links: readonly {
    readonly from: WorkerId;
    readonly to: WorkerId;
    readonly bytesPerSecond?: number;
    readonly error?: string;
  }[];
  readonly origin: readonly {
    readonly worker: WorkerId;
    readonly bytes?: number;
    readonly seconds?: number;
    readonly bytesPerSecond?: number;
    readonly firstByteMs?: number;
    readonly isRateLimited?: boolean;
    readonly isCpuBound?: boolean;
    readonly error?: string;
  }[];
  readonly load?: LoadResult;
};

export async function measure(context: Context, plan: BenchPlan, options: BenchOptions): Promise<Measurements> {
  const { signal, output } = context;
  const { durationMs, bytesMax } = options;
  const call = { signal, timeoutMs: 2 * durationMs + slackMs };
  const workerOf = (id: WorkerId): BenchWorker => plan.workers.find((worker) => worker.id === id) as BenchWorker;
  /** Gets a fresh ticket, because a slow part can outlast one. */
  const onEach = async <Item, Result>(
    label: string | undefined,
    items: readonly Item[],
    run: (probe: Probe, item: Item) => Promise<Result>,
  ): Promise<{ item: Item; result: Result | { error: string } }[]> => {
    if (items.length === 0) return [];
    if (label !== undefined) output.note(label);
    const probe = await context.client().openProbe({ signal });
    const attempt = (item: Item) => run(probe, item).catch((error) => ({ error: toHeadpondError(error).message }));
    const results = await Promise.all(items.map(async (item) => ({ item, result: await attempt(item) })));
    signal.throwIfAborted();
    return results;
  };
  const upTo = (times: number): string => `for up to ${formatDuration(times * durationMs)}`;

  await onEach(undefined, plan.workers, (probe, worker) =>
    probe(worker, benchInspect, { mounts: [], startsThreads: true }, call),
  );
  const disks = await onEach(
    `measuring disks ${upTo(2)}`,
    plan.parts.includes("disk") ? plan.workers : [],
    (probe, worker) => probe(worker, benchDisks, { durationMs, bytesMax }, call),
  );
  const links = await onEach(`measuring links ${upTo(1)}`, plan.links, async (probe, { to, ...link }) => ({
    bytesPerSecond: rateOf(await probe(workerOf(to), benchLink, { durationMs, ...link }, call)),
  }));
  const origin = await onEach(`measuring the origin ${upTo(1)}`, plan.origin, async (probe, { worker, ranges }) => {
    const { read, ...rest } = await probe(workerOf(worker), benchOrigin, { durationMs, ranges: [...ranges] }, call);
    return { ...read, bytesPerSecond: rateOf(read), ...rest };
  });
  const load = plan.load && (await measureLoad(context, plan.load, plan.workers, options));
  return {
    disks: disks.flatMap(({ item: { id: worker }, result }): Measurements["disks"] =>
      "error" in result
        ? [{ worker, ...result }]
        : result.directories.map(({ path, write, read, problem }) =>
            write === undefined || read === undefined
              ? { worker, path, error: problem ?? "not measured" }
              : { worker, path, writeBytesPerSecond: rateOf(write), readBytesPerSecond: rateOf(read) },
          ),
    ),
    links: links.map(({ item: { from, to }, result }) => ({ from, to, ...result })),
    origin: origin.map(({ item: { worker }, result }) => ({ worker, ...result })),
    ...defined({ load }),
  };
}

function rateOf({ bytes, seconds }: Throughput): number {
  return Math.round(bytes / Math.max(seconds, 1e-3));
}
