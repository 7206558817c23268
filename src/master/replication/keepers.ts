/**
 * Who is to keep a file that is being written and will be nowhere else (base/worker-storage.ts). Copies go to other machines, if there are any, and not
 * where each byte costs money. The same worker is not always asked first: files spread over all that have room.
 */

import { HeadpondError } from "../../base/errors.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { egressDomain } from "../../base/place.ts";
import { ownerOrder } from "../../base/rendezvous.ts";
import { formatBytes } from "../../base/units.ts";
import { copiesOf } from "../../base/worker-storage.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import { type Copiers, copiersMax, hasRoom } from "./copiers.ts";

export type KeepersDependencies = {
  readonly namespace: Pick<Namespace, "get">;
  readonly leadership: Pick<Leadership, "mountOfStatus">;
  readonly registry: Pick<WorkerRegistry, "live" | "get">;
  readonly jobs: Pick<Jobs, "promisedBytes">;
  /** Whoever looks for missing copies hears that these are coming. */
  readonly copiers: Pick<Copiers, "note">;
};

export type ChosenKeepers = {
  /** Best ones first, the writer's worker left out; also such that are only asked when others fail. */
  readonly workers: WorkerId[];
  /** So many of them must have the file before its writer is answered, ... */
  readonly needed: number;
  /** ... and so many are to. */
  readonly wanted: number;
};

export class Keepers {
  readonly #deps: KeepersDependencies;

  constructor(dependencies: KeepersDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `unavailable` when there are too few, `invalid` when the file's mount has a store. */
  choose(writer: WorkerId, id: FileVersionId, sizeBytes: number): ChosenKeepers {
    const { namespace, leadership, registry, jobs, copiers } = this.#deps;
    const file = namespace.get(parseFileVersionId(id).inodeId);
    if (file === undefined)
      throw new HeadpondError("not-found", `${id} is no file: it was removed while it was written`);
    const copies = copiesOf(leadership.mountOfStatus(file));
    if (copies === 0) throw new HeadpondError("invalid", `${file.path} is in a mount that has a store`);
    const place = registry.get(writer)?.address.place;
    const near = registry
      .live()
      .filter(
        ({ keeps, address }) => keeps && place !== undefined && egressDomain(address.place) === egressDomain(place),
      );
    const fit = near.filter((worker) => worker.id !== writer && hasRoom(worker, sizeBytes, jobs));
    // What lies on a worker that is drained has to go elsewhere soon.
    const own = registry.get(writer)?.state === "live" ? 1 : 0;
    const needed = copies - own;
    if (fit.length < needed) throw tooFew(copies, fit.length + own, near.length, sizeBytes);
    const isElsewhere = ({ address }: RegisteredWorker): boolean => address.place !== place;
    const inOrder = (workers: readonly RegisteredWorker[]): readonly WorkerId[] =>
      ownerOrder(
        id,
        0 as Parameters<typeof ownerOrder>[1],
        workers.map((worker) => worker.id),
      );
    const workers = [...inOrder(fit.filter(isElsewhere)), ...inOrder(fit.filter((worker) => !isElsewhere(worker)))];
    const wanted = Math.min(workers.length, copiersMax, Math.max(copies, file.replicas?.min ?? 0) - own);
    copiers.note(id, workers.slice(0, wanted));
    return { workers: workers.slice(0, copiersMax), needed, wanted };
  }
}

function tooFew(copies: number, fit: number, live: number, sizeBytes: number): HeadpondError {
  const size = sizeBytes === 0 ? "" : ` for ${formatBytes(sizeBytes)}`;
  const others = live > fit ? ` of ${live} that live here` : "";
  return new HeadpondError(
    "unavailable",
    `${copies} copies are wanted, and ${fit} ${fit === 1 ? "worker has" : "workers have"} room${size}${others}: ` +
      `start another worker in this region, free some room, or mount it again with copies=${fit}`,
    // Every worker would say the same.
    { details: { isEverywhere: true } },
  );
}
