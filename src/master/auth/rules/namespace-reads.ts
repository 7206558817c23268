/** Rules of the methods for reading the namespace. */

import type { ChangeEvent, namespaceReadMethods } from "../../../rpc/master/namespace-reads.ts";
import type { MasterMethods } from "../../../rpc/master-service.ts";
import type { ItemOf } from "../../../rpc/method.ts";
import type { Requester } from "../access.ts";
import { shownMount, shownStatus } from "../partial-views.ts";
import { member, seen } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

/** After this many hidden changes, a watcher is sent the current log index. */
const silentChangesMax = 1000;

export const namespaceReadRules: RulesOf<typeof namespaceReadMethods> = {
  stat: {
    ...seen,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "custom",
    view: (requester) => ({
      show: (reply) => {
        const status = shownStatus(reply.status, requester);
        return status === reply.status ? reply : { ...reply, status };
      },
    }),
  },
  list: {
    ...seen,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "custom",
    asks: ({ limit: _limit, ...request }) => request,
    view: (requester, { limit = Number.POSITIVE_INFINITY }) => {
      let left = limit;
      const show = (page: ItemOf<MasterMethods["list"]>): typeof page => {
        const entries = page.entries.filter(({ path }) => requester.sees(path)).slice(0, left);
        left -= entries.length;
        const stale = page.stale && { stale: page.stale.filter((path) => requester.sees(path)) };
        return { ...page, ...stale, entries: entries.map((status) => shownStatus(status, requester)) };
      };
      return { show, isFull: () => left === 0 };
    },
  },
  mounts: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: (requester) => ({
      show: (reply) => ({
        ...reply,
        mounts: reply.mounts.filter(({ path }) => requester.sees(path)).map((mount) => shownMount(mount, requester)),
      }),
    }),
  },
  watch: {
    ...seen,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "follow",
    view: (requester) => {
      let silent = 0;
      let isFirst = true;
      const show = ({ events, index }: ItemOf<MasterMethods["watch"]>) => {
        const shown = events.flatMap((event) => seenChange(event, requester));
        silent = isFirst || shown.length > 0 || silent >= silentChangesMax ? 0 : silent + events.length;
        isFirst = false;
        return silent > 0 ? undefined : { events: shown, index };
      };
      return { show };
    },
  },
  sync: {
    // Any reader causes a lookup by asking for an unknown name.
    allows: (requester, { path, isLookup }) => requester.may(isLookup === true ? "read" : "load", path),
    names: ({ path, isLookup }) => `${isLookup === true ? "read" : "load"} ${path}`,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "follow",
  },
};

/** A rename between a visible and a hidden path appears as a creation or a removal. */
function seenChange(event: ChangeEvent, requester: Requester): ChangeEvent[] {
  const { to: target, ...rest } = event;
  const seesFrom = requester.sees(event.path);
  const seesTarget = target !== undefined && requester.sees(target);
  if (target === undefined || seesFrom === seesTarget) return seesFrom ? [event] : [];
  return [seesFrom ? { ...rest, kind: "removed" } : { ...rest, kind: "created", path: target }];
}
