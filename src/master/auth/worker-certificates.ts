/**
 * Limits a worker certificate to what a worker, its gateways and the commands on its machine need: reading, loading and
 * writing files, reading the cluster's status, and speaking for its own worker. This applies whether access control is
 * on or off, before permissions are checked. Each method's rule in rules/ says which limit it has.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { HubSettings } from "../../base/models/hub-settings.ts";
import type { PeerCertificate } from "../../io/network.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { Access } from "./access.ts";
import type { WorkerLimit } from "./rules/rule.ts";
import { wrapHandlers } from "./rules/rules.ts";

export type WorkerCertificateDependencies = {
  readonly access: Pick<Access, "policy" | "isNode">;
  readonly registry: Pick<WorkerRegistry, "get">;
  /** If absent, workers cannot mount the Hub. */
  readonly hub: HubSettings | undefined;
  /** Names and addresses of the masters, for refusals. */
  readonly masters: () => readonly string[];
};

/** More than the registry accepts. */
const ownersMax = 100_000;

/** Methods that are always permitted keep their handler, so hot paths cost nothing. */
export function limitWorkerCertificates(
  handlers: Handlers<MasterMethods>,
  dependencies: WorkerCertificateDependencies,
): Handlers<MasterMethods> {
  const limits = new WorkerLimits(dependencies);
  return wrapHandlers(handlers, ({ name, rule: { workerCertificate: limit }, handler }) => {
    if (limit === "allow") return handler;
    return (request, context) => {
      limits.check(name, limit, request, context);
      return handler(request, context);
    };
  });
}

class WorkerLimits {
  readonly #deps: WorkerCertificateDependencies;
  /** The certificate that last spoke for each worker. */
  readonly #owners = new BoundedMap<WorkerId, PeerCertificate>({ entriesMax: ownersMax });

  constructor(dependencies: WorkerCertificateDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `denied`. */
  check(
    method: string,
    limit: Exclude<WorkerLimit<unknown>, "allow">,
    request: unknown,
    context: RequestContext,
  ): void {
    const { certificate } = context;
    if (certificate === undefined) return;
    if (limit !== "deny" && "speaksFor" in limit)
      return this.#speakFor(limit.speaksFor(request), certificate, method === "attachWorker");
    if (certificate.limitedTo !== "worker" || this.#hasUserToken(context)) return;
    const { hub, masters } = this.#deps;
    const owns = (worker: string): boolean => this.#owners.get(worker as WorkerId)?.name === certificate.name;
    if (limit !== "deny" && limit.onlyIf(request, { hub, owns })) return;
    const remedy =
      (limit === "deny" ? undefined : limit.remedy?.(request)) ??
      `run the command on a master (${masters().join(", ")}), or with a token`;
    throw new HeadpondError(
      "denied",
      `${certificate.name} has a worker certificate, which may not call ${method}: ${remedy}`,
    );
  }

  /** A user's token takes precedence, and the access rules verify it. A node's token does not lift the limits. */
  #hasUserToken(context: RequestContext): boolean {
    const { access } = this.#deps;
    return access.policy.isOn && context.peer.token !== undefined && !access.isNode(context);
  }

  /** A worker certificate takes over another name's worker only if it is lost and had an unrestricted certificate. */
  #speakFor(id: WorkerId, certificate: PeerCertificate, isAttaching: boolean): void {
    const worker = this.#deps.registry.get(id);
    if (worker === undefined && !isAttaching) return;
    const owner = this.#owners.get(id) ?? certificate;
    const isProtected = worker !== undefined && (worker.state !== "lost" || owner.limitedTo === "worker");
    if (certificate.limitedTo === "worker" && owner.name !== certificate.name && isProtected) {
      throw new HeadpondError(
        "denied",
        `${certificate.name} may not speak for worker ${id}, which belongs to ${owner.name}: set another worker.id, or issue the certificate with that name first`,
      );
    }
    if (certificate.isNode) this.#owners.set(id, certificate);
  }
}
