/** The findings about rollouts, for `doctor`, the console and the alerts. */

import {
  describeAbort,
  describeOverwrite,
  describeRejectedUses,
  describeState,
  describeWorkload,
  type RolloutStatus,
  rolloutLimits,
} from "../models/rollouts.ts";
import { formatDuration } from "../units.ts";

type RolloutFinding = { code: string; check: string; state: "warning" | "problem"; message: string; remedy?: string };

export type RolloutList = { readonly rollouts: readonly RolloutStatus[]; readonly isRestored?: boolean };

const findingsMax = 20;

export function checkRollouts({ rollouts, isRestored }: RolloutList): RolloutFinding[] {
  const restored: RolloutFinding = {
    code: "rollout-held",
    check: "rollouts",
    state: "warning",
    message: "this cluster was restored from a backup: policies hold their aliases, and sites their names",
    remedy:
      "Check `headpond rollout status`, repeat any rollback since the backup, and run `headpond rollout resume --all`.",
  };
  // The names of a model share their rejected versions and its leases.
  const said = new Set<string>();
  const findings = rollouts.flatMap((rollout): RolloutFinding[] => {
    const { path, state, aborted, defect, ignoredRun } = rollout;
    const reason = describeState(rollout) ?? "";
    const about = { check: `rollout ${path}`, state: "warning" } as const;
    const uses = describeRejectedUses(rollout).filter((message) => {
      const key = `${path.slice(0, path.lastIndexOf("@"))} ${message}`;
      return !said.has(key) && said.add(key);
    });
    const remedy = "Move the names and restart the engines that hold it. `headpond rollout status` shows each site.";
    const isHeld = state === "paused" || (state === "restored" && isRestored !== true);
    const overwritten = {
      code: "rollout-overwritten",
      remedy: "Publish changes as a new version. To accept these files, repeat `headpond alias set`.",
    };
    const damaged = {
      code: "version-damaged",
      state: "problem",
      remedy: "Restore the file in the store, or publish a new version.",
    } as const;
    const ignored = {
      code: "version-ignored",
      remedy: "If it is from a new run, move the old run's versions out of the model's directory. Otherwise remove it.",
    };
    const change = describeOverwrite(rollout);
    return [
      ...stopped(rollout).map((finding) => ({ ...about, ...finding })),
      ...(aborted?.reason === undefined
        ? []
        : [
            {
              ...about,
              code: "rollout-aborted",
              message: describeAbort(path, aborted),
              remedy: "Publish a corrected version, or retry this one if it was not at fault.",
            },
          ]),
      ...(change === undefined
        ? []
        : [{ ...about, ...(defect === undefined ? overwritten : damaged), message: change }]),
      ...(ignoredRun === undefined ? [] : [{ ...about, ...ignored, message: ignoredRun }]),
      ...uses.map((message) => ({ ...about, code: "rejected-in-use", message, remedy })),
      ...(isHeld ? [{ ...about, code: "rollout-held", message: reason }] : []),
    ];
  });
  return [
    ...(isRestored === true ? [restored] : []),
    ...findings.sort((a, b) => Number(b.state === "problem") - Number(a.state === "problem")).slice(0, findingsMax),
  ];
}

/** A rollout that does not advance, and stands at no gate. */
function stopped(rollout: RolloutStatus): Omit<RolloutFinding, "check">[] {
  const { state, cause, idleMs = 0, rows } = rollout;
  const message = describeState(rollout) ?? "";
  if (rollout.exiting !== undefined) {
    const remedy = "Check the engine's log. If the version is at fault, roll back: nothing aborts it by itself.";
    return [{ code: "rollout-workload", state: "problem", message: rollout.exiting, remedy }];
  }
  // A pool that is scaled to zero has no workers on purpose, and its policy says so. The others have findings of their own.
  if (state === "failed" && cause !== "no-workers" && cause !== "damaged" && cause !== "unlisted") {
    const remedy = "Repair the cause, publish a newer version, or run `headpond rollout abort` or `headpond rollback`.";
    return [{ code: "rollout-failed", state: "problem", message, ...(cause !== "serves-rejected" && { remedy }) }];
  }
  if (idleMs >= rolloutLimits.idleMs) {
    const remedy = "Run `headpond doctor` in that cluster. Leases on the previous version keep it from being freed.";
    return [
      {
        code: "rollout-stalled",
        state: "problem",
        message: `no progress for ${formatDuration(idleMs)}: ${message}`,
        remedy,
      },
    ];
  }
  const all = rows.flatMap(({ site, state: own, workloads = [] }) =>
    workloads.map((each) => ({
      ...each,
      isCurrent: own !== "silent",
      text: `${site === undefined ? "" : `site ${site}: `}${describeWorkload(each)}`,
    })),
  );
  // The state of the whole is that of a pause or of the next version, while the served one may be failing.
  const failed = all.find((each) => each.isCurrent && (each.state === "failed" || each.state === "unknown"));
  if (failed !== undefined) return [{ code: "rollout-workload", state: "problem", message: failed.text }];
  // A pod that crashes need not wait for its workload's deadline to be named.
  const troubled = all.find((each) => each.state === "progressing" && each.reason !== undefined);
  return troubled === undefined ? [] : [{ code: "rollout-workload", state: "warning", message: troubled.text }];
}
