/**
 * Binds each worker to the first cluster node that acts for it, until the worker is lost. A machine with its own
 * certificate name can therefore act only for its own worker. Nodes that share a name, such as pods with one
 * certificate, are distinguished only by each worker's secret incarnation.
 *
 * While access control is off, it also tracks the workers that prevent turning it on: those that cannot authenticate as
 * nodes and would be locked out.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import type { Access } from "./access.ts";

export class WorkerOwners {
  readonly #registry: Pick<WorkerRegistry, "get" | "all">;
  readonly #access: Pick<Access, "isNode">;
  readonly #owners = new WeakMap<RegisteredWorker, string>();
  readonly #unauthenticated = new WeakSet<RegisteredWorker>();

  constructor(parts: {
    readonly registry: Pick<WorkerRegistry, "get" | "all">;
    readonly access: Pick<Access, "isNode">;
  }) {
    this.#registry = parts.registry;
    this.#access = parts.access;
  }

  /** Whether the node `name` may act for a worker. */
  owns(name: string, id: WorkerId): boolean {
    const worker = this.#registry.get(id);
    if (worker === undefined) return true;
    const owner = worker.state === "lost" ? undefined : this.#owners.get(worker);
    if (owner === undefined) this.#owners.set(worker, name);
    return owner === undefined || owner === name;
  }

  /** Called for each heartbeat while access control is off. */
  record(id: WorkerId, context: RequestContext): void {
    const worker = this.#registry.get(id);
    if (worker === undefined) return;
    if (this.#access.isNode(context)) this.#unauthenticated.delete(worker);
    else this.#unauthenticated.add(worker);
  }

  /** Live workers that have not authenticated as cluster nodes. */
  unauthenticated(): WorkerId[] {
    return [...this.#registry.all()]
      .filter((worker) => worker.state !== "lost" && this.#unauthenticated.has(worker))
      .map(({ id }) => id);
  }
}
