/** Advances a name at a site. Home says what it should serve, and the site decides when it can. */

import { type ModelVersion } from "../../base/models/aliases.ts";
import { rolloutLimits } from "../../base/models/rollouts.ts";
import { isRejectedIn, isSameVersion } from "../../base/models/version-identity.ts";
import { backticked } from "../../base/shell.ts";
import { goesBack } from "./commands.ts";
import { isNewer } from "./holds.ts";
import type { Order } from "./orders.ts";
import { isAmong, isRestored, labelOf, type NameState, type Next, switched, withoutNext } from "./state.ts";
import { type LoadWait, pauseWait, restoreWait, type Step } from "./waits.ts";

export type SiteFacts = {
  readonly nowMs: number;
  /** By the model's other names at this site. */
  readonly rejected: NameState["rejected"];
  /** Whether the site itself has rejected the weights of a version, under any of its names. */
  readonly hasRejectedWeights?: (version: ModelVersion) => boolean;
  /** Whether the site has its file list. */
  readonly isListed: (version: ModelVersion) => boolean;
  /** One copy is enough, because the other workers can get it while the link is down. */
  readonly isCached: (version: ModelVersion) => boolean;
  /** Set while a restore of the site itself holds names. */
  readonly epoch: string | undefined;
  /** Whether home has published the order's version, or moved the name, since that restore. */
  readonly isSinceRestore: (order: Order) => boolean;
  /** A policy loads the name's versions here, and the served one can be fetched again. */
  readonly isDriven: () => boolean;
  /** A policy drives the name, but none of its workers is running. They may return with their caches. */
  readonly lacksWorkers: () => boolean;
  readonly loadWait: (next: Next) => LoadWait;
};

export function follow(before: NameState, order: Order, facts: SiteFacts): Step {
  let state = withRejections(before, order);
  const { serving, series } = state;
  const { to } = order;
  // An operator at home may choose what home has rejected, but does not undo the site's own rollback.
  const rejected = [...state.rejected, ...facts.rejected].filter(
    (each) => each.homeEpoch === undefined || !order.isManual || !isRejectedIn([each], to, series),
  );
  const isRejected = (version: ModelVersion): boolean =>
    isRejectedIn(rejected, version, series) || facts.hasRejectedWeights?.(version) === true;
  // Home records the contents only while a policy drives the name.
  if (isSameVersion(serving, to, series))
    return { state: withoutNext(serving?.contents === to.contents ? state : { ...state, serving: to }) };
  if (order.isRestored && serving !== undefined) {
    const reason = `home was restored from a backup: publish a version there, or run ${backticked`headpond rollout resume ${labelOf(state)}`} there`;
    return { state: withoutNext(state), wait: { to, cause: "restored", reason } };
  }
  if (isRejected(to) && serving !== undefined) {
    const reason = `home's version was rolled back: to accept it, run ${backticked`headpond rollout resume ${labelOf(state)}`} at the site`;
    return { state: withoutNext(state), wait: { to, cause: "rejected", reason } };
  }
  if (isRestored(state, facts.epoch) && serving !== undefined) {
    if (!isRejected(serving) && !facts.isSinceRestore(order))
      return { state: withoutNext(state), wait: restoreWait(state, to) };
    state = { ...state, epoch: facts.epoch };
  }
  const isRollback =
    serving !== undefined &&
    isRejected(serving) &&
    (goesBack(state, to) || (to.path !== series && to.path === serving.path));
  const pause = isRollback ? undefined : pauseWait(state, to);
  if (pause !== undefined) return { state: withoutNext(state), wait: pause };
  // As at home, a pause stops neither an operator's choice nor a return.
  if (order.isPaused && !order.isManual && serving !== undefined && !isRejected(serving) && !goesBack(state, to))
    return { state: withoutNext(state), wait: { to, cause: "home-paused", reason: "it is paused at home" } };
  return approach(state, order, facts, isRejected);
}

/** Finishes the running load unless home has overruled it, and then goes on to the order's version. */
function approach(
  state: NameState,
  order: Order,
  facts: SiteFacts,
  isRejected: (version: ModelVersion) => boolean,
): Step {
  const { serving, series } = state;
  const { to, by, chosenMs, epoch } = order;
  const waitsForCopy = facts.isDriven() || facts.lacksWorkers();
  const hasNothingToLose =
    serving === undefined || (!facts.isCached(serving) && (!waitsForCopy || isRejected(serving)));
  if (facts.isListed(to) && (hasNothingToLose || facts.isCached(to)))
    return { state: switched(state, to, by, facts.nowMs) };
  if (facts.lacksWorkers())
    return { state: withoutNext(state), wait: { to, cause: "no-workers", reason: "it has no workers" } };
  const continues = (next: Next): boolean => {
    // Home may have rolled it back, and lost that in a restore.
    if (next.epoch !== epoch) return false;
    if (isSameVersion(next.to, to, series)) return true;
    const knownMs = next.kind === "home" ? (next.chosenMs ?? 0) : 0;
    const isOverruled = isRejected(next.to) || chosenMs > knownMs || isNewer(next.to, to, series);
    return !isOverruled && (facts.isCached(next.to) || facts.loadWait(next).cause !== "failed");
  };
  const next: Next =
    state.next !== undefined && continues(state.next) ? state.next : { to, kind: "home", by, chosenMs, epoch };
  if (facts.isListed(next.to) && facts.isCached(next.to))
    return follow(switched(state, next.to, next.by, facts.nowMs), order, facts);
  return { state: next === state.next ? state : { ...state, next }, wait: { to: next.to, ...facts.loadWait(next) } };
}

/** Home's list replaces the copy of it. The site's own rejections stay, and so do those that home lost in a restore. */
function withRejections(state: NameState, { rejected: atHome, epoch, chosen }: Order): NameState {
  const { series } = state;
  if (state.rejected.length + atHome.length === 0) return state;
  const kept = state.rejected.filter((each) => {
    if (each.homeEpoch === undefined) return true;
    return each.homeEpoch !== epoch && !isAmong(chosen, each, series) && !isAmong(atHome, each, series);
  });
  const copied = atHome.slice(-rolloutLimits.rejectedMax).map((each) => ({ ...each, homeEpoch: epoch }));
  const rejected = [...copied, ...kept.slice(-rolloutLimits.rejectedMax)];
  return JSON.stringify(rejected) === JSON.stringify(state.rejected) ? state : { ...state, rejected };
}
