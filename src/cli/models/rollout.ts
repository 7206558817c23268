/** `rollout` shows what each site serves and loads, and promotes, pauses, resumes, aborts or retries a rollout. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, partlyDone } from "../../base/errors.ts";
import type { ModelVersion } from "../../base/models/aliases.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import {
  describeAbort,
  describeJudgement,
  describeLaggards,
  describeOverwrite,
  describeState,
  describeUse,
  describeWorkload,
  type RolloutRow,
  type RolloutStatus,
  versionText,
} from "../../base/models/rollouts.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { formatBytes } from "../../base/units.ts";
import { pathFor } from "../../client/models/name-paths.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { resolveModel } from "../core/hub-path.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";
import { parseCount } from "../fs/list.ts";

const checkMs = 200;
/** How long `pause` gives the sites to confirm. */
const confirmMs = 3000;
const nameArgument = ["<name>", "Alias or main, e.g. acme/chat@prod"] as const;
const versionOption = ["--if-next <version>", "Fail unless this version is being rolled out: v12 or a commit"] as const;

export function addRollout({ program, signal }: Commands): void {
  const group = program.command("rollout").description("Show and control the rollouts of model versions");
  leaf(group, "status", "Show what each site serves and loads", "headpond rollout status acme/chat@prod --wait", {
    isDefault: true,
    details:
      "With --wait, exit code 5 means that a rollout has failed, was aborted, is paused, or is held after a restore. One that awaits promotion or a paused workload exits with 0. Without a name, only the rollouts that it saw running count.",
  })
    .argument("[name]", "A model, or one of its names such as acme/chat@prod (default: all)")
    .option("--wait", "Wait until the rollout is complete or needs an operator")
    .run(signal, async (context, flags, word: string | undefined) => {
      const path = word === undefined ? rootPath : await namePath(context, word);
      const waits = flags["wait"] === true;
      const running = new Set<Path>();
      const waitsFor = (rollout: RolloutStatus): string | undefined => {
        if (rollout.state !== "progressing") return undefined;
        running.add(rollout.path);
        return describeState(rollout) ?? rollout.state;
      };
      const rollouts = await (waits
        ? watchRollouts(context, path, waitsFor)
        : context.client().rollouts.list({ path, signal }));
      if (word !== undefined && rollouts.length === 0) {
        throw new HeadpondError("not-found", `${versionLabel(path)} has no rollout: see \`headpond alias ls\``);
      }
      context.output.result(rollouts, () => showRollouts(context, rollouts));
      const judged = waits ? rollouts.filter((each) => word !== undefined || running.has(each.path)) : [];
      if (judged.some(needsOperator)) return partlyDone;
      for (const laggard of judged.flatMap(describeLaggards)) context.output.note(`warning: ${laggard}`);
      return 0;
    });
  leaf(
    group,
    "promote",
    "Approve the running wave, so that the next one starts",
    "headpond rollout promote acme/chat@prod",
  )
    .argument(...nameArgument)
    .option("--full", "Skip all remaining waves")
    .option(...versionOption)
    .option("--if-wave <n>", "Fail unless this wave is running")
    .run(signal, async (context, flags, word: string) => {
      const path = await namePath(context, word);
      const wave = flags["ifWave"] === undefined ? undefined : parseCount(String(flags["ifWave"]), "--if-wave");
      const guards = defined({ version: flags["ifNext"] as string | undefined, wave });
      await context.client().rollouts.promote(path, { ...guards, full: flags["full"] === true, signal });
      const [status] = await context.client().rollouts.list({ path, signal });
      const isHeld =
        status !== undefined && status.next !== undefined && ["paused", "restored", "failed"].includes(status.state);
      const rest = isHeld ? `, but it does not move yet: ${describeState(status)}` : "";
      context.output.message({ promoted: path }, `promoted ${versionLabel(path)}${rest}`);
    });
  leaf(group, "abort", "Reject the version that is being rolled out", "headpond rollout abort acme/chat@prod")
    .argument(...nameArgument)
    .option(...versionOption)
    .run(signal, async (context, flags, word: string) => {
      const path = await namePath(context, word);
      await context
        .client()
        .rollouts.abort(path, { ...defined({ version: flags["ifNext"] as string | undefined }), signal });
      const [status] = await context.client().rollouts.list({ path, signal });
      const rejected = status?.rejected.at(-1);
      const rest = rejected === undefined ? "" : `, and rejected ${versionText(path, rejected)}`;
      context.output.message({ aborted: path }, `aborted the rollout of ${versionLabel(path)}${rest}`);
    });
  leaf(group, "retry", "Send a rejected version through its waves again", "headpond rollout retry acme/chat@prod")
    .argument(...nameArgument)
    .argument("[version]", "v12 or a commit (default: the version that was rejected last)")
    .run(signal, async (context, _flags, word: string, version: string | undefined) => {
      const path = await namePath(context, word);
      await context.client().rollouts.retry(path, { ...defined({ version }), signal });
      const [status] = await context.client().rollouts.list({ path, signal });
      const to = status?.next ?? status?.serving;
      const rest = status?.pausedBy === undefined ? "" : `, but it does not move yet: ${describeState(status)}`;
      context.output.message(
        { retried: path, ...defined({ version: to }) },
        `retrying ${to === undefined ? "" : `${versionText(path, to)} as `}${versionLabel(path)}${rest}`,
      );
    });
  leaf(
    group,
    "pause",
    "Keep a name where it is, also at the sites; loads continue",
    "headpond rollout pause acme/chat@prod",
    { details: "Exits with code 5 if a site has not confirmed the pause, and may still switch." },
  )
    .argument(...nameArgument)
    .run(signal, async (context, _flags, word: string) => {
      const path = await namePath(context, word);
      await context.client().rollouts.pause(path, { signal });
      const unconfirmedIn = ({ rows }: RolloutStatus): string[] =>
        rows.flatMap(({ site, maySwitch }) => (maySwitch === true ? (site ?? []) : []));
      const rollouts = await watchRollouts(context, path, (rollout) => unconfirmedIn(rollout)[0], confirmMs);
      const unconfirmed = rollouts.flatMap(unconfirmedIn);
      context.output.message(
        { paused: path, ...(unconfirmed.length > 0 && { unconfirmed }) },
        `paused ${versionLabel(path)}`,
      );
      for (const site of unconfirmed)
        context.output.note(
          `site ${site} has not confirmed the pause, and may still switch: run \`headpond rollout pause\` there`,
        );
      return unconfirmed.length > 0 ? partlyDone : 0;
    });
  leaf(
    group,
    "resume",
    "Let a name move again after a pause, a restore or a site's rollback",
    "headpond rollout resume acme/chat@prod",
  )
    .argument("[name]", "Alias or main, e.g. acme/chat@prod. After a restore, also a model")
    .option("--all", "End the hold of every name after a restore")
    .run(signal, async (context, flags, word: string | undefined) => {
      if ((word === undefined) !== (flags["all"] === true)) {
        throw new HeadpondError("invalid", "give either a name, such as acme/chat@prod, or --all");
      }
      const path = word === undefined ? rootPath : await namePath(context, word);
      await context.client().rollouts.resume(path, { signal });
      context.output.message(
        { resumed: path },
        `resumed ${word === undefined ? "all names that a restore has held" : versionLabel(path)}`,
      );
    });
}

async function namePath(context: Context, word: string): Promise<Path> {
  const model = await resolveModel(context, word, { offline: true });
  return pathFor(model, model.revision === undefined ? "versions" : "alias");
}

function needsOperator({ state, cause, aborted }: RolloutStatus): boolean {
  return (
    aborted !== undefined || (state !== "complete" && state !== "awaiting-promotion" && cause !== "workload-paused")
  );
}

/** Returns when no rollout has a reason to wait. With `forMs` it returns after that time at the latest, and prints nothing. */
export function watchRollouts(
  context: Context,
  path: Path,
  waitsFor: (rollout: RolloutStatus) => string | undefined,
  forMs?: number,
): Promise<readonly RolloutStatus[]> {
  const { clock, output } = context;
  const untilMs = clock.monotonicMs() + (forMs ?? Number.POSITIVE_INFINITY);
  const watch = async (signal: AbortSignal, onProgress: (...state: number[]) => void) => {
    for (let shown: string | undefined; ; await clock.sleep(checkMs, signal)) {
      const rollouts = await context.client().rollouts.list({ path, signal });
      const [reason] = rollouts.flatMap((rollout) => waitsFor(rollout) ?? []);
      if (reason === undefined || clock.monotonicMs() >= untilMs) return rollouts;
      if (forMs === undefined && reason !== shown) output.note(`waiting: ${reason}`);
      shown = reason;
      onProgress(...progressOf(rollouts));
    }
  };
  if (forMs !== undefined) return watch(context.signal, () => {});
  return waitWithDeadline(
    context,
    { what: `rollout of ${versionLabel(path)}`, remedy: "it continues; see `headpond rollout status`" },
    watch,
  );
}

/** Numbers that change while any cluster receives bytes, or a wave's pause runs. */
export function progressOf(rollouts: readonly RolloutStatus[]): number[] {
  return rollouts.flatMap(({ wave = 0, pauseLeftMs = 0, rows }) => [
    wave,
    pauseLeftMs,
    ...rows.map(({ bytesDone }) => bytesDone),
    ...rows.flatMap(({ workloads = [] }) => workloads.map(({ readyPods }) => readyPods)),
  ]);
}

function showRollouts({ output }: Context, rollouts: readonly RolloutStatus[]): void {
  const rows = rollouts.flatMap(({ path, rows: own }) => own.map((row) => ({ path, ...row })));
  const text = (path: Path, version: ModelVersion | undefined): string => (version ? versionText(path, version) : "-");
  const loaded = ({ bytesDone, bytesTotal }: RolloutRow): string =>
    bytesTotal === 0 ? "-" : `${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)}`;
  const pods = ({ workloads = [] }: RolloutRow): string => {
    const total = (of: "readyPods" | "wantedPods"): number => workloads.reduce((sum, each) => sum + each[of], 0);
    return workloads.length === 0 ? "-" : `${total("readyPods")} of ${total("wantedPods")}`;
  };
  output.table(
    rows,
    [
      { title: "NAME", value: ({ path }) => versionLabel(path) },
      { title: "SITE", value: ({ site = "(here)" }) => site },
      { title: "STATE", value: ({ state }) => state },
      {
        title: "SERVING",
        value: ({ path, serving, isRejected }) => text(path, serving) + (isRejected ? " (rejected)" : ""),
      },
      { title: "NEXT", value: ({ path, next }) => text(path, next) },
      { title: "LOADED", value: loaded },
      ...(rows.some(({ workloads }) => workloads !== undefined) ? [{ title: "PODS", value: pods }] : []),
    ],
    "there are no rollouts: see headpond policy set --help",
  );
  for (const rollout of rollouts) {
    const { path, state, wave, waves, aborted, cause, rows: own } = rollout;
    const reason = describeState(rollout) ?? "";
    output.line(
      `${versionLabel(path)}: ${state}${wave === undefined ? "" : `, wave ${wave} of ${waves}`}${reason && `: ${reason}`}`,
    );
    const judgement = describeJudgement(rollout);
    if (judgement !== undefined) output.line(`  ${judgement}`);
    if (aborted !== undefined) output.line(`  ${describeAbort(path, aborted)}`);
    const change = cause === "damaged" ? undefined : describeOverwrite(rollout);
    for (const note of [change, rollout.exiting, rollout.ignoredRun])
      if (note !== undefined && note !== reason) output.line(`  ${note}`);
    for (const { site, outdated, workloads = [], ...row } of own) {
      const isNews =
        row.reason !== undefined && !reason.includes(row.reason) && row.state !== "loading" && row.state !== "waiting";
      const notes = [
        ...(isNews ? [row.reason] : []),
        ...workloads.map(describeWorkload).filter((text) => !reason.includes(text)),
        ...outdated.map((use) => describeUse(path, use)),
      ];
      for (const note of notes) output.line(`  ${site === undefined ? "" : `site ${site}: `}${note}`);
    }
  }
}
