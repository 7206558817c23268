/**
 * Every change of a tree: `step` applies an event to the state, and returns what must be done on the disk. It has no I/O
 * and no clock. Events that change a stage arrive on the queue of the tree's drive, where their actions run too.
 *
 * Programs follow names at boot, before the worker runs, so a name leads only to durable files: only `publish` adds
 * one, and `link` takes them away before it puts unsynced files into a directory.
 */

import { assert } from "../../../base/assert.ts";
import { addTo, removeFrom } from "../../../base/maps.ts";
import type { Path } from "../../../base/path.ts";
import { type Files, keyOf } from "../model-tree.ts";
import { type Stage, type State, type Tree, type TreeData, transitions } from "./state.ts";
import { type Context, isAwaited, mustStay, type Removal } from "./wanted.ts";

/** How the cached files of a tree's record compare with its directory. */
export type Findings =
  | { readonly kind: "missing" | "foreign" | "incomplete" }
  | {
      /** `moved`: they are on another drive, and the directory has readable copies of its own or no lease. */
      readonly kind: "unverified" | "linked" | "unlinked" | "moved";
      readonly files: Files;
      readonly isSynced: boolean;
      readonly clusterId: string | undefined;
    };

type Identity = Pick<Tree, "directory" | "drive" | "record" | "clusterId">;

export type Event =
  | { readonly kind: "planned"; readonly identity: Identity }
  | { readonly kind: "recovered"; readonly identity: Identity; readonly held: Files; readonly isRight: boolean }
  | { readonly kind: "drive failed"; readonly drive: string }
  /** The complete answer of the masters. */
  | { readonly kind: "followed"; readonly ready: ReadonlySet<Tree>; readonly aliases: ReadonlyMap<string, Tree> }
  /** All aliases of one model. Their names begin with `prefix`. */
  | { readonly kind: "aliased"; readonly prefix: string; readonly aliases: ReadonlyMap<string, Tree> }
  | ({ readonly tree: Tree } & TreeEvent);

export type TreeEvent =
  | { readonly kind: "ready"; readonly root: Path; readonly isFirst: boolean }
  | { readonly kind: "named" | "link found" | "pointed" | "unpointed"; readonly name: string }
  | { readonly kind: "unwanted"; readonly removal: Removal }
  | { readonly kind: "inspected"; readonly findings: Findings }
  | { readonly kind: "linked"; readonly files: Files; readonly isSynced: boolean }
  | { readonly kind: "used"; readonly use: Tree["use"] }
  | { readonly kind: "failed"; readonly action: Action["kind"] }
  | { readonly kind: "started" | "held back" | "synced" | "published" | "removed" };

/** They run in order, and a failure other than that of `point` ends the list. `check` queues an `inspect` of any tree. */
export type Action = { readonly tree: Tree } & (
  | { readonly kind: "check" | "report" | "inspect" | "find use" | "sync" | "prune" | "rebind" | "disown" | "remove" }
  | { readonly kind: "verify" | "expedite"; readonly files: Files }
  | { readonly kind: "link"; readonly files: Files; readonly isSynced: boolean }
  | { readonly kind: "point" | "unpoint"; readonly name: string }
  | { readonly kind: "hide snapshot" }
  | { readonly kind: "publish"; readonly hasSnapshot: boolean }
);

/** Changes `state` in place, so that an event costs the same among 10,000 trees. */
export function step(state: State, event: Event, context: Context): Action[] {
  if ("tree" in event) {
    if (!state.has(event.tree)) return [];
    const actions = stepTree(state, event.tree, event, context);
    state.assertInvariants(event.tree);
    return actions;
  }
  switch (event.kind) {
    case "planned":
      return plan(state, event.identity);
    case "recovered": {
      const tree = add(state, event.identity, event.isRight ? "recovered" : "withdrawn");
      tree.held = event.held;
      const other = state.current.get(keyOf(tree.record));
      const isBest = other === undefined || (event.isRight && other.stage === "withdrawn");
      if (!event.isRight || !isBest) tree.replacedMs = -Infinity;
      return isBest ? plan(state, event.identity) : [];
    }
    case "drive failed":
      return [...state.trees.values()].flatMap((tree) => (tree.drive === event.drive ? forget(state, tree) : []));
    case "followed": {
      for (const tree of state.trees.values() as Iterable<TreeData>)
        tree.replacedMs = event.ready.has(tree) ? undefined : (tree.replacedMs ?? context.nowMs);
      return aimAliases(state, "", event.aliases);
    }
    case "aliased":
      return aimAliases(state, event.prefix, event.aliases);
  }
}

function aimAliases(state: State, prefix: string, aliases: ReadonlyMap<string, Tree>): Action[] {
  const known = [...state.targets.keys()].filter((name) => name.startsWith(prefix) && state.targets.get(name)?.isAlias);
  return [...known, ...aliases.keys()].flatMap((name) => aim(state, name, aliases.get(name), true));
}

function stepTree(state: State, tree: TreeData, event: TreeEvent, context: Context): Action[] {
  switch (event.kind) {
    case "ready": {
      tree.replacedMs = undefined;
      const isNewlyFirst = event.isFirst && choose(state, tree);
      if (tree.roots.includes(event.root)) return isNewlyFirst ? [check(tree)] : [];
      tree.roots = [...tree.roots, event.root];
      addTo(state.byRoot, event.root, tree);
      return [{ kind: "report", tree }, check(tree)];
    }
    case "started": {
      const isNews = (tree.stage === "planned" || tree.stage === "recovered") && !isAwaited(tree, context);
      tree.startedMs = context.nowMs;
      return isNews ? [check(tree)] : [];
    }
    case "named":
      return state.isCurrent(tree) ? aim(state, event.name, tree, false) : [];
    case "link found":
      setLink(state, tree, event.name, true);
      choose(state, tree);
      return state.targets.has(event.name) ? [] : aim(state, event.name, tree, event.name !== tree.record.name);
    case "held back":
      return tree.use === "open" ? [] : hide(tree);
    case "inspected":
      return [...outdatedLinks(state, tree), ...inspected(state, tree, event.findings, context)];
    case "linked":
      tree.held = event.files;
      move(tree, event.isSynced ? "durable" : "unsynced");
      return event.isSynced ? [...publish(state, tree), { kind: "rebind", tree }] : [...list(state, tree), check(tree)];
    case "synced":
      move(tree, "durable");
      return publish(state, tree);
    case "pointed": {
      // The link has replaced any other on its drive, also that of a model which is now a directory of versions.
      const parent = event.name.slice(0, Math.max(0, event.name.lastIndexOf("/")));
      for (const name of [event.name, parent]) {
        for (const other of holders(state, name)) if (other.drive === tree.drive) setLink(state, other, name, false);
      }
      const others = holders(state, event.name);
      setLink(state, tree, event.name, true);
      const isOutdated = !tree.names.includes(event.name);
      return [...aim(state, parent, undefined, false), ...(isOutdated ? [tree] : others).map(check)];
    }
    case "unpointed":
      setLink(state, tree, event.name, false);
      return [];
    case "published":
      return list(state, tree);
    case "used": {
      const report: Action[] = tree.use === event.use ? [] : [{ kind: "report", tree }];
      tree.use = event.use;
      tree.isUnwanted &&= event.use !== undefined;
      if (tree.stage !== "removing") return report;
      return event.use === undefined ? [{ kind: "remove", tree }] : [...withdraw(state, tree), check(tree)];
    }
    case "unwanted":
      tree.isUnwanted ||= event.removal !== "sweep" && tree.use !== undefined;
      if (mustStay(tree, event.removal, context)) return [];
      move(tree, "removing");
      return [...hide(tree), { kind: "find use", tree }];
    case "removed":
      return forget(state, tree);
    case "failed":
      // The remaining links keep the space in use.
      if (tree.stage === "removing") tree.use = "linked";
      else if (["point", "unpoint", "publish"].includes(event.action)) return list(state, tree);
      return withdraw(state, tree);
  }
}

function inspected(state: State, tree: TreeData, findings: Findings, context: Context): Action[] {
  if (tree.stage === "stranded") return [];
  if (tree.stage === "planned" && (!("files" in findings) || findings.kind === "moved")) return forget(state, tree);
  switch (findings.kind) {
    case "foreign": {
      const actions = [...withdraw(state, tree), ...demote(state, tree)];
      move(tree, "stranded");
      for (const [, id] of tree.record.files) removeFrom(state.byFile, id, tree);
      return [...actions, { kind: "disown", tree }];
    }
    case "missing":
    case "incomplete":
    case "moved":
      return [...withdraw(state, tree), { kind: "prune", tree }];
    case "unverified":
      return [{ kind: "verify", tree, files: findings.files }, ...withdraw(state, tree)];
    case "unlinked":
      return [...withdraw(state, tree), ...link(tree, findings.files, findings.isSynced, context)];
    case "linked": {
      tree.clusterId = findings.clusterId;
      const rebind: Action = { kind: "rebind", tree };
      if (tree.stage === "durable") return [...publish(state, tree), rebind];
      if (tree.stage === "unsynced")
        return [...(findings.isSynced ? [{ kind: "sync", tree } as const] : list(state, tree)), rebind];
      // The sync is a task of its own, so that no start waits for it.
      move(tree, "unsynced");
      return [{ kind: "report", tree }, check(tree)];
    }
  }
}

/**
 * Only a start gets files before they are durable, and not if the names of another tree could lead to them. It does not
 * wait for the sync of a new tree's small files either.
 */
function link(tree: Tree, files: Files, areSynced: boolean, context: Context): Action[] {
  const isWaitedFor = isAwaited(tree, context);
  if (!areSynced && !isWaitedFor) return [];
  if (!areSynced && context.changesOthers(tree, files)) return [{ kind: "expedite", tree, files }];
  if (tree.stage === "planned") return [{ kind: "link", tree, files, isSynced: !isWaitedFor }];
  return [...(areSynced ? [] : hide(tree)), { kind: "link", tree, files, isSynced: areSynced }];
}

/** Also restores names that another program has removed. */
function publish(state: State, tree: Tree): Action[] {
  assert(tree.stage === "durable", `${tree.directory}: only a durable tree gets names`);
  const hasSnapshot = (state.current.get(wholeKey(tree)) ?? state.selections.get(wholeKey(tree))) === tree;
  return [
    ...tree.names.map((name) => ({ kind: "point", tree, name }) as const),
    { kind: "publish", tree, hasSnapshot },
  ];
}

function list(state: State, tree: TreeData): Action[] {
  if (tree.isListed === state.isOffered(tree)) return [];
  tree.isListed = !tree.isListed;
  return [{ kind: "report", tree }];
}

/** The names stay while a program has the files open, because it may open further ones through them. */
function withdraw(state: State, tree: TreeData): Action[] {
  if (tree.stage !== "unsynced" && tree.stage !== "durable" && tree.stage !== "removing") return [];
  move(tree, "withdrawn");
  const outdated = tree.names.flatMap((name) => holders(state, name)).filter((other) => other !== tree);
  return [...list(state, tree), ...outdated.map(check), ...(tree.use === "open" ? [] : hide(tree))];
}

function hide(tree: Tree): Action[] {
  return [...tree.links.map((name) => ({ kind: "unpoint", tree, name }) as const), { kind: "hide snapshot", tree }];
}

/** A model's name stays on its former commit until the next has it. On one drive, `point` replaces a link atomically. */
function outdatedLinks(state: State, tree: Tree): Action[] {
  return tree.links.flatMap((name) => {
    const { tree: target, isAlias = true } = state.targets.get(name) ?? {};
    const isReplacedSoon = target?.drive === tree.drive && target.stage === "durable";
    const stays = target === tree || isReplacedSoon || (!isAlias && target?.links.includes(name) === false);
    return stays ? [] : { kind: "unpoint", tree, name };
  });
}

/** Sets the target of a name. The target is checked first, so that the name is never absent without need. */
function aim(state: State, name: string, wanted: Tree | undefined, isAlias: boolean): Action[] {
  const tree: TreeData | undefined = wanted && state.isCurrent(wanted) ? wanted : undefined;
  const before: TreeData | undefined = state.targets.get(name)?.tree;
  if (before === tree) return [];
  if (before !== undefined) before.names = before.names.filter((each) => each !== name);
  state.targets.delete(name);
  if (tree === undefined) return holders(state, name).map(check);
  state.targets.set(name, { tree, isAlias });
  tree.names = [...tree.names, name];
  return [tree, ...holders(state, name)].map(check);
}

/** Makes a tree the current one of its version. An existing directory takes the new record, and is repaired in place. */
function plan(state: State, identity: Identity): Action[] {
  const key = keyOf(identity.record);
  const tree: TreeData = state.trees.get(identity.directory) ?? add(state, identity, "planned");
  const former = state.current.get(key);
  const actions = former === undefined || former === tree ? [] : demote(state, former);
  state.current.set(key, tree);
  if (tree.stage === "stranded") move(tree, "withdrawn");
  for (const [, id] of tree.record.files) removeFrom(state.byFile, id, tree);
  tree.record = identity.record;
  tree.clusterId = identity.clusterId;
  for (const [, id] of tree.record.files) addTo(state.byFile, id, tree);
  return actions;
}

/** The tree stays only for the programs that have it. A model's name returns to the commit that still has its link. */
function demote(state: State, tree: TreeData): Action[] {
  if (state.isCurrent(tree)) state.current.delete(keyOf(tree.record));
  if (state.selections.get(wholeKey(tree)) === tree) state.selections.delete(wholeKey(tree));
  tree.replacedMs = -Infinity;
  const renamed = tree.names.flatMap((name) => {
    const isAlias = state.targets.get(name)?.isAlias === true;
    return aim(state, name, isAlias ? undefined : holders(state, name).find((each) => each !== tree), false);
  });
  return [...list(state, tree), ...renamed];
}

function add(state: State, identity: Identity, stage: Stage): TreeData {
  const { root, files } = identity.record;
  const unused = { use: undefined, startedMs: -Infinity, replacedMs: undefined, isUnwanted: false, isListed: false };
  const tree: TreeData = { stage, held: new Map(), roots: [root], names: [], links: [], ...unused, ...identity };
  state.trees.set(tree.directory, tree);
  addTo(state.byRoot, root, tree);
  for (const [, id] of files) addTo(state.byFile, id, tree);
  return tree;
}

function forget(state: State, tree: TreeData): Action[] {
  state.trees.delete(tree.directory);
  for (const name of tree.links) setLink(state, tree, name, false);
  for (const root of tree.roots) removeFrom(state.byRoot, root, tree);
  for (const [, id] of tree.record.files) removeFrom(state.byFile, id, tree);
  return [...demote(state, tree), { kind: "report", tree }];
}

function move(tree: TreeData, stage: Stage): void {
  const allowed: readonly Stage[] = transitions[tree.stage];
  assert(allowed.includes(stage), `${tree.directory} cannot go from ${tree.stage} to ${stage}`);
  tree.stage = stage;
}

/** Lets a selection stand in for its whole commit. Returns whether that is a change. */
function choose(state: State, tree: Tree): boolean {
  if (tree.record.subset === undefined || state.selections.get(wholeKey(tree)) === tree) return false;
  state.selections.set(wholeKey(tree), tree);
  return true;
}

function setLink(state: State, tree: TreeData, name: string, exists: boolean): void {
  tree.links = [...tree.links.filter((each) => each !== name), ...(exists ? [name] : [])];
  (exists ? addTo : removeFrom)(state.byLink, name, tree);
}

const check = (tree: Tree): Action => ({ kind: "check", tree });
const holders = (state: State, name: string): Tree[] => [...(state.byLink.get(name) ?? [])];
const wholeKey = ({ record: { name, commit } }: Tree): string => keyOf({ name, commit });
