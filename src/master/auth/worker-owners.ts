/**
 * Which part of the cluster each worker belongs to: the first that speaks for it, until it is lost. So a machine whose certificate has a name of its own speaks for its own worker
 * only. Parts that show the same name, as pods with one certificate do, are told apart by nothing but the secret incarnation of each worker.
 *
 * While access is off it notes which workers could not show that they are parts: they would be shut out. And which are of a release that knows no callers: they, and the gateways beside
 * them, would go on to give everybody everything.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import type { Access } from "./access.ts";

export class WorkerOwners {
  readonly #registry: Pick<WorkerRegistry, "get" | "all">;
  readonly #access: Pick<Access, "isPart">;
  readonly #owners = new WeakMap<RegisteredWorker, string>();
  readonly #strangers = new WeakSet<RegisteredWorker>();
  readonly #older = new WeakSet<RegisteredWorker>();

  constructor(parts: {
    readonly registry: Pick<WorkerRegistry, "get" | "all">;
    readonly access: Pick<Access, "isPart">;
  }) {
    this.#registry = parts.registry;
    this.#access = parts.access;
  }

  /** Whether the part called `name` may speak for a worker. */
  owns(name: string, id: WorkerId): boolean {
    const worker = this.#registry.get(id);
    if (worker === undefined) return true;
    const owner = worker.state === "lost" ? undefined : this.#owners.get(worker);
    if (owner === undefined) this.#owners.set(worker, name);
    return owner === undefined || owner === name;
  }

  /** With each heartbeat while access is off. */
  heard(id: WorkerId, context: RequestContext): void {
    const worker = this.#registry.get(id);
    if (worker === undefined) return;
    if (this.#access.isPart(context)) this.#strangers.delete(worker);
    else this.#strangers.add(worker);
    // Came with the same release as tickets.
    if (worker.takesChanges) this.#older.delete(worker);
    else this.#older.add(worker);
  }

  /** Live workers that could not show that they are parts of the cluster. */
  strangers(): WorkerId[] {
    return this.#live(this.#strangers);
  }

  /** Live workers of a release that knows no callers. */
  older(): WorkerId[] {
    return this.#live(this.#older);
  }

  #live(noted: WeakSet<RegisteredWorker>): WorkerId[] {
    return [...this.#registry.all()]
      .filter((worker) => worker.state !== "lost" && noted.has(worker))
      .map(({ id }) => id);
  }
}
