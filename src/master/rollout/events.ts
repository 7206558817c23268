/** The events of a transition, for webhooks and the console. */

import { type ModelVersion } from "../../base/models/aliases.ts";
import { hasSameContents, isSameVersion } from "../../base/models/version-identity.ts";
import type { RolloutEvent } from "../state/notices.ts";
import { isAmong, type NameState, ofPolicy } from "./state.ts";

type Event = { readonly event: RolloutEvent; readonly version: ModelVersion; readonly wave?: number };

export function eventsOf(before: NameState, after: NameState): Event[] {
  const { series, serving, next } = after;
  const events: Event[] = [];
  for (const version of after.rejected) {
    if (!isAmong(before.rejected, version, series)) events.push({ event: "rejected", version });
  }
  // Housekeeping changes commits, and makes neither an entry in the history nor another rollout.
  const isRenamed =
    serving?.contents !== undefined &&
    serving.contents === before.serving?.contents &&
    before.history.length === after.history.length &&
    before.history.at(-1)?.timeMs === after.history.at(-1)?.timeMs;
  if (serving !== undefined && !isSameVersion(before.serving, serving, series) && !isRenamed)
    events.push({ event: "switched", version: serving });
  const [from, to] = [before.next, next].map(ofPolicy);
  const goesOn =
    from !== undefined && to !== undefined && from.startedMs === to.startedMs && hasSameContents(from.to, to.to);
  const continues = before.next?.to.path === next?.to.path && (before.next?.to.commit === next?.to.commit || goesOn);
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
