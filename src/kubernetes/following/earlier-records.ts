/** Translates what controllers of earlier releases have stored about a workload, so that an upgrade changes no verdict. */

import { defined } from "../../base/defined.ts";
import { recordLimits, type WorkloadProgress, type WorkloadRecord } from "../../base/models/workload-record.ts";
import { parsePath } from "../../base/path.ts";
import type { Owner } from "./objects.ts";
import { commitDigits } from "./progress.ts";
import { setupDigests } from "./setup-digest.ts";

/** Where the controller of 0.10.0 kept its timers (docs/formats/csi.md). */
export const progressAnnotation = "headpond.dev/progress";

export function storedProgress(owner: Owner, record: WorkloadRecord | undefined): WorkloadProgress[] {
  return record === undefined ? fromAnnotation(owner) : record.progress.map((each) => upgraded(each, record, owner));
}

/** 0.11.0 took a restart, and the commits of the other aliases, for a part of the setup. It kept no times of first runs. */
function upgraded(own: WorkloadProgress, { progress }: WorkloadRecord, owner: Owner): WorkloadProgress {
  const { baseline, commit } = own;
  if (baseline === undefined) return own;
  const { setup = "", withRestarts = setup } = owner;
  const earlierSetup = (): string => {
    const others = progress.filter((each) => each !== own).map((each) => [each.alias, each.commit]);
    return others.length === 0 ? withRestarts : setupDigests([withRestarts, Object.fromEntries(others)]).setup;
  };
  const { readyMs, firstRuns = readyMs === undefined ? undefined : [{ commit, atMs: readyMs }] } = baseline;
  const isEarlier = baseline.setup !== setup && baseline.setup === earlierSetup();
  return { ...own, baseline: { ...baseline, ...defined({ firstRuns }), ...(isEarlier && { setup }) } };
}

/** Anyone who may edit the workload may have edited it. */
function fromAnnotation({ metadata }: Owner): WorkloadProgress[] {
  const count = (value: unknown) => (Number.isSafeInteger(value) && Number(value) >= 0 ? Number(value) : undefined);
  try {
    const all = JSON.parse(metadata.annotations?.[progressAnnotation] ?? "{}") as Record<string, WorkloadProgress>;
    return Object.entries(all)
      .slice(0, recordLimits.namesMax)
      .map(([alias, { commit, sinceMs, readyPods, wasAvailable, hasFailed }]) => ({
        alias: parsePath(alias),
        commit: commit.substring(0, commitDigits),
        wasAvailable: wasAvailable === true,
        hasFailed: hasFailed === true,
        ...defined({ sinceMs: count(sinceMs), readyPods: count(readyPods) }),
      }));
  } catch {
    return [];
  }
}
