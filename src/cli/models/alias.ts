/** `alias` manages names such as `acme/chat@prod` that point to a model version. `rollback` reverts one. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, partlyDone } from "../../base/errors.ts";
import { type Alias, type ModelVersion, mainName, splitAlias } from "../../base/models/aliases.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import {
  describeLaggards,
  describeRejectedUses,
  describeRollbackWait,
  lacksRollback,
  type RolloutStatus,
  versionText,
} from "../../base/models/rollouts.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { formatDuration } from "../../base/units.ts";
import type { ResolvedModel } from "../../client/connect.ts";
import { pathFor } from "../../client/models/name-paths.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { allVersionsPath, modelPath, resolveModel } from "../core/hub-path.ts";
import { parseCount } from "../fs/list.ts";
import { watchRollouts } from "./rollout.ts";

/** A parsed version argument. */
type Target = { readonly target: Path; readonly commit?: string };

type Explained = Alias & { readonly reasons?: readonly string[] };

/** How long a rollback without `--wait` gives the sites before it says which of them lag. */
const sitesWaitMs = 3000;

export function addAlias({ program, signal }: Commands): void {
  const group = program
    .command("alias")
    .description("Manage aliases such as acme/chat@prod, which point to model versions");
  leaf(group, "ls", "List aliases and their versions", "headpond alias ls acme/chat", { isDefault: true })
    .argument("[model]", "List only the aliases of this model")
    .run(signal, async (context, _flags, word: string | undefined) => {
      const path = word === undefined ? {} : { path: await allVersionsPath(context, word) };
      const aliases = await explained(context, await context.client().aliases.list({ ...path, signal }));
      context.output.result(aliases, () => showAliases(context, aliases));
    });
  leaf(group, "show", "Show an alias's history", "headpond alias show acme/chat@prod")
    .argument("<alias>", "Alias, e.g. acme/chat@prod")
    .run(signal, async (context, _flags, word: string) => {
      const [alias] = await explained(context, [await find(context, word)]);
      if (alias !== undefined) context.output.result(alias, () => showHistory(context, alias));
    });
  leaf(group, "set", "Point an alias to a model version", "headpond alias set acme/chat@prod v12")
    .argument("<alias>", "Alias, e.g. acme/chat@prod")
    .argument(
      "<version>",
      "v12, acme/chat/v12, @COMMIT, a Hub tag, hf://org/name@TAG, or another alias such as @staging",
    )
    .option("--when-ready", "Switch only when the new version is READY wherever the current one is")
    .option("--check", "Also require weights, and read a published version's headers again")
    .option("--force", "Accept an unfinished version, such as one with truncated or missing files")
    .option("--if-version <n>", "Fail unless the alias has this version number (0: it must not exist)")
    .run(signal, async (context, flags, word: string, version: string) => {
      const { path, target, ...commit } = await switchOf(context, word, version);
      const wanted = flags["ifVersion"];
      const alias = await context.client().aliases.set(path, target, {
        ...commit,
        ...(wanted === undefined ? {} : { ifVersion: parseCount(String(wanted), "--if-version") }),
        whenReady: flags["whenReady"] === true,
        ...defined({ check: checkOf(flags) }),
        signal,
      });
      context.output.message(alias, sentence(alias));
    });
  leaf(group, "rm", "Remove an alias, but not its versions", "headpond alias rm acme/chat@old")
    .argument("<alias>", "Alias, e.g. acme/chat@old")
    .run(signal, async (context, _flags, word: string) => {
      const { path } = await aliasOf(context, word);
      await context.client().aliases.remove(path, { signal });
      context.output.message({ removed: path }, `removed ${path}`);
    });
  leaf(program, "rollback", "Point an alias back to its previous version", "headpond rollback acme/chat@prod", {
    details:
      "The present version is rejected: no policy returns to it, and main leaves it too. The earlier version is checked as a policy checks a new one. If it is not loaded, the alias switches once it is READY wherever the current one is.",
  })
    .argument("<alias>", "Alias or main, e.g. acme/chat@prod")
    .option("--to <version>", "Roll back to this version: v11, acme/chat/v11 or @COMMIT")
    .option("--now", "Switch immediately; reads go to the under store until the version is loaded")
    .option("--force", "Skip the check for truncated or missing files")
    .option("--wait", "Wait until every site and following workload has switched; exit with 5 if one cannot")
    .run(signal, rollBack);
}

function checkOf({ check, force }: Readonly<Record<string, unknown>>): boolean | undefined {
  if (check === true && force === true) throw new HeadpondError("invalid", "give either --check or --force");
  return force === true ? false : (check as boolean | undefined);
}

async function rollBack(context: Context, flags: Readonly<Record<string, unknown>>, word: string): Promise<number> {
  const { signal, output } = context;
  const client = context.client();
  const { path } = await aliasOf(context, word);
  const now = splitAlias(path).name === mainName ? undefined : await find(context, word);
  const [status] = await client.rollouts.list({ path, signal });
  const before = status === undefined ? now && versionBefore(now) : status.previous;
  const to =
    flags["to"] === undefined ? before && asTarget(path, before) : await switchOf(context, word, String(flags["to"]));
  if (to === undefined) {
    const first = now?.target ?? status?.serving;
    const since = first === undefined ? "" : ` ${versionText(path, first)}`;
    throw new HeadpondError("not-found", `${path} led to no version before${since}: name one with --to`);
  }
  const alias = await client.aliases.set(path, to.target, {
    ...defined({ commit: to.commit, ifVersion: now?.version }),
    whenReady: flags["now"] !== true && !(await isLoaded(context, { path }, to)),
    check: flags["force"] !== true,
    rollback: true,
    signal,
  });
  if (!output.json) output.line(sentence(alias));
  const waits = flags["wait"] === true;
  const briefMs = status?.rows.some(({ site }) => site !== undefined) === true ? sitesWaitMs : 0;
  const [rollout] =
    status === undefined ? [] : await watchRollouts(context, path, describeRollbackWait, waits ? undefined : briefMs);
  const isServed = rollout?.rows.some(lacksRollback);
  const others = rollout === undefined ? [] : await client.rollouts.list({ path: splitAlias(path).series, signal });
  for (const { path: other, serving, next, rows } of others) {
    if (other !== path && serving !== undefined && next === undefined && rows[0]?.isRejected === true)
      output.note(`warning: ${versionLabel(other)} still leads to the rejected ${versionText(other, serving)}`);
  }
  output.result({ ...alias, ...defined({ rollout }) }, () => {
    for (const line of rollout === undefined ? [] : leftOver(rollout)) output.line(line);
    if (waits && isServed === false) output.line(`rolled back ${versionLabel(path)}`);
  });
  return waits && isServed === true ? partlyDone : 0;
}

/** What a rollback has not reached. */
function leftOver(rollout: RolloutStatus): string[] {
  const lagging = rollout.rows.filter(
    ({ site, state, isRejected }) => site !== undefined && state !== "current" && !isRejected,
  );
  return [
    ...describeRejectedUses(rollout),
    ...lagging.map(({ site, state, reason = state }) => `site ${site}: ${reason}`),
    ...describeLaggards(rollout),
  ];
}

/**
 * Whether a version is READY wherever the current one is. If not, prints the minimum load time. Throws if its data is
 * no longer available.
 */
async function isLoaded(context: Context, now: Pick<Alias, "path">, { target, commit = "" }: Target): Promise<boolean> {
  const { signal, output } = context;
  const { series } = splitAlias(now.path);
  const versions = await context.client().policies.versions({ path: series, olderMax: 0, signal });
  const present = versions.find(({ aliases }) => aliases.includes(splitAlias(now.path).name));
  const isListed = versions.some(({ path }) => path === target);
  const candidates = isListed
    ? versions
    : await context.client().policies.versions({ path: target, olderMax: 0, signal });
  const meant = candidates.find((version) => version.path === target && version.commit.startsWith(commit));
  const missing = (present?.readyOn ?? []).filter((worker) => meant?.readyOn.includes(worker) !== true);
  if (missing.length === 0) return true;
  if (meant?.isInStore === false) {
    if (meant.readyOn.length > 0) return true;
    const why = "it was overwritten in its store, and no worker has all of its bytes any more";
    throw new HeadpondError("not-found", `${versionText(now.path, meant)} of ${series} is not available: ${why}`);
  }
  const plan = await context.client().planLoad(target, { to: `worker=${missing.join("|")}`, signal });
  const workers = missing.length === 1 ? "a worker" : `${missing.length} workers`;
  const time = plan.boundSeconds * 1000;
  output.note(`${target} has to be loaded onto ${workers} first: at least ${formatDuration(time)}`);
  return false;
}

/** Adds the reasons why a policy has not moved each alias to a newer version. */
async function explained(context: Context, aliases: readonly Alias[]): Promise<Explained[]> {
  const models = [...new Set(aliases.map(({ path }) => splitAlias(path).series))];
  const [first] = models;
  if (first === undefined) return [];
  const only = models.length === 1 ? { path: first } : {};
  const versions = await context.client().policies.versions({ ...only, olderMax: 0, signal: context.signal });
  const blocked = Map.groupBy(versions, ({ model, blocks }) => `${model}@${blocks ?? ""}`);
  return aliases.map((alias) => {
    const reasons = blocked
      .get(alias.path)
      ?.map((version) => `not moved to ${versionText(alias.path, version)}: ${version.reason}`);
    return reasons === undefined ? alias : { ...alias, reasons };
  });
}

function showReasons({ output }: Context, { path, reasons = [] }: Pick<Explained, "path" | "reasons">): void {
  for (const reason of reasons) output.line(`${versionLabel(path)}: ${reason}`);
}

async function find(context: Context, word: string): Promise<Alias> {
  const { path } = await aliasOf(context, word);
  const { series } = splitAlias(path);
  const aliases = await context.client().aliases.list({ path: series, signal: context.signal });
  const alias = aliases.find((candidate) => candidate.path === path);
  if (alias !== undefined) return alias;
  const others = aliases.map((each) => each.path).join(", ");
  const hint = others === "" ? "headpond alias set makes one" : `there are ${others}`;
  throw new HeadpondError("not-found", `there is no alias ${path}: ${hint}`);
}

/** Locates an alias: beside the model's directory, or beside its repository in the Hub mount. */
async function aliasOf(
  context: Context,
  word: string,
): Promise<{ readonly path: Path; readonly model: ResolvedModel }> {
  const model = await resolveModel(context, word, { offline: true });
  const path = pathFor(model, "alias");
  splitAlias(path);
  return { path, model };
}

/** Resolves both arguments of a switch. A version without a model name belongs to the alias's model. */
async function switchOf(context: Context, alias: string, text: string): Promise<Target & { readonly path: Path }> {
  const word = text.trim();
  const isBare = word !== "" && !word.includes("/");
  const before = await aliasOf(context, alias);
  const { name, source } = before.model;
  // A new alias may be the first mention of a Hub model.
  const isOfHub =
    isBare && name !== undefined && (source === "hub" || (await resolveModel(context, name)).source === "hub");
  const target = isOfHub
    ? { target: await modelPath(context, `hf://${name}@${word.replace(/^@/, "")}`) }
    : await targetOf(context, before.path, word);
  return { ...target, path: source === "hub" ? before.path : (await aliasOf(context, alias)).path };
}

async function targetOf(context: Context, alias: Path, word: string): Promise<Target> {
  const { series } = splitAlias(alias);
  const [, model = "", name = ""] = /^(.*)@([^@/]*)$/s.exec(word) ?? [];
  if (/^[0-9a-f]{7,40}$/i.test(name)) {
    const commit = name.toLowerCase();
    if (model === "") return { target: series, commit };
    const resolved = await resolveModel(context, model);
    if (resolved.source === "hub") return { target: await modelPath(context, `${model}@${commit}`) };
    return { target: pathFor(resolved, "versions"), commit };
  }
  if (name !== "" && model === "") return { target: `${series}@${name}` as Path };
  if (/^[0-9a-f]{40}$/i.test(word)) return { target: series, commit: word.toLowerCase() };
  return { target: word.includes("/") || word === "" ? await modelPath(context, word) : joinPath(series, word) };
}

function asTarget(alias: Path, { path, commit }: ModelVersion): Target {
  const isOverwritten = path === splitAlias(alias).series && commit !== undefined;
  return { target: path, ...(isOverwritten ? { commit } : {}) };
}

function sentence({ path, target, next }: Alias): string {
  const now = `${versionLabel(path)} leads to ${versionText(path, target)}`;
  return next === undefined ? now : `${now}, and to ${versionText(path, next)} as soon as that is READY`;
}

function showAliases(context: Context, aliases: readonly Explained[]): void {
  context.output.table(
    aliases,
    [
      { title: "ALIAS", value: ({ path }) => versionLabel(path) },
      { title: "VERSION", value: ({ path, target }) => versionText(path, target) },
      { title: "NEXT", value: ({ path, next }) => (next === undefined ? "-" : versionText(path, next)) },
      { title: "SINCE", value: ({ history }) => timeText(history.at(-1)?.timeMs) },
      { title: "BY", value: ({ history }) => history.at(-1)?.by ?? "-" },
    ],
    "there are no aliases: see headpond alias set --help",
  );
  for (const alias of aliases) showReasons(context, alias);
}

function showHistory(context: Context, alias: Explained): void {
  const { path, history } = alias;
  context.output.table(history.toReversed(), [
    { title: "TIME", value: ({ timeMs }) => timeText(timeMs) },
    { title: "BY", value: ({ by }) => by },
    { title: "FROM", value: ({ from }) => (from === undefined ? "-" : versionText(path, from)) },
    { title: "TO", value: ({ to }) => versionText(path, to) },
  ]);
  showReasons(context, alias);
}

function timeText(timeMs: number | undefined): string {
  return timeMs === undefined ? "-" : `${new Date(timeMs).toISOString().slice(0, 19)}Z`;
}
