/**
 * The leader's part in leases: it lists what the workers report, authorizes new leases, and forwards revocations.
 * The leases themselves are stored on the workers (worker/files/lease-store.ts).
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring } from "../../base/errors.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { isWithin, type Path, parsePath, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import { controlsLease } from "../auth/partial-views.ts";
import { commitFilesMax } from "../models/revisions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Separator } from "../sharing/separator.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** How long a revocation waits for the worker's confirmation. */
const confirmMaxMs = 10_000;
const confirmPollMs = 20;

type Dependencies = {
  readonly registry: WorkerRegistry;
  readonly access: Pick<Access, "policy" | "requesterOf" | "teamOf">;
  readonly files: Pick<TreeFiles, "known">;
  readonly separator: Pick<Separator, "isComplete" | "check">;
  readonly clock: Clock;
};

export class LeaseService {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  list(request: Request<"leases">): Reply<"leases"> {
    const path = request.path === undefined ? rootPath : parsePath(request.path);
    const leases = this.#all().filter(
      (lease) => isWithin(lease.path, path) && (request.worker ?? lease.worker) === lease.worker,
    );
    return { leases: leases.sort((a, b) => a.createdMs - b.createdMs) };
  }

  /** The access rules add the ticket. */
  async prepare(
    { path, worker, isPermanent, team: named }: Request<"prepareLease">,
    context: RequestContext,
  ): Promise<Reply<"prepareLease">> {
    const { registry, access, separator } = this.#deps;
    if (!separator.isComplete) await this.#requireOwnFiles(parsePath(path), context.signal);
    const found = registry.get(worker);
    if (found === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not attached`);
    const team = access.teamOf(context) ?? named;
    return {
      path: parsePath(path),
      address: found.address.data,
      isPermanent,
      ...defined({ owner: this.ownerOf(context), team }),
    };
  }

  /** The `owner` of the caller's leases. */
  ownerOf(context: RequestContext): string | undefined {
    const { access } = this.#deps;
    const caller = access.policy.isOn ? access.requesterOf(context).caller : undefined;
    return caller?.isPart === false ? caller.name : undefined;
  }

  teamOf(context: RequestContext): string | undefined {
    return this.#deps.access.teamOf(context);
  }

  async revoke({ id }: Request<"revokeLease">, context: RequestContext): Promise<LeaseStatus> {
    const { registry, access, clock } = this.#deps;
    const requester = access.policy.isOn ? access.requesterOf(context) : undefined;
    const lease = this.#all().find((each) => each.id === id);
    if (lease === undefined || requester?.may("read", lease.path) === false) {
      throw new HeadpondError("not-found", `there is no lease ${id}: see headpond leases ls`);
    }
    if (requester !== undefined && !controlsLease(requester, lease)) {
      const { name } = requester.caller;
      throw new HeadpondError("denied", `${name} may not release lease ${id} of another caller: that needs admin`);
    }
    const sink = registry.get(lease.worker)?.sink;
    if (sink === undefined) {
      throw new HeadpondError("unavailable", `lease ${id} is stored on worker ${lease.worker}, which is not attached`);
    }
    sink.push({ kind: "revoke-lease", id });
    const untilMs = clock.monotonicMs() + confirmMaxMs;
    while (registry.get(lease.worker)?.leases?.some((each) => each.id === id) !== false) {
      if (clock.monotonicMs() >= untilMs) {
        throw new HeadpondError("unknown-outcome", `worker ${lease.worker} has not confirmed the end of lease ${id}`);
      }
      await clock.sleep(confirmPollMs, context.signal);
    }
    return lease;
  }

  /** A cached model starts without a load, which would otherwise have checked its files. Clients load it on `not-found`. */
  async #requireOwnFiles(path: Path, signal: AbortSignal): Promise<void> {
    const { files, separator } = this.#deps;
    const known = async () =>
      (await files.known(path, commitFilesMax, signal, belongsToModel).catch(ignoring("not-found", "invalid"))) ?? [];
    const before = await known();
    if ((await separator.check(before, signal)) && (await known()).some(({ id }, at) => id !== before[at]?.id))
      throw new HeadpondError("not-found", `the cached files of ${path} have just been replaced: load it again`);
  }

  #all(): LeaseStatus[] {
    return this.#deps.registry.present().flatMap(({ leases = [] }) => leases);
  }
}
