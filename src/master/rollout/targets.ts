/** The workers that a rollout waits for: those that were there at its start, and still are. */

import { type ManualNext, type PolicyNext, type Targets } from "./state.ts";

/** What one policy or alias wants of a version, among the workers that are live now. */
export type Placement = {
  /** Empty if no worker matches. */
  readonly areas: readonly { readonly workers: ReadonlySet<string>; readonly copies: number }[];
  readonly ready: ReadonlySet<string>;
};

/** Fixes the targets. They are chosen again only if `placement` has changed, or a placement has lost all of them. */
export function withTargets(
  next: PolicyNext | ManualNext,
  placements: readonly Placement[],
  placement: string,
): PolicyNext | ManualNext {
  const fixed = new Set(next.targets?.workers);
  const members = placements.map(({ areas }) => areas.flatMap(({ workers }) => [...workers]));
  const isIntact = members.every((ids) => ids.length === 0 || ids.some((id) => fixed.has(id)));
  if (next.targets?.placement === placement && isIntact) return next;
  return { ...next, targets: { workers: [...new Set(members.flat())], placement } };
}

/** Without `targets`, every worker counts. */
export function hasLoaded({ areas, ready }: Placement, targets: Targets | undefined): boolean {
  const fixed = targets && new Set(targets.workers);
  let hasCopy = false;
  for (const { workers, copies } of areas) {
    const missing = [...workers].filter((id) => !ready.has(id));
    const done = workers.size - missing.length;
    if (done < copies && missing.some((id) => fixed?.has(id) ?? true)) return false;
    hasCopy ||= done > 0;
  }
  return hasCopy;
}
