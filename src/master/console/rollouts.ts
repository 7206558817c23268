/** The rollouts view: for each name of a model, what every site serves and loads. */

import { type ModelVersion, mainName, splitAlias } from "../../base/models/aliases.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import {
  describeAbort,
  describeJudgement,
  describeOverwrite,
  describeState,
  describeUse,
  describeWorkload,
  type RolloutRow,
  type RolloutStatus,
  versionText,
} from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import {
  actionLink,
  badge,
  card,
  empty,
  filterForm,
  link,
  paged,
  quiet,
  sentence,
  type Tone,
  table,
  withCode,
  worstFirst,
} from "./components.ts";
import { type Content, html } from "./html.ts";
import { filterOf } from "./names.ts";
import { type View, type Visit } from "./view.ts";

const tones: Readonly<Record<RolloutStatus["state"] | RolloutRow["state"], Tone>> = {
  complete: "good",
  progressing: "busy",
  "awaiting-promotion": "warn",
  paused: "warn",
  restored: "warn",
  failed: "bad",
  current: "good",
  loading: "busy",
  waiting: "busy",
  blocked: "bad",
  held: "warn",
  skipped: "idle",
  silent: "bad",
};

export const rollouts: View = async (visit) => {
  const { term, matches } = await filterOf(visit);
  const rank = ({ state }: RolloutStatus): number => worstFirst.indexOf(tones[state]);
  const all = (await visit.api.rollouts({}, visit.context)).rollouts;
  const aliased = new Set(
    all.map(({ path }) => splitAlias(path)).flatMap(({ series, name }) => (name === mainName ? [] : series)),
  );
  // Beside an alias, a `main` that nothing follows is only the latest upload. Its rollback would not move the alias.
  const isIdleMain = ({ path, state, rows }: RolloutStatus): boolean =>
    !term.endsWith(mainName) &&
    path.endsWith(`@${mainName}`) &&
    aliased.has(splitAlias(path).series) &&
    state === "complete" &&
    rows.every(({ workloads = [], outdated }) => workloads.length + outdated.length === 0);
  const found = all
    .filter((rollout) => !isIdleMain(rollout) && matches(rollout.path, rollout.state))
    .sort((a, b) => rank(a) - rank(b));
  const { rows, pager } = paged(visit, found);
  const open = found.filter(({ state }) => state !== "complete").length;
  const summary =
    found.length === 0
      ? term === ""
        ? "No alias or policy has a rollout."
        : "No name matches."
      : `${open} of them ${open === 1 ? "is" : "are"} not complete.`;
  return {
    title: "Rollouts",
    section: "rollouts",
    subtitle: "The version that each name serves, here and at every site.",
    body: [
      card(formatCount(found.length, "name"), [empty(summary), pager], filterForm(visit, "Filter by name or state")),
      ...rows.map((rollout) =>
        card(modelLabel(rollout.path), [summaryOf(rollout), rowTable(rollout)], controls(visit, rollout)),
      ),
    ],
  };
};

function summaryOf(rollout: RolloutStatus): Content {
  const { path, startedMs, pauseLeftMs, aborted, cause } = rollout;
  const sentences = [
    describeState(rollout),
    describeJudgement(rollout),
    startedMs === undefined ? undefined : `it started at ${timeText(startedMs)}`,
    pauseLeftMs === undefined ? undefined : `${formatDuration(pauseLeftMs)} of this wave are left`,
    aborted && describeAbort(path, aborted),
    cause === "damaged" ? undefined : describeOverwrite(rollout),
    rollout.exiting === rollout.reason ? undefined : rollout.exiting,
    // It begins with a version's name, which must keep its case.
    rollout.ignoredRun && `the version ${rollout.ignoredRun}`,
  ].filter((text) => text !== undefined);
  return sentences.length > 0 && html`<p class="inset">${withCode(sentences.map(sentence).join(" "))}</p>`;
}

function timeText(timeMs: number): string {
  return `${new Date(timeMs).toISOString().slice(0, 19).replace("T", " ")} UTC`;
}

function controls(visit: Visit, rollout: RolloutStatus): Content {
  const { path, state, wave, waves, serving, next, rollingOut, pausedBy, previous, aborted } = rollout;
  const status = [badge(state, tones[state]), wave !== undefined && quiet(`wave ${wave} of ${waves}`)];
  if (!visit.may("admin", splitAlias(path).series)) return status;
  const action = (name: string, text: string, guards = {}): Content =>
    actionLink(name, { alias: path, ...guards }, text, `${text} ${path}`);
  const buttons = [
    state === "awaiting-promotion" && action("promote", "Promote", { version: next?.commit, wave: String(wave) }),
    pausedBy !== undefined || state === "restored"
      ? action("resume", "Resume")
      : (next ?? rollingOut) !== undefined && action("pause", "Pause"),
    rollingOut !== undefined && action("abort", "Abort", { version: rollingOut.commit ?? rollingOut.path }),
    aborted !== undefined && action("retry-rollout", "Retry", { version: aborted.commit ?? aborted.path }),
    // While a wave is ahead, a rollback would only do what an abort does.
    previous !== undefined &&
      !isSameVersion(previous, serving, splitAlias(path).series) &&
      action("rollback", "Roll back"),
  ];
  return html`<div class="actions">${status}${buttons}</div>`;
}

function rowTable({ path, rows }: RolloutStatus): Content {
  const version = (shown: ModelVersion | undefined): Content =>
    shown !== undefined && link("model", { path: shown.path }, versionText(path, shown));
  const notes = ({ reason, outdated, workloads = [] }: RolloutRow): Content =>
    withCode(
      [reason ?? [], workloads.map(describeWorkload), outdated.map((use) => describeUse(path, use))].flat().join("; "),
    );
  return table(
    `Sites of ${path}`,
    rows,
    [
      { title: "Site", cell: ({ site = "this cluster" }) => site },
      { title: "Wave", isNumber: true, cell: ({ wave }) => wave !== undefined && String(wave) },
      { title: "State", cell: ({ state }) => badge(state, tones[state]) },
      {
        title: "Serving",
        cell: ({ serving, isRejected }) => [version(serving), isRejected && [" ", badge("rejected", "bad")]],
      },
      { title: "Next", cell: ({ next }) => version(next) },
      {
        title: "Loaded",
        isNumber: true,
        cell: ({ bytesDone, bytesTotal }) =>
          bytesTotal > 0 && `${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)}`,
      },
      { title: "Released", cell: ({ releasedMs }) => releasedMs !== undefined && timeText(releasedMs) },
      {
        title: "Approved",
        cell: ({ approvedBy, approvedMs }) => approvedMs !== undefined && `${timeText(approvedMs)} by ${approvedBy}`,
      },
      { title: "Notes", cell: notes },
    ],
    "",
  );
}
