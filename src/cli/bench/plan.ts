/**
 * Plans a benchmark before anything is written or transferred: its workers, the links and origin ranges to measure, the
 * load, the reasons why it cannot run, and the most that it can cost.
 */

import type { WorkerStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import { egressDomain, matchesPlace, nearness, parsePlaceSelector } from "../../base/place.ts";
import { formatBytes, MiB } from "../../base/units.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { type FileRange, probeRangesMax, type WorkerFacts } from "../../rpc/bench-schemas.ts";
import { workerService } from "../../rpc/worker-service.ts";

/** Workers in one benchmark. */
const workersMax = 256;
/** Files of the model that are searched for the largest ones, and how many of those the origin is measured with. */
const listedFilesMax = 10_000;
const probedFilesMax = Math.min(64, probeRangesMax);
/** Fewer workers read the origin if each would get less than this. */
const originShareBytesMin = 512 * MiB;
/** Bounds the bytes of a link measurement: 400 Gbit/s. */
const linkBytesPerSecondMax = 50e9;
/** Place parts that two workers of one zone share. */
const sameZone = 3;

export const benchParts = ["disk", "link", "origin", "load"] as const;
export type BenchPart = (typeof benchParts)[number];

export type BenchOptions = {
  /** The model for the origin and the load. */
  readonly path: string | undefined;
  readonly to: string;
  readonly parts: readonly BenchPart[];
  readonly durationMs: number;
  /** Bounds each disk, each priced link, and the origin in total. */
  readonly bytesMax: number;
  readonly loadTimeoutMs: number;
  readonly keepsModel: boolean;
};

export type BenchWorker = Pick<WorkerStatus, "id" | "place" | "data"> & Omit<WorkerFacts, "cpu">;

export type BenchPlan = {
  readonly workers: readonly BenchWorker[];
  readonly parts: readonly BenchPart[];
  readonly links: readonly { readonly from: WorkerId; readonly to: WorkerId; readonly bytesMax: number }[];
  readonly origin: readonly { readonly worker: WorkerId; readonly ranges: readonly FileRange[] }[];
  readonly load?: LoadPlan;
  /** Upper bounds in dollars. `isKnown` is false if some traffic has no price, and is left out. */
  readonly price: Readonly<Record<"link" | "origin" | "load" | "total", number>> & { readonly isKnown: boolean };
  readonly problems: readonly string[];
};

export async function planBench(
  client: HeadpondClient,
  options: BenchOptions,
  signal: AbortSignal,
): Promise<BenchPlan> {
  const { path, parts, bytesMax } = options;
  const probe = await client.openProbe({ signal });
  // Planning the load also lists the model in its under store.
  const planned = path === undefined ? undefined : await client.planLoad(path, { to: options.to, signal });
  // For a count, the master chooses the workers of the load.
  const to = planned === undefined || planned.problems.length > 0 ? options.to : `worker=${planned.workers.join("|")}`;
  const chosen = chooseWorkers((await client.cluster({ signal })).workers, to);
  const files = path !== undefined && parts.includes("origin") ? await largestFiles(client, path, signal) : [];
  const request = { mounts: [...new Set(files.map(({ mountId }) => mountId))], startsThreads: false };
  const inspect = async ({ id, place, data }: WorkerStatus): Promise<BenchWorker> => {
    try {
      const { cpu: _, ...facts } = await probe({ id, data }, workerService.methods.benchInspect, request, { signal });
      return { id, place, data, ...facts };
    } catch (thrown) {
      const { code, message } = toHeadpondError(thrown);
      throw new HeadpondError(code, `cannot measure worker ${id} at ${data}: ${message}; --to selects other workers`);
    }
  };
  const workers = await Promise.all(chosen.map(inspect));
  const links = parts.includes("link") ? ringLinks(workers, options) : [];
  const origin = shareRanges(files, workers, bytesMax);
  const load = parts.includes("load") ? planned : undefined;
  const problems = [
    ...(parts.includes("origin") && origin.length === 0 ? [`${path} has no bytes to read from its origin`] : []),
    ...(load === undefined ? [] : await loadProblems(client, load, workers, signal)),
  ];
  const prices = {
    link: sum(links.map(({ dollars }) => dollars)),
    origin: sum(origin.map(({ worker, ranges }) => (rangeBytes(ranges) / 1e9) * (worker.originDollarsPerGb ?? 0))),
    load: load?.egress?.dollars ?? 0,
  };
  const isKnown = load?.unpriced === undefined && origin.every(({ worker }) => worker.originDollarsPerGb !== undefined);
  return {
    workers,
    parts,
    links: links.map(({ dollars: _, ...link }) => link),
    origin: origin.map(({ worker, ranges }) => ({ worker: worker.id, ranges })),
    ...defined({ load }),
    price: { ...prices, total: sum(Object.values(prices)), isKnown },
    problems,
  };
}

export function rangeBytes(ranges: readonly FileRange[]): number {
  return sum(ranges.map(({ length }) => length));
}

export function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}

/** In the order of their locations, so that a count selects neighbours. */
function chooseWorkers(all: readonly WorkerStatus[], to: string): WorkerStatus[] {
  const selector = parsePlaceSelector(to);
  const key = ({ place, id }: WorkerStatus): string => `${place} ${id}`;
  const live = all.filter(({ state }) => state === "live").sort((a, b) => (key(a) < key(b) ? -1 : 1));
  const named = selector.kind === "workers" ? selector.ids : undefined;
  const absent = named?.filter((id) => !live.some((worker) => worker.id === id)) ?? [];
  if (absent.length > 0) throw new HeadpondError("unavailable", `no live worker is named ${absent.join(" or ")}`);
  const matching = live.filter(({ id, place }) => named?.includes(id) ?? matchesPlace(place, selector));
  const wanted = selector.kind === "count" ? selector.count : Math.max(1, matching.length);
  if (matching.length < wanted) {
    const message = `--to ${to} matches ${matching.length} of the ${live.length} live workers: see headpond status`;
    throw new HeadpondError("unavailable", message);
  }
  if (wanted <= workersMax) return matching.slice(0, wanted);
  throw new HeadpondError(
    "invalid",
    `cannot measure ${wanted} workers at once: select at most ${workersMax} with --to`,
  );
}

/** A ring in each region, so that every worker sends and receives at once, as in a load. */
export function ringLinks(
  workers: readonly Pick<BenchWorker, "id" | "place" | "zoneDollarsPerGb">[],
  { durationMs, bytesMax: pricedBytesMax }: Pick<BenchOptions, "durationMs" | "bytesMax">,
): (BenchPlan["links"][number] & { readonly dollars: number })[] {
  const regions = [...Map.groupBy(workers, ({ place }) => egressDomain(place)).values()];
  const freeBytesMax = Math.ceil((durationMs / 1000) * linkBytesPerSecondMax);
  return regions.flatMap((ring) =>
    ring.flatMap((to, i) => {
      const from = ring.at(i - 1);
      if (from === undefined || from === to) return [];
      const price = nearness(from.place, to.place) >= sameZone ? 0 : to.zoneDollarsPerGb;
      const bytesMax = price === 0 ? freeBytesMax : Math.min(freeBytesMax, pricedBytesMax);
      return [{ from: from.id, to: to.id, bytesMax, dollars: (bytesMax / 1e9) * price }];
    }),
  );
}

/** Divides up to `bytesMax` of the files among the workers. No byte is read twice, since a cache would serve it. */
export function shareRanges<Worker>(
  files: readonly Pick<FileDescriptor, "id" | "sizeBytes">[],
  workers: readonly Worker[],
  bytesMax: number,
): { worker: Worker; ranges: FileRange[] }[] {
  let leftBytes = Math.min(bytesMax, sum(files.map(({ sizeBytes }) => sizeBytes)));
  const count = Math.min(workers.length, Math.ceil(leftBytes / originShareBytesMin));
  const unread = files.map(({ id, sizeBytes }) => ({ id, position: 0, length: sizeBytes }));
  return workers.slice(0, count).map((worker, i) => {
    let wanted = Math.floor(leftBytes / (count - i));
    leftBytes -= wanted;
    const ranges: FileRange[] = [];
    for (const rest of unread) {
      const length = Math.min(wanted, rest.length);
      if (length > 0) ranges.push({ ...rest, length });
      rest.position += length;
      rest.length -= length;
      wanted -= length;
    }
    return { worker, ranges };
  });
}

async function largestFiles(client: HeadpondClient, path: string, signal: AbortSignal): Promise<FileDescriptor[]> {
  const root = await client.stat(path, { signal });
  const entries = [root];
  if (root.kind === "directory") {
    for await (const entry of client.list(path, { recursive: true, limit: listedFilesMax, signal }))
      entries.push(entry);
  }
  const largest = entries
    .filter(({ kind, sizeBytes }) => kind === "file" && sizeBytes > 0)
    .sort((a, b) => b.sizeBytes - a.sizeBytes)
    .slice(0, probedFilesMax);
  const opened = await Promise.all(largest.map((entry) => client.open(entry.path, { signal })));
  return [...new Map(opened.map(({ descriptor }) => [descriptor.id, descriptor])).values()];
}

/** The load must start cold, so that freeing the model afterwards takes nothing away, and must not evict. */
export async function loadProblems(
  client: HeadpondClient,
  load: LoadPlan,
  workers: readonly Pick<BenchWorker, "id" | "freeBytes">[],
  signal: AbortSignal,
): Promise<string[]> {
  const { path, bytes } = load;
  const orSkip = "or leave out the load with --skip load";
  if (load.problems.length > 0) return load.problems;
  const unknown = load.workers.find((id) => !workers.some((worker) => worker.id === id));
  if (unknown !== undefined) return [`the load would include worker ${unknown}, which was not measured: run it again`];
  const { cachedBytes } = await client.planLoad(path, { to: "all", signal });
  if (cachedBytes > 0) {
    return [`workers already cache ${formatBytes(cachedBytes)} of ${path}: choose another model, free it, ${orSkip}`];
  }
  return [
    ...(load.exceeded ?? []).filter(({ hard }) => hard).map(({ message }) => message),
    ...workers
      .filter(({ freeBytes }) => freeBytes < bytes)
      .map(({ id, freeBytes }) => {
        const lack = `worker ${id} has ${formatBytes(freeBytes)} unused, so loading ${formatBytes(bytes)} could evict files`;
        return `${lack}: choose a smaller model, ${orSkip}`;
      }),
  ];
}
