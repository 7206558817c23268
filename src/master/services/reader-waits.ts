/** Sums the waiting readers that workers report, by model and cause, into the answers of `why`. Pure. */

import { defined } from "../../base/defined.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { Path } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import { hostOf } from "../../base/status/node-names.ts";
import {
  isKnownCause,
  isStopped,
  type NamedReader,
  type Wait,
  type WaitingReader,
  waitLimits,
} from "../../base/status/waits.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { advancing, explain } from "./wait-causes.ts";

export type ReportingWorker = {
  readonly id: WorkerId;
  readonly address: { readonly data: string };
  readonly readers: readonly WaitingReader[];
  /** When it reported them, by this master's clock. */
  readonly readersWallMs: number;
  readonly originRate: number;
  readonly peerRate: number;
};

export type ReportedReader = { readonly worker: ReportingWorker; readonly reader: WaitingReader };

/** A client whose last read failed this recently counts as still trying. */
const retryingMs = 10_000;

/** For a reader of a model that no load is bringing, where a load's remedy does not fit. */
const remedies: Readonly<Partial<Record<Wait["cause"], (model: string) => string>>> = {
  "origin-slow": (model) =>
    `Load it before it is needed: ${backticked`headpond load ${model}`}. Check the mount's rate limits.`,
  queued: () => "Check the mount's rate limits, `worker.peerRate`, and `headpond jobs ls`.",
};

/** A read that fails is tried at the data ports of other workers, which each report it too. It counts once. */
export function reportedReaders(workers: Iterable<ReportingWorker>): ReportedReader[] {
  const all = [...workers].flatMap((worker) =>
    worker.readers.filter(({ why }) => isKnownCause(why)).map((reader) => ({ worker, reader })),
  );
  const atGateways = all.filter(({ reader }) => reader.gateway !== "sdk");
  const counted = new Set(atGateways.map(({ worker, reader }) => `${hostOf(worker.address.data)} ${reader.path}`));
  const atDataPorts = all
    .filter(({ reader }) => reader.gateway === "sdk")
    // The worker that the client is reading from now comes first.
    .sort((a, b) => b.reader.reads - a.reader.reads || sinceOf(a) - sinceOf(b))
    .filter(({ reader: { address, path } }) => counted.size < counted.add(`${address} ${path}`).size);
  return [...atGateways, ...atDataPorts];
}

/** By IP address, mount directory, caller, or pod with or without its namespace. Ignores case. */
export function isClientNamed(
  word: string,
  { address, caller, pod }: Omit<NamedReader, "worker" | "gateway">,
): boolean {
  const name = word.trim().toLowerCase();
  return [address, caller, pod, pod?.split("/").at(-1)].some((each) => each?.toLowerCase() === name);
}

/** `modelOf` gives the known model that a reader's path belongs to. */
export function readerWaits(
  reported: readonly ReportedReader[],
  modelOf: (path: Path) => Pick<ModelStatus, "path" | "bytes" | "places"> | undefined,
  isLoading: (path: Path) => boolean = () => false,
): Wait[] {
  const pathOf = ({ path }: WaitingReader): Path => modelOf(path)?.path ?? path;
  const groups = Map.groupBy(reported, ({ reader }) => `${reader.why.cause} ${reader.why.peer} ${pathOf(reader)}`);
  return Array.from(groups.values(), (group): Wait => {
    const oldestFirst = group.toSorted((a, b) => sinceOf(a) - sinceOf(b));
    const oldest = oldestFirst[0] as ReportedReader;
    const { cause, detail, peer, budget, problem } = oldest.reader.why;
    const path = pathOf(oldest.reader);
    const model = modelOf(oldest.reader.path);
    const workers = new Set(oldestFirst.map(({ worker }) => worker));
    const ids = new Set(Array.from(workers, ({ id }) => id));
    const bytesTotal = model && model.bytes * ids.size;
    const bytesDone = model?.places.reduce((sum, { worker, bytes }) => sum + (ids.has(worker) ? bytes : 0), 0);
    const rate = [...workers].reduce((sum, { originRate, peerRate }) => sum + originRate + peerRate, 0);
    const isMeasured = bytesDone !== undefined && bytesTotal !== undefined;
    const [why, advice] = explain(cause, detail, problem);
    const who = group.length === 1 ? "a reader" : `${group.length} readers`;
    const failed = group.every(({ reader }) => reader.reads === 0) ? " failed" : "";
    const where = ids.size === 1 ? oldest.worker.id : formatCount(ids.size, "worker");
    const progress = isMeasured ? `, at ${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)}` : "";
    return {
      kind: "reader",
      path,
      cause,
      message: `${who} of ${path}${failed} on ${where}${progress}: ${why}`,
      sinceMs: sinceOf(oldest),
      workerCount: ids.size,
      workers: [...ids].slice(0, waitLimits.workersNamedMax),
      readerCount: group.length,
      ...(isStopped({ cause }) &&
        group.some(({ reader }) => reader.reads > 0 || reader.idleMs < retryingMs) && { isBlocked: true }),
      readers: oldestFirst.slice(0, waitLimits.workersNamedMax).map(named),
      ...defined({
        detail: peer === undefined ? detail : `the slow peer is ${peer}`,
        remedy: (isLoading(path) ? undefined : remedies[cause]?.(path)) ?? advice,
        etaSeconds: isMeasured && rate > 0 && advancing.includes(cause) ? (bytesTotal - bytesDone) / rate : undefined,
        bytesDone,
        bytesTotal,
        budget,
        peer,
      }),
    };
  });
}

function sinceOf({ worker, reader }: ReportedReader): number {
  return Math.max(0, Math.round(worker.readersWallMs - reader.idleMs - reader.waitedMs));
}

function named({ worker, reader: { gateway, address, caller, pod } }: ReportedReader): NamedReader {
  return { worker: worker.id, gateway, address, ...defined({ caller, pod }) };
}
