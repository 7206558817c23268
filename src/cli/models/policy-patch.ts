/** `policy set --patch`: turns a stored policy back into the command's options, and applies the changes to those. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Policy } from "../../base/models/policies.ts";
import { selectionOptions } from "../../base/models/selection.ts";

export type Flags = Readonly<Record<string, unknown>>;

/** The options of `stored`, without those in `--unset`, and with the given ones. Patterns are left to the caller. */
export function patchedFlags(stored: Policy, { pin, ...others }: Flags): Flags {
  // Commander sets `pin` whenever `--no-pin` is absent.
  const given: Flags = pin === false ? { ...others, pin } : others;
  const kept = flagsOf(stored);
  // A placement includes its count, so that `--to all` replaces `--to 3`.
  if (given["to"] !== undefined) kept["replicas"] = undefined;
  for (const option of (given["unset"] ?? []) as readonly string[]) {
    const flag = option
      .replace(/^(--)?(no-(?=pin))?/, "")
      .replace(/-(.)/g, (_, letter: string) => letter.toUpperCase());
    if (!Object.hasOwn(kept, flag) || /^(--)?pin$/.test(option))
      throw new HeadpondError("invalid", `cannot unset ${option}: name an option of the policy, e.g. wave or no-pin`);
    if (given[flag] !== undefined) throw new HeadpondError("invalid", `${option} is both set and unset: choose one`);
    kept[flag] = undefined;
    if (flag === "to") kept["replicas"] = undefined;
  }
  return defined({ ...kept, ...given });
}

function flagsOf(policy: Policy): Record<string, unknown> {
  const duration = (ms: number | undefined): string | undefined => (ms === undefined ? undefined : `${ms}ms`);
  const terms = policy.to?.split(",") ?? [];
  const replicas = terms.find((term) => /^\s*\d+\s*$/.test(term));
  const { weights, include, exclude } = selectionOptions(policy.selection ?? {});
  // A policy stores `--weights all` as this pattern.
  const isAll = weights === undefined && include.join() === "*";
  const byField: Record<Exclude<keyof Policy, "match">, Flags> = {
    to: { to: terms.filter((term) => term !== replicas).join() || undefined, replicas: replicas?.trim() },
    keep: { keep: policy.keep },
    pin: { pin: policy.pin },
    freeAfterMs: { free: duration(policy.freeAfterMs) },
    makeRoom: { makeRoom: policy.makeRoom },
    ttlMs: { ttl: duration(policy.ttlMs) },
    priority: { priority: policy.priority },
    alias: { alias: policy.alias },
    marker: { marker: policy.marker },
    selection: isAll && exclude.length === 0 ? { weights: "all", include: [], exclude } : { weights, include, exclude },
    owner: { owner: policy.owner },
    sites: { sites: policy.sites?.length === 0 ? "none" : policy.sites?.join() },
    siteTo: { siteTo: policy.siteTo },
    waitForSitesMs: { waitForSites: duration(policy.waitForSitesMs) },
    waves: { wave: policy.waves?.map(({ sites, pauseMs }) => `${sites.join()}:${duration(pauseMs) ?? "approve"}`) },
    autoAbort: { autoAbort: policy.autoAbort },
    abortWindowMs: { abortWindow: duration(policy.abortWindowMs) },
    verdictTeams: { verdictTeams: policy.verdictTeams },
  };
  return Object.fromEntries(Object.values(byField).flatMap((flags) => Object.entries(flags)));
}
