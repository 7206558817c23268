/** The events of a transition, for webhooks and the console. */

import { type ModelVersion } from "../../base/models/aliases.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import type { RolloutEvent } from "../state/notices.ts";
import { isAmong, type NameState, ofPolicy } from "./state.ts";

type Event = { readonly event: RolloutEvent; readonly version: ModelVersion; readonly wave?: number };

export function eventsOf(before: NameState, after: NameState): Event[] {
  const { series, serving, next } = after;
  const events: Event[] = [];
  for (const version of after.rejected) {
    if (!isAmong(before.rejected, version, series)) events.push({ event: "rejected", version });
  }
  if (serving !== undefined && !isSameVersion(before.serving, serving, series))
    events.push({ event: "switched", version: serving });
  const continues = before.next?.to.path === next?.to.path && before.next?.to.commit === next?.to.commit;
  const last = continues ? before.next : undefined;
  if (next !== undefined) {
    const { to: version } = next;
    const { opened: wave = 0, promoted, servedMs } = ofPolicy(next) ?? {};
    if (last === undefined) events.push({ event: "started", version });
    if (promoted !== ofPolicy(last)?.promoted) events.push({ event: "promoted", version, wave });
    if (servedMs !== undefined && servedMs !== ofPolicy(last)?.servedMs)
      events.push({ event: "waiting", version, wave });
  }
  const version = next?.to ?? serving;
  if (version !== undefined && before.pausedBy !== after.pausedBy) {
    events.push({ event: after.pausedBy === undefined ? "resumed" : "paused", version });
  }
  return events;
}
