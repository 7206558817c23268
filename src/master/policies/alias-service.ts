/** RPC handlers that list, switch and remove aliases. The target of an alias must exist. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type Alias, type ModelVersion, mainName, splitAlias } from "../../base/models/aliases.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { rolloutLimits } from "../../base/models/rollouts.ts";
import { isSameVersion, withoutContents } from "../../base/models/version-identity.ts";
import { isWithin, type Path, parentPath, parsePath, rootPath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import type { Revisions } from "../models/revisions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import { choose, chooseUpload, goesBack, type Operator, remove } from "../rollout/commands.ts";
import { isNewer } from "../rollout/holds.ts";
import { latestOf, planOf } from "../rollout/plan.ts";
import { pathOf } from "../rollout/state.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type AliasStore, absent } from "./alias-store.ts";
import type { HomeMirror } from "./home-mirror.ts";
import type { Rollouts } from "./make-rollouts.ts";
import { aliasOf } from "./name-store.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

const commitPattern = /^[0-9a-f]{7,40}$/;

export type AliasServiceDependencies = {
  readonly versionDirectories: Pick<VersionDirectories, "byCommit" | "main">;
  readonly aliases: AliasStore;
  readonly leadership: Leadership;
  readonly revisions: Pick<Revisions, "find" | "isReadable">;
  /** Resolves when workers have reported their caches. */
  readonly settled: () => Promise<void>;
  readonly access: Pick<Access, "policy" | "requesterOf" | "nameOf">;
  readonly rollouts: Pick<Rollouts, "decider" | "check" | "restore" | "earlier">;
  readonly finder: Pick<ModelFinder, "holding">;
  readonly mirror: Pick<HomeMirror, "isOwnStore">;
  readonly files: Pick<TreeFiles, "follow">;
  readonly slices: Pick<TimeSlices, "forEach">;
};

export class AliasService {
  readonly #deps: AliasServiceDependencies;

  constructor(dependencies: AliasServiceDependencies) {
    this.#deps = dependencies;
  }

  async list(request: Request<"aliases">): Promise<Reply<"aliases">> {
    const { aliases } = this.#deps;
    const path = request.path === undefined ? rootPath : parsePath(request.path);
    const isMeant = (alias: Path): boolean => isWithin(alias, path) || splitAlias(alias).series === path;
    // `main` is the model's plain name, and no alias to its readers.
    const found = (request.onlyRejected === true ? [] : aliases.near(path)).filter(
      (alias) => isMeant(alias.path) && splitAlias(alias.path).name !== mainName,
    );
    const { historyMax = Number.POSITIVE_INFINITY } = request;
    const rejected = request.path === undefined ? aliases.rejected() : [];
    const shown: Reply<"aliases">["aliases"][number][] = [];
    await this.#deps.slices.forEach(found, (alias) => {
      const history = alias.history.toReversed().slice(0, historyMax).reverse();
      shown.push({
        ...alias,
        ...defined({ servedCommit: this.#deps.rollouts.earlier.overwritten(alias.target) }),
        history,
      });
    });
    return {
      aliases: shown,
      ...(rejected.length > 0 && { rejected }),
    };
  }

  async set(request: Request<"setAlias">, context: RequestContext): Promise<Reply<"setAlias">> {
    const { aliases, rollouts, leadership, mirror, access } = this.#deps;
    const path = parsePath(request.path);
    const name = splitAlias(path);
    const { series } = name;
    const mayExist = name.name === mainName || aliases.get(path) !== undefined;
    const isAtSite = request.rollback === true && mayExist && aliases.isManaged(path);
    if (!isAtSite) aliases.requireOwn(path);
    // A site's namespace may have the name from a listing of home, made before it had the alias.
    if (!isAtSite && leadership.namespace.find(path) !== undefined) {
      throw new HeadpondError("already-exists", `${path} already exists: an alias would hide it`);
    }
    const named = await this.#version(series, request, context.signal);
    this.#requirePermission(named, context);
    const earlier = request.rollback === true ? await this.#earlierContents(path, named, context.signal) : undefined;
    // A site may be cut off, and its workers verify what they have.
    if (request.check !== false && !isAtSite && earlier === undefined)
      await this.#requireValid(path, named, request.check === true, context.signal);
    const loads = await rollouts.decider.loadsOf(series, context.signal);
    const driving = loads.driving(name);
    const contents = named.contents ?? rollouts.earlier.contentsOf(named.path, named.commit);
    const chosen = driving.length > 0 ? { ...named, ...defined({ contents }) } : withoutContents(named);
    const to = earlier ?? chosen;
    const operator = {
      by: access.nameOf(context),
      nowMs: leadership.proposer.nowMs(),
      epoch: rollouts.restore.epoch,
    };
    if (name.name === mainName && driving.length === 0 && aliases.get(path) === undefined) {
      return this.#setLatestUpload(series, { ...to, ...defined({ contents }) }, request.rollback === true, operator);
    }
    if (isAtSite && request.whenReady === true && !loads.isCached(to, series)) {
      const remedy = "roll back at home, or add --now to read it from there";
      throw new HeadpondError("unavailable", `no worker of this site has ${to.path}: ${remedy}`, { retryable: false });
    }
    const newest = isAtSite ? undefined : latestOf(driving.length > 0 ? driving : loads.ofModel(series));
    const state = await aliases.names.change(name, (now) => {
      const whenReady = request.whenReady === true && !isAtSite;
      const isRepeat =
        isSameVersion(now.serving, to, series) || (whenReady && isSameVersion(aliasOf(now)?.next, to, series));
      if (!isRepeat) checkVersion(path, aliasOf(now), request.ifVersion);
      const isRollback = request.rollback ?? (driving.length > 0 && goesBack(now, to));
      const after = choose(
        now,
        { to, isRollback, whenReady, heldAt: newest && { path: newest.path, commit: newest.commit } },
        operator,
      );
      // After a site has left, home may take its aliases back, unless they have since been set in another store.
      return mirror.isOwnStore(to.path) ? { ...after, isFromHome: undefined } : after;
    });
    // An alias that no policy drives may point to a rejected version, to examine it.
    if (driving.length > 0) await aliases.accept(series, to);
    return aliasOf(state) as Alias;
  }

  async remove(request: Request<"removeAlias">, signal: AbortSignal): Promise<Reply<"removeAlias">> {
    const { aliases, rollouts } = this.#deps;
    const path = parsePath(request.path);
    if (aliases.get(path) === undefined) throw absent(path);
    aliases.requireOwn(path);
    const name = splitAlias(path);
    const loads = await rollouts.decider.loadsOf(name.series, signal);
    await aliases.names.change(name, (now) => remove(now, planOf(now, loads)));
    return {};
  }

  /**
   * A rollback to a directory that has changed returns to what the alias served of it, if workers still have that. For
   * the served directory, it takes back a change that is in its waves.
   */
  async #earlierContents(alias: Path, { path }: ModelVersion, signal: AbortSignal): Promise<ModelVersion | undefined> {
    const { aliases, rollouts, revisions } = this.#deps;
    const { target, history = [] } = aliases.get(alias) ?? {};
    const served = target?.path === path ? target : history.findLast(({ from }) => from?.path === path)?.from;
    const commit = served && path !== splitAlias(alias).series ? rollouts.earlier.overwritten(served) : undefined;
    if (commit === undefined) return undefined;
    return served === target || (await revisions.find(path, commit, signal)).isInStore === true ? served : undefined;
  }

  /** Without a policy, `main` is the latest upload that is not rejected. So only rejections move it. */
  async #setLatestUpload(series: Path, to: ModelVersion, isRollback: boolean, operator: Operator): Promise<Alias> {
    const { aliases, versionDirectories } = this.#deps;
    const name = { series, name: mainName };
    const later: Path[] = [];
    let main = await versionDirectories.main(series);
    while (
      isRollback &&
      main !== undefined &&
      isNewer({ path: main }, to, series) &&
      later.length < rolloutLimits.rejectedMax
    ) {
      later.push(main);
      main = await versionDirectories.main(series, later);
    }
    const isLifted =
      aliases.isRejected(series, to) &&
      parentPath(to.path) === series &&
      (main === undefined || isNewer(to, { path: main }, series));
    if (main !== to.path && !isLifted) {
      const remedy = "use another name, e.g. prod, roll it back, or let a policy drive it with --alias main";
      throw new HeadpondError("invalid", `main is reserved for the latest upload that is not rejected: ${remedy}`);
    }
    await aliases.accept(series, to);
    const rejected = later.map((path) => {
      const contents = this.#deps.rollouts.earlier.contentsOf(path);
      return { path, ...(contents !== undefined && contents !== to.contents && { contents }) };
    });
    await aliases.names.change(name, (now) => chooseUpload(now, to, rejected, operator));
    return { path: pathOf(name), target: to, version: 0, history: [] };
  }

  async #version(series: Path, { target, commit }: Request<"setAlias">, signal: AbortSignal): Promise<ModelVersion> {
    const { aliases, leadership, revisions } = this.#deps;
    const asked = parsePath(target);
    const other = aliases.follow(asked);
    if (other !== undefined && other.path === other.alias.target.path && commit === undefined)
      return other.alias.target;
    const directory = other?.path ?? asked;
    const status = await leadership.statFresh(directory);
    if (status.kind !== "directory") {
      throw new HeadpondError("not-a-directory", `${directory} is a file: an alias leads to a directory with a model`);
    }
    const { path, revision } = await this.#locateCommit(directory, commit);
    const found = await revisions.find(path, revision, signal);
    if (found.files.length === 0) throw new HeadpondError("not-found", `${path} holds no files: there is no version`);
    if (path !== series && !found.current) {
      throw new HeadpondError(
        "unsupported",
        `${path} has been overwritten since ${found.commit}: an alias leads to what a directory of versions holds now`,
      );
    }
    if (!found.current) await this.#requireBytes(found);
    return { path, commit: found.commit };
  }

  /** Without `isThorough`, a commit that a policy has published is not read again, and only a defect that shows is refused. */
  async #requireValid(
    alias: Path,
    { path, commit = "" }: ModelVersion,
    isThorough: boolean,
    signal: AbortSignal,
  ): Promise<void> {
    const { files, revisions, rollouts, finder, leadership } = this.#deps;
    // A commit of the Hub or of a registry appears whole or not at all.
    const isAtomic = snapshotOf(path) !== undefined || leadership.mountOf(path)?.root !== undefined;
    if (!isThorough && (isAtomic || rollouts.check.isPublished({ path, commit }))) return;
    const remedy = "choose another version, or skip the check with --force";
    let defect: string | undefined;
    try {
      // The last sync may predate the damage, even one of this same millisecond.
      await files
        .follow(path, signal, { nowMs: leadership.proposer.nowMs() + 1, maxAgeMs: 0 })
        .catch((error: unknown) => {
          if (isThorough) throw error;
        });
      // An alias follows the current content of a version's own directory.
      const found = await revisions.find(path, (path === splitAlias(alias).series && commit) || "main", signal);
      const unfinished = found.current ? (await finder.holding(path))?.unfinished : undefined;
      const model = { path, commit: found.commit, files: found.files.map(({ file }) => file), unfinished };
      defect = await rollouts.check.defectOf(model, signal, {
        isOverwritten: !found.current,
        mayLackWeights: !isThorough,
        mayBeUnreadable: !isThorough,
      });
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.code === "not-leader" || signal.aborted) throw thrown;
      throw new HeadpondError(error.code, `${path} could not be checked: ${error.message}; ${remedy}`, {
        cause: error,
      });
    }
    if (defect !== undefined)
      throw new HeadpondError("corrupt", `${alias} is not moved to ${path}: ${defect}; ${remedy}`);
  }

  /** An overwritten version exists only in worker caches. */
  async #requireBytes(found: Revision): Promise<void> {
    const { revisions, settled } = this.#deps;
    if (!revisions.isReadable(found)) await settled();
    if (revisions.isReadable(found)) return;
    const why = "it was overwritten in its store, and workers do not have all of its bytes any more";
    throw new HeadpondError("not-found", `commit ${found.commit} of ${found.path} is unavailable: ${why}`);
  }

  /** Expands an abbreviated commit, as Git does. It may be that of a version directory in `path`. Throws `invalid`. */
  async #locateCommit(
    path: Path,
    commit: string | undefined,
  ): Promise<{ readonly path: Path; readonly revision: string }> {
    if (commit === undefined) return { path, revision: "main" };
    const text = commit.toLowerCase();
    if (!commitPattern.test(text)) {
      throw new HeadpondError(
        "invalid",
        `${JSON.stringify(commit)} is not a commit: write at least 7 of its 40 digits`,
      );
    }
    const { namespace } = this.#deps.leadership;
    const own = namespace.revisions(namespace.stat(path).inodeId).map((each) => [each.commit, path] as const);
    const known = new Map([...(await this.#deps.versionDirectories.byCommit(path, text)), ...own]);
    const meant = [...known.keys()].filter((each) => each.startsWith(text));
    if (meant.length > 1)
      throw new HeadpondError("invalid", `${commit} may be ${meant.join(" or ")}: write more of it`);
    const revision = meant[0] ?? text;
    return { path: known.get(revision) ?? path, revision };
  }

  /** Checks the resolved target, which may have been reached through another alias. */
  #requirePermission({ path }: ModelVersion, context: RequestContext): void {
    const { access } = this.#deps;
    if (!access.policy.isOn) return;
    const requester = access.requesterOf(context);
    if (requester.may("read", path)) return;
    throw new HeadpondError("denied", `${requester.caller.name} may not read ${path}, where the alias would lead`);
  }
}

/** Throws `version-mismatch` unless the alias is at `ifVersion`, which is 0 if it must not exist. */
function checkVersion(path: Path, now: Alias | undefined, ifVersion: number | undefined): void {
  const version = now?.version ?? 0;
  if (ifVersion === undefined || ifVersion === version) return;
  const by = now?.history.at(-1)?.by;
  const message = `${path} has version ${version}, not ${ifVersion}: ${by === undefined ? "it does not exist" : `it was switched last by ${by}`}`;
  throw new HeadpondError("version-mismatch", message, { details: { version } });
}
