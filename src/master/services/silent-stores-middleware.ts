/**
 * Names a silent under store just before the deadline of a request that waits for it. Otherwise the caller would only
 * learn that its master has not answered. The call to the store continues, so a retry can still get its result.
 */

import type { Path } from "../../base/path.ts";
import { answerWithinMs, describeStore, silentStore } from "../../base/silent-store.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";
import type { Leadership } from "../leader/leadership.ts";

export function namingSilentStores(handlers: Handlers<MasterMethods>, leadership: Leadership): Handlers<MasterMethods> {
  const { clock, sync } = leadership;
  const watched = <T>(work: Promise<T>, path: Path, context: RequestContext): Promise<T> => {
    const mount = leadership.mountOf(path);
    if (mount === undefined) return work;
    const waitMs = answerWithinMs(context.remainingMs());
    return new Promise((resolve, reject) => {
      const timer = clock.timer(waitMs, () => {
        if (sync.requests.silentMs(mount.id) > waitMs / 2)
          reject(silentStore(`${path}: the under store ${describeStore(mount)}`, "unknown"));
      });
      work.finally(() => timer.clear()).then(resolve, reject);
    });
  };
  return wrapHandlers(handlers, ({ name, isStream, handler }) => {
    // `mount` names the store that it checks.
    if (isStream || name === "mount") return handler;
    return (request, context) => {
      const reply = handler(request, context);
      if (!(reply instanceof Promise) || !Number.isFinite(context.deadlineMs) || leadership.mountCount === 0)
        return reply;
      const { from, path = from } = request as { readonly path?: unknown; readonly from?: unknown };
      return typeof path === "string" && path.startsWith("/") ? watched(reply, path as Path, context) : reply;
    };
  });
}
