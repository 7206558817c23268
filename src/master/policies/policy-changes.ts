/** Says what replacing a policy would remove from it, and which running rollouts keep their gates all the same. Pure. */

import type { Policy } from "../../base/models/policies.ts";
import { describeWave, versionText } from "../../base/models/rollouts.ts";
import { formatDuration } from "../../base/units.ts";
import { labelOf, type NameState, pathOf } from "../rollout/state.ts";

const rolloutsNamedMax = 10;

/** `names`: those that the policy drives now. */
export function describeChanges(before: Policy, after: Policy, names: readonly NameState[]): string[] {
  const isDropped = (field: keyof Policy): boolean => before[field] !== undefined && after[field] === undefined;
  const teams = before.verdictTeams && `--verdict-teams ${before.verdictTeams.join()}`;
  const kept = new Set((after.waves ?? []).map(describeWave));
  const removed = [
    ...before.match.filter((pattern) => !after.match.includes(pattern)).map((pattern) => `--match ${pattern}`),
    ...Object.entries(optionsOf(before)).flatMap(([field, option]) => (isDropped(field as keyof Policy) ? option : [])),
    ...(teams !== undefined && after.verdictTeams?.length === 0 ? [teams] : []),
    ...(before.waves ?? []).map(describeWave).flatMap((wave) => (kept.has(wave) ? [] : `the wave ${wave}`)),
  ];
  const wavesText = (waves: Policy["waves"] = []): string => waves.map(describeWave).join(" then ") || "none";
  const unchanged = names.flatMap((state) => {
    const { next, finishing } = state;
    const running = next?.kind === "policy" ? next : finishing;
    if (running?.gates === undefined) return [];
    const rollout = `the running rollout of ${versionText(pathOf(state), running.to)} as ${labelOf(state)}`;
    const { waves, autoAbort = false } = running.gates;
    if (running === next && wavesText([...waves]) !== wavesText(after.waves))
      return `${rollout} keeps the waves that it started with: ${wavesText([...waves])}`;
    return autoAbort === (after.autoAbort ?? false)
      ? []
      : `${rollout} goes on ${autoAbort ? "with" : "without"} --auto-abort`;
  });
  return [
    ...(removed.length === 0 ? [] : [`this removes from the policy: ${removed.join(", ")}`]),
    ...(teams !== undefined && after.verdictTeams === undefined
      ? [`the policy has ${teams}, which this client does not send: --patch keeps it, and a replacement removes it`]
      : []),
    ...unchanged.slice(0, rolloutsNamedMax),
    ...(unchanged.length > rolloutsNamedMax ? [`so do ${unchanged.length - rolloutsNamedMax} more rollouts`] : []),
  ];
}

function optionsOf(policy: Policy): Record<Exclude<keyof Policy, "match" | "waves" | "verdictTeams">, string> {
  return {
    to: `--to ${policy.to}`,
    keep: `--keep ${policy.keep}`,
    pin: "--no-pin",
    freeAfterMs: `--free ${formatDuration(policy.freeAfterMs ?? 0)}`,
    makeRoom: "--make-room",
    ttlMs: `--ttl ${formatDuration(policy.ttlMs ?? 0)}`,
    priority: `--priority ${policy.priority}`,
    alias: `--alias ${policy.alias}`,
    marker: `--marker ${policy.marker}`,
    selection: "the selection of files",
    owner: `--owner ${policy.owner}`,
    sites: `--sites ${policy.sites?.join() || "none"}`,
    siteTo: `--site-to ${policy.siteTo}`,
    waitForSitesMs: "--wait-for-sites",
    autoAbort: "--auto-abort",
    abortWindowMs: `--abort-window ${formatDuration(policy.abortWindowMs ?? 0)}`,
  };
}
