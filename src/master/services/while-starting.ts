/** Makes clients wait while `headpond up` is still starting its workers and mounting its stores. */

import { HeadpondError } from "../../base/errors.ts";
import { equalSecrets } from "../../io/hash/hash.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";

type Start = { readonly isStarting?: (() => boolean) | undefined; readonly nodeToken?: string | undefined };

/** Until the start has ended, only the cluster's own nodes are served. Clients retry by themselves. */
export function refuseWhileStarting(
  handlers: Handlers<MasterMethods>,
  { isStarting, nodeToken = "" }: Start,
): Handlers<MasterMethods> {
  if (isStarting === undefined) return handlers;
  return wrapHandlers(handlers, ({ handler }) => (request, context) => {
    if (isStarting() && !equalSecrets(context.peer.token ?? "", nodeToken)) {
      throw new HeadpondError("unavailable", "the cluster is starting");
    }
    return handler(request, context);
  });
}
