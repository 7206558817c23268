/**
 * Describes a request's caller for permission.ts. An administrator and a site may use the mount's token and know all
 * names. Without access control every caller is an administrator, except that it does not see what others' tokens fetched.
 */

import { anonymousCaller } from "../../base/auth/access.ts";
import type { PeerInfo } from "../../rpc/hello.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access, Requester } from "../auth/access.ts";
import type { HubApprovals } from "./approvals.ts";
import type { HubCaller } from "./permission.ts";

/** Without access control, the cluster's own clients and those of its sites have only their names. */
const ownClientNames = /^(?:gateway of |CSI driver of |(?:Kubernetes controller|under store|master)$)/;

type Dependencies = {
  readonly access: Pick<Access, "policy" | "requesterOf">;
  readonly approvals: Pick<HubApprovals, "hasAny">;
  readonly isSite: (requester: Requester) => boolean;
};

export class HubCallers {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Undefined for a process of the cluster. `isOperator`: the request manages the cache. */
  of(context: RequestContext, isOperator = false): HubCaller | undefined {
    const { access, approvals, isSite } = this.#deps;
    const { peer } = context;
    // An HTTP request brings its own token, and a standby forwards many on one connection.
    const own =
      peer.hubToken === undefined
        ? { digest: peer.hubTokenDigest, connection: peer }
        : { token: peer.hubToken === "" ? undefined : peer.hubToken };
    if (!access.policy.isOn) {
      if (isOwnProcess(peer)) return undefined;
      return {
        ...own,
        mayUseMount: () => true,
        seesNames: (repository) => isOperator || !approvals.hasAny(repository),
      };
    }
    const requester = access.requesterOf(context);
    const { name, isPart } = requester.caller;
    if (isPart) return undefined;
    const isTrusted: HubCaller["seesNames"] = ({ path }) => requester.may("admin", path) || isSite(requester);
    return {
      ...own,
      user: name === anonymousCaller.name ? undefined : name,
      mayUseMount: isTrusted,
      seesNames: isTrusted,
    };
  }

  /** For `authorize`. Only a process of the cluster may ask for another user. */
  presenting(
    { token, orMount = false, user }: RequestOf<MasterMethods["authorize"]>,
    context: RequestContext,
  ): HubCaller {
    const caller = this.of(context);
    const seesNames = () => false;
    const isTokenOnly = token !== undefined && !orMount;
    if (caller === undefined) return { token, user, isTokenOnly, mayUseMount: () => orMount, seesNames };
    return { ...caller, token: token ?? (orMount ? caller.token : undefined), isTokenOnly: !orMount, seesNames };
  }
}

function isOwnProcess({ role, name, relayedFor }: PeerInfo): boolean {
  return role !== "client" || relayedFor !== undefined || ownClientNames.test(name);
}
