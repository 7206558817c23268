/** The product code that the rollout simulator runs. A test replaces it with a copy that has a planted bug. */

import * as findings from "../../base/status/rollouts.ts";
import * as objects from "../../kubernetes/following/objects.ts";
import * as progress from "../../kubernetes/following/progress.ts";
import * as projecting from "../../master/follow/model-for-site.ts";
import * as tracking from "../../master/follow/site-tracker.ts";
import * as commands from "../../master/rollout/commands.ts";
import * as deciding from "../../master/rollout/decide-model.ts";
import * as demands from "../../master/rollout/demands.ts";
import * as evaluation from "../../master/rollout/evaluation.ts";
import * as judging from "../../master/rollout/judge.ts";
import * as names from "../../master/rollout/names.ts";
import * as plans from "../../master/rollout/plan.ts";
import * as reports from "../../master/rollout/site-report.ts";
import * as states from "../../master/rollout/state.ts";
import * as status from "../../master/rollout/status.ts";

export const coreFiles = [
  "base/status/rollouts.ts",
  ...["objects", "progress"].map((name) => `kubernetes/following/${name}.ts`),
  ...["model-for-site", "site-tracker"].map((name) => `master/follow/${name}.ts`),
  ...[
    "commands",
    "decide-model",
    "demands",
    "evaluation",
    "judge",
    "names",
    "plan",
    "site-report",
    "state",
    "status",
  ].map((name) => `master/rollout/${name}.ts`),
];

export const realCore = {
  ...findings,
  ...objects,
  ...progress,
  ...plans,
  ...projecting,
  ...tracking,
  ...commands,
  ...deciding,
  ...demands,
  ...evaluation,
  ...judging,
  ...names,
  ...reports,
  ...states,
  ...status,
};
export type RolloutCore = typeof realCore;
