/** `policy`: rules that load, alias and retire published model versions. `set` shows the plan before applying it. */

import type { WorkerStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { versionLabel, withModelNames } from "../../base/models/model-label.ts";
import { areasOf, parseSpread } from "../../base/models/placement.ts";
import {
  freeAfterMsDefault,
  homeOwner,
  type PlannedStep,
  type Policy,
  type PolicyPlan,
  type PolicyStatus,
  waitForSitesMsDefault,
} from "../../base/models/policies.ts";
import { describeWave, parseWave } from "../../base/models/rollouts.ts";
import { describeSelection } from "../../base/models/selection.ts";
import { normalizePolicySelection } from "../../base/models/training-state.ts";
import { egressDomain } from "../../base/place.ts";
import { formatBytes, formatDuration, parseDurationMs } from "../../base/units.ts";
import { type NamedPattern, selectionOfNames } from "../../client/models/name-paths.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelPattern } from "../core/hub-path.ts";
import { collectPatterns, selectionOfFlags, withSelectionFlags } from "../core/selection-flags.ts";
import { parseCount } from "../fs/list.ts";
import { type Flags, patchedFlags } from "./policy-patch.ts";

const stepsShownMax = 50;

export function addPolicy({ program, signal }: Commands): void {
  const group = program.command("policy").description("Load and retire new model versions automatically");
  leaf(group, "ls", "List policies and how many models each matches", "headpond policy ls", { isDefault: true }).run(
    signal,
    async (context) => {
      const policies = await context.client().policies.list({ signal });
      context.output.result(policies, () => showPolicies(context, policies));
    },
  );
  const set = leaf(
    group,
    "set",
    "Create, replace or change a policy",
    "headpond policy set chat --match 'acme/*' --to region:2 --keep 2 --alias prod",
    { details: "The policy loads each newly published version of the matching models, and can move an alias to it." },
  )
    .argument("<name>", "Name of the policy")
    .option("--patch", "Change only the given options of an existing policy, and keep the others")
    .option("--unset <options>", "With --patch, remove these options, e.g. wave,auto-abort", collectPatterns)
    .option("--match <pattern...>", "Models to match, e.g. acme/chat, acme/*, hf://org/name or /models/acme/**")
    .option(
      "--to <places>",
      "Workers for the newest version: all, 3, cloud=aws, label:KEY=VALUE or region:2 (two per region)",
    )
    .option("--replicas <n>", "Load onto this many of the workers that --to selects");
  withSelectionFlags(set, "all")
    .option("--keep <n>", "Number of versions to keep cached (default: 1)")
    .option("--no-pin", "Allow loaded versions to be evicted, and do not reload them")
    .option("--free [after]", "Free versions beyond --keep this long after the newest is ready (default: 10m)")
    .option("--make-room", "Free the previous version first if both do not fit")
    .option("--ttl <duration>", "Free a version this long after it was published, unless an alias points to it")
    .option("--priority <p>", "Priority of its loads, from 0 (lowest) to 9")
    .option("--alias <name>", "Move this alias, or main, to each new version once it is ready on all its workers")
    .option("--marker <file>", "Treat a version as published only when it contains this file")
    .option("--owner <name>", "Apply in addition to the other policies of a model, on behalf of this owner")
    .option("--sites <names>", "Sites to include: all (default), none, or names with commas")
    .option("--site-to <places>", "Workers at each site, if they differ from --to")
    .option(
      "--wait-for-sites [silence]",
      "Move the alias once the sites are ready too; skip a site that is silent this long (default: 5m)",
    )
    .option(
      "--wave <sites:gate...>",
      "Sites that switch before the rest, in order, each with approval or a pause: canary:approve eu,us:30m",
    )
    .option("--auto-abort", "Reject a version if most engines that try it fail, and return to the last good one")
    .option(
      "--abort-window <duration>",
      "Keep --auto-abort armed until engines have run a version this long (default: 30m)",
    )
    .option(
      "--verdict-teams <teams>",
      "Teams whose pods and engines count for verdicts and gates, e.g. chat,user:alice (default: all)",
    )
    .option("--plan", "Print the plan without setting the policy")
    .option("--yes", "Confirm a policy that matches every model or frees data now")
    .run(signal, async (context, flags, name: string) => {
      const before = await policyToPatch(context, name, flags, signal);
      const { policy, isEverything } = await policyOf(context, flags, before);
      const client = context.client();
      const plan = await client.policies.plan(
        { policy: { name, ...policy }, onlyItsModels: flags["plan"] !== true },
        { signal },
      );
      if (policy.to !== undefined) {
        const { workers } = await client.cluster({ signal });
        const warning = emptySelectionWarning(policy.to, workers);
        if (warning !== undefined) context.output.note(warning);
      }
      for (const change of plan.changes ?? []) context.output.note(change);
      if (flags["plan"] === true) {
        context.output.result(plan, () => {
          showPlan(context, plan);
          context.output.line(`policy ${name} was not set: this is its plan only`);
        });
        return 0;
      }
      const freedBytes = bytesFreedBy(name, plan);
      if ((isEverything || freedBytes > 0) && flags["yes"] !== true) {
        if (!context.output.json) showPlan(context, plan);
        const why = isEverything ? "it matches every model" : `it frees ${formatBytes(freedBytes)}`;
        throw new HeadpondError(
          "invalid",
          `policy ${name} was not set, because ${why}: review the plan, then add --yes`,
        );
      }
      const stored = await client.policies.set(name, policy, { signal, ...defined({ ifVersion: before?.version }) });
      context.output.result(stored, () => {
        showPlan(context, plan);
        context.output.line(`policy ${name} is set`);
      });
      return 0;
    });
  leaf(group, "plan", "Show what all policies would do now", "headpond policy plan").run(signal, async (context) => {
    const plan = await context.client().policies.plan({}, { signal });
    context.output.result(plan, () => showPlan(context, plan));
  });
  leaf(group, "rm", "Remove a policy; its models stay cached", "headpond policy rm chat")
    .argument("<name>", "Name of the policy")
    .run(signal, async (context, _flags, name: string) => {
      const { policies, rollouts } = context.client();
      await policies.remove(name, { signal });
      // The list of all names may predate the removal, but that of one name is made for the request.
      const all = await rollouts.list({ signal });
      for (const { path } of all.filter(({ wave }) => wave !== undefined)) {
        const [{ cause, reason = "" } = {}] = await rollouts.list({ path, signal });
        if (cause === "no-policy" && reason.startsWith(`policy ${name} `))
          context.output.note(`the rollout of ${versionLabel(path)} stays in its wave, because ${reason}`);
      }
      context.output.message({ removed: name }, `removed policy ${name}`);
    });
}

/** The stored policy with `--patch`, and nothing if the options describe a whole policy. */
async function policyToPatch(
  context: Context,
  name: string,
  flags: Flags,
  signal: AbortSignal,
): Promise<PolicyStatus | undefined> {
  if (flags["patch"] !== true) {
    if (flags["unset"] !== undefined) throw new HeadpondError("invalid", "--unset needs --patch");
    if (flags["match"] !== undefined) return undefined;
    throw new HeadpondError(
      "invalid",
      "required option '--match <pattern...>' not specified: to change an existing policy, add --patch",
    );
  }
  const [stored] = await context.client().policies.list({ name, signal });
  if (stored !== undefined) return stored;
  throw new HeadpondError(
    "not-found",
    `there is no policy ${name} that you may change: see headpond policy ls, or create it without --patch`,
  );
}

async function policyOf(
  context: Context,
  given: Flags,
  before: Policy | undefined,
): Promise<{ readonly policy: Policy; readonly isEverything: boolean }> {
  const words = ((given["match"] ?? []) as readonly string[]).flatMap((word) => word.split(","));
  const named: NamedPattern[] = [];
  for (const word of words) named.push(await modelPattern(context, word));
  // A quantization in a given name takes precedence over the stored format.
  const flags = before === undefined ? given : patchedFlags(before, { ...named[0]?.selection, ...given });
  const patterns = named.map(({ pattern }) => pattern);
  const number = (flag: string): number | undefined =>
    flags[flag] === undefined ? undefined : parseCount(String(flags[flag]), `--${flag}`);
  const replicas = number("replicas");
  const places = flags["to"] === undefined ? undefined : String(flags["to"]);
  const to = replicas === undefined ? places : places === undefined ? String(replicas) : `${places},${replicas}`;
  if (to !== undefined) parseSpread(to);
  const keep = number("keep");
  const priority = number("priority");
  const free = flags["free"] === true ? freeAfterMsDefault : parseDurationMs(String(flags["free"] ?? 0));
  const policy: Policy = {
    match: before !== undefined && words.length === 0 ? before.match : [...new Set(patterns.map(({ text }) => text))],
    ...defined({ to, keep }),
    ...(flags["pin"] === false ? { pin: false } : {}),
    ...(flags["free"] === undefined ? {} : { freeAfterMs: free }),
    ...(flags["makeRoom"] === true ? { makeRoom: true } : {}),
    ...(flags["ttl"] === undefined ? {} : { ttlMs: parseDurationMs(String(flags["ttl"])) }),
    ...defined({ priority }),
    ...(flags["alias"] === undefined ? {} : { alias: String(flags["alias"]).replace(/^@/, "") }),
    ...(flags["marker"] === undefined ? {} : { marker: String(flags["marker"]) }),
    ...selectionOfNames(
      named,
      selectionOfFlags(flags).selection ??
        (flags["weights"] === undefined || named[0]?.selection
          ? undefined
          : normalizePolicySelection({ weights: "all" })),
    ),
    ...(flags["owner"] === undefined ? {} : { owner: String(flags["owner"]) }),
    ...siteFieldsOf(flags),
    ...(flags["autoAbort"] === true ? { autoAbort: true } : {}),
    ...(flags["abortWindow"] === undefined ? {} : { abortWindowMs: parseDurationMs(String(flags["abortWindow"])) }),
    ...(flags["verdictTeams"] === undefined ? {} : { verdictTeams: teamsOf(flags["verdictTeams"]) }),
  };
  return { policy, isEverything: patterns.some((pattern) => pattern.isEverything) };
}

/** A stored list stays as it is, because the name of a user may contain a comma. */
function teamsOf(flag: unknown): string[] {
  if (Array.isArray(flag)) return flag as string[];
  return String(flag)
    .split(",")
    .map((team) => team.trim());
}

function siteFieldsOf({ sites = "all", siteTo, waitForSites: wait, wave }: Flags): Partial<Policy> {
  const names =
    sites === "none"
      ? []
      : String(sites)
          .split(",")
          .map((name) => name.trim());
  if (names.includes(""))
    throw new HeadpondError("invalid", "--sites has an empty name: write all, none or e.g. eu,us");
  return {
    ...(sites === "all" ? {} : { sites: names }),
    ...(wave === undefined ? {} : { waves: (wave as readonly string[]).map(parseWave) }),
    ...(siteTo === undefined ? {} : { siteTo: String(siteTo) }),
    ...(wait === undefined
      ? {}
      : { waitForSitesMs: wait === true ? waitForSitesMsDefault : parseDurationMs(String(wait)) }),
  };
}

/** Warns if `--to` selects no worker: they may be added later, or it may be a typo. */
export function emptySelectionWarning(
  to: string,
  workers: readonly Pick<WorkerStatus, "id" | "place" | "labels">[],
): string | undefined {
  if (areasOf(parseSpread(to), workers).length > 0) return undefined;
  const regions = [...new Set(workers.map(({ place }) => egressDomain(place)))].toSorted();
  return `--to ${to}: no worker is there, so nothing is loaded yet; there are workers in ${regions.join(", ") || "no place"}`;
}

/** The plan covers all policies, but only this one's evictions need confirmation. */
export function bytesFreedBy(name: string, { steps }: Pick<PolicyPlan, "steps">): number {
  const own = steps.filter(({ kind, policy }) => kind === "free" && policy === name);
  return own.reduce((sum, { bytes }) => sum + bytes, 0);
}

function showPolicies(context: Context, policies: readonly PolicyStatus[]): void {
  const { output } = context;
  output.table(
    policies,
    [
      { title: "NAME", value: ({ name }) => name },
      { title: "MATCHES", value: ({ match }) => match.map(versionLabel).join(" ") },
      { title: "TO", value: ({ to = "-" }) => to },
      { title: "KEEPS", value: ({ keep = 1, pin = true }) => (pin ? String(keep) : "-"), align: "right" },
      { title: "ALIAS", value: ({ alias }) => (alias === undefined ? "-" : `@${alias}`) },
      { title: "ALSO", value: alsoOf },
      { title: "MODELS", value: ({ models }) => String(models), align: "right" },
    ],
    "there are no policies: see headpond policy set --help",
  );
  for (const { name, problems } of policies)
    for (const problem of problems) output.line(`${name}: ${withModelNames(problem)}`);
}

function alsoOf({
  freeAfterMs,
  makeRoom,
  ttlMs,
  priority,
  marker,
  selection,
  owner,
  sites,
  siteTo,
  waitForSitesMs,
  waves,
  autoAbort,
  abortWindowMs,
  verdictTeams,
}: Policy): string {
  const also = [
    ...(owner === undefined ? [] : [owner === homeOwner ? "from home" : `owned by ${owner}`]),
    ...(sites === undefined ? [] : [`sites ${sites.join(" ") || "none"}`]),
    ...(siteTo === undefined ? [] : [`at sites to ${siteTo}`]),
    ...(waitForSitesMs === undefined ? [] : [`waits for sites (silent: ${formatDuration(waitForSitesMs)})`]),
    ...(waves === undefined ? [] : [`waves ${waves.map(describeWave).join(" then ")}`]),
    ...(autoAbort === true ? ["aborts by itself"] : []),
    ...(abortWindowMs === undefined ? [] : [`abort window ${formatDuration(abortWindowMs)}`]),
    ...(verdictTeams === undefined ? [] : [`verdicts by ${verdictTeams.join(" ")}`]),
    ...(freeAfterMs === undefined ? [] : [`frees after ${formatDuration(freeAfterMs)}`]),
    ...(makeRoom === true ? ["makes room"] : []),
    ...(ttlMs === undefined ? [] : [`for ${formatDuration(ttlMs)}`]),
    ...(priority === undefined ? [] : [`priority ${priority}`]),
    ...(marker === undefined ? [] : [`with ${marker}`]),
    ...(selection === undefined ? [] : [describeSelection(selection)]),
  ];
  return also.join(", ") || "-";
}

function showPlan(context: Context, plan: PolicyPlan): void {
  const { output } = context;
  const steps = plan.steps.slice(0, stepsShownMax);
  const workersOf = ({ workers, site }: PlannedStep): string =>
    site !== undefined ? `site ${site}` : workers.length > 4 ? `${workers.length} workers` : workers.join(" ") || "-";
  if (steps.length > 0) {
    output.table(steps, [
      { title: "DOES", value: ({ kind }) => kind },
      { title: "VERSION", value: ({ path }) => versionLabel(path) },
      { title: "COMMIT", value: ({ commit }) => commit.slice(0, 12) },
      { title: "POLICY", value: ({ policy }) => policy },
      { title: "WORKERS", value: workersOf },
      { title: "BYTES", value: ({ bytes }) => formatBytes(bytes), align: "right" },
      { title: "", value: ({ reason = "" }) => reason },
    ]);
  }
  if (plan.steps.length > steps.length) output.line(`... and ${plan.steps.length - steps.length} more`);
  const models = Object.entries(plan.models).map(([name, count]) => `${count} under policy ${name}`);
  output.facts([
    ["models", models.join(", ") || "none"],
    ["to load", formatBytes(plan.loadBytes)],
    ["to free", formatBytes(plan.freeBytes)],
    ...(plan.dollars === undefined ? [] : [["costs", `$${plan.dollars.toFixed(2)}`] as const]),
  ]);
  for (const problem of plan.problems) output.line(`note: ${withModelNames(problem)}`);
}
