/** Adds a warning to the answers that a start gets while the store of its model is silent or fails. */

import { commitPattern } from "../../base/models/name.ts";
import { parsePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";

export function warningIfOutdated(handlers: Handlers<MasterMethods>, leadership: Leadership): Handlers<MasterMethods> {
  const { silence } = leadership.sync;
  const warned = <Reply extends { readonly warning?: string }>(reply: Reply, text: string): Reply => {
    const path = parsePath(text);
    const mount = leadership.mountOf(path);
    if (mount === undefined || !silence.isOutdated(mount.id, path)) return reply;
    const fault = silence.isSilent(mount.id, path) ? "does not respond" : "has not confirmed these files";
    const warning = `the store of ${mount.path} ${fault}, so this is the last known version, which may be outdated`;
    return { ...reply, warning: reply.warning === undefined ? warning : `${reply.warning}; ${warning}` };
  };
  return {
    ...handlers,
    revision: async (request, context) => {
      const reply = await handlers.revision(request, context);
      // A commit never changes.
      return commitPattern.test(request.revision) ? reply : warned(reply, reply.path);
    },
    authorize: async (request, context) => warned(await handlers.authorize(request, context), request.path),
    planLoad: async (request, context) => {
      const plan = await handlers.planLoad(request, context);
      return warned(plan, plan.path);
    },
    load: async (request, context) => {
      const reply = await handlers.load(request, context);
      return { ...reply, plan: warned(reply.plan, reply.plan.path) };
    },
  };
}
