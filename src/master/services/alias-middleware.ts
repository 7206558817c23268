/**
 * Resolves aliases in request paths. A request for `/models/acme/chat@prod/config.json` gets that file of the version
 * that `prod` points to, under the requested name. This runs before authorization, so permissions apply to the target.
 * If the version was overwritten in place, `pinnedReads` (after authorization) serves it from the retained commit.
 * Where the store keeps earlier commits, `MODEL@COMMIT` works like an alias of that commit.
 *
 * Each method's rule in auth/rules/ says whether it follows an alias or refuses it.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import {
  type Alias,
  commitPath,
  mainName,
  mayHaveAlias,
  movedPath,
  splitCommitPath,
} from "../../base/models/aliases.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import { type Path, parentPath, parsePath, relativePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ItemOf, ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { AnyHandler } from "../auth/rules/rule.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";
import { type AtCommit } from "../jobs/documents.ts";
import type { Leadership } from "../leader/leadership.ts";
import { keepsCommits } from "../models/commits.ts";
import type { Models } from "../models/models.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { PolicyService } from "../policies/policy-service.ts";
import type { RevisionTrees } from "../policies/revision-trees.ts";
import { baseFields } from "../state/job-document.ts";
import type { DataService } from "./data.ts";

type Followed = { readonly alias: Pick<Alias, "path" | "target">; readonly path: Path };
type OnPaths = { readonly path?: string; readonly from?: string; readonly to?: string; readonly base?: string };

/** Carries a request's commit from `aliased` to `pinnedReads`. Never serialized. */
const pinned: unique symbol = Symbol("the commit that an alias leads to");
type Pinned = { readonly [pinned]?: { readonly root: Path; readonly commit: string } };

const entriesPerPage = 500;
const notPinned = "a pin would protect the current files, so set an alias or a policy instead";
const notElsewhere = "its bytes are on the workers that have them, and cannot be loaded onto others";

export type AliasMiddlewareDependencies = {
  readonly versionDirectories: VersionDirectories;
  readonly aliases: AliasStore;
  readonly leadership: Pick<Leadership, "barrier" | "namespace" | "mountOf">;
};

export function aliased(handlers: Handlers<MasterMethods>, deps: AliasMiddlewareDependencies): Handlers<MasterMethods> {
  const { leadership } = deps;
  const find = (path: string | undefined): Followed | undefined =>
    path !== undefined && mayHaveAlias(path) ? follow(parsePath(path), deps) : undefined;
  const at = <Request extends OnPaths>(request: Request, { alias, path }: Followed): Request & Pinned => {
    const { target } = alias;
    const { commit } = target;
    // If versions are separate directories, the path alone identifies the version.
    const isOverwritten = commit !== undefined && alias.path.startsWith(`${target.path}@`);
    return { ...request, path, ...(isOverwritten ? { [pinned]: { root: target.path, commit } } : {}) };
  };
  /** The base of a load may be an alias too. */
  const withBaseFollowed = (request: OnPaths): OnPaths & { readonly baseCommit?: string } => {
    const found = find(request.base);
    if (found === undefined) return request;
    const version = at({}, found)[pinned];
    return {
      ...request,
      ...baseFields(version ? { path: version.root, commit: version.commit } : { path: found.path }),
    };
  };
  /** Rewrites a status to the path that the client used. */
  const shown = (status: FileStatus, { alias }: Followed): FileStatus => ({
    ...status,
    path: movedPath(status.path, alias.target.path, alias.path),
    target: status.path,
  });
  const custom: Partial<Handlers<MasterMethods>> = {
    stat: (request, context) => {
      if (!mayHaveAlias(request.path)) return handlers.stat(request, context);
      return after(leadership.barrier(request), async () => {
        const found = find(request.path);
        if (found === undefined) return handlers.stat(request, context);
        const reply = await handlers.stat(at(request, found), context);
        return { ...reply, status: shown(reply.status, found) };
      });
    },
    open: (request, context) => {
      if (!mayHaveAlias(request.path)) return handlers.open(request, context);
      return after(leadership.barrier(request), async () => {
        const found = find(request.path);
        return handlers.open(found === undefined ? request : at(request, found), context);
      });
    },
    list: async function* (request, context) {
      if (mayHaveAlias(request.path)) await leadership.barrier(request);
      const found = find(request.path);
      if (found === undefined) {
        yield* handlers.list(request, context);
        return;
      }
      for await (const page of handlers.list(at(request, found), context)) {
        yield { ...page, entries: page.entries.map((status) => shown(status, found)) };
      }
    },
    revision: (request, context) => revision(request, context, handlers, deps),
  };
  return wrapHandlers(handlers, ({ name, rule, handler }): AnyHandler => {
    switch (rule.aliases) {
      case "ignore":
        return handler;
      case "custom":
        assert(custom[name] !== undefined, `${name} has no handler for aliases`);
        return custom[name] as AnyHandler;
      case "refuse":
        return (request, context) => {
          const { path, from, to } = request as OnPaths;
          const found = find(path) ?? find(from) ?? find(to);
          if (found !== undefined) throw unchangeable(found.alias);
          return handler(request, context);
        };
      case "follow":
      case "pin":
        return (given, context) => {
          const request = withBaseFollowed(given as OnPaths);
          const found = find(request.path);
          if (found === undefined) return handler(request, context);
          return handler(rule.aliases === "pin" ? at(request, found) : { ...request, path: found.path }, context);
        };
    }
  });
}

function follow(path: Path, { aliases, leadership }: AliasMiddlewareDependencies): Followed | undefined {
  const target = splitCommitPath(path);
  if (target === undefined || !keepsCommits(target.path, leadership)) return aliases.follow(path);
  const alias = { path: commitPath(target.path, target.commit), target };
  return leadership.namespace.find(alias.path) === undefined
    ? { alias, path: movedPath(path, alias.path, target.path) }
    : undefined;
}

/** Resolves a Hub revision, which may be an alias, a version directory or a commit. */
async function revision(
  request: RequestOf<MasterMethods["revision"]>,
  context: RequestContext,
  handlers: Handlers<MasterMethods>,
  deps: AliasMiddlewareDependencies,
): Promise<ReplyOf<MasterMethods["revision"]>> {
  const { aliases, leadership, versionDirectories } = deps;
  await leadership.barrier({});
  const path = parsePath(request.path);
  const asked = request.revision;
  const isNewest = asked === "main" || asked === "HEAD";
  const found = follow(path, deps);
  if (found !== undefined) {
    const { target } = found.alias;
    const isOverwritten = found.alias.path.startsWith(`${target.path}@`);
    const meant = isNewest && isOverwritten ? (target.commit ?? asked) : asked;
    return handlers.revision({ ...request, path: found.path, revision: meant }, context);
  }
  if (isNewest) await versionDirectories.refreshTags(path, context.signal);
  const published = isNewest ? await versionDirectories.main(path) : undefined;
  if (published !== undefined) {
    // The listing may reveal that the version was removed from the store. `main` then means another.
    const hasMoved = async (): Promise<boolean> => (await versionDirectories.main(path)) !== published;
    try {
      const reply = await handlers.revision({ ...request, path: published }, context);
      if (reply.files.length > 0 || !(await hasMoved())) return reply;
    } catch (error) {
      if (!isHeadpondError(error, "not-found") || !(await hasMoved())) throw error;
    }
    return revision(request, context, handlers, deps);
  }
  const named = aliases.named(path, isNewest ? mainName : asked);
  if (named !== undefined) {
    // A request for a commit gets that commit, even if the version's directory has changed since.
    const newest = named.path === path ? (named.commit ?? "main") : "main";
    const meant = named.commit === asked ? asked : newest;
    return handlers.revision({ ...request, path: named.path, revision: meant }, context);
  }
  const substitute = isNewest ? aliases.substituteForMain(path)?.target.commit : undefined;
  if (substitute !== undefined) {
    const present = await handlers.revision(request, context);
    return aliases.isRejected(path, present)
      ? handlers.revision({ ...request, revision: substitute }, context)
      : present;
  }
  const version = await versionDirectories.ofRevision(path, asked);
  if (version === undefined) return handlers.revision(request, context);
  const reply = await handlers.revision({ ...request, ...version }, context);
  // An earlier commit is served from caches, whatever has happened to its directory since.
  if (reply.current) await versionDirectories.requirePublished(version.path, context.signal);
  return reply;
}

export type PinnedDependencies = {
  readonly trees: RevisionTrees;
  readonly leadership: Pick<Leadership, "readInfo" | "requireLeader" | "mountOf" | "namespace">;
  readonly data: Pick<DataService, "opened" | "located">;
  readonly models: Pick<Models, "statusOf" | "readyOn">;
  readonly policies: Pick<PolicyService, "labelled">;
};

/** Serves requests for the commit that an alias points to, regardless of the current content of its path. */
export function pinnedReads(
  handlers: Handlers<MasterMethods>,
  { trees, leadership, data, models, policies }: PinnedDependencies,
): Handlers<MasterMethods> {
  type PinnedRequest = { readonly path: string } & Pinned;
  const fileOf = (request: PinnedRequest): FileDescriptor | undefined => {
    const at = request[pinned];
    const path = request.path as Path;
    return at === undefined ? undefined : trees.file(at.root, at.commit, relativePath(path, at.root));
  };
  const requireCurrent = async (request: PinnedRequest, context: RequestContext, why: string): Promise<void> => {
    const at = request[pinned];
    if (at === undefined) return;
    const now = await handlers.revision({ path: at.root, revision: "main", known: at.commit }, context);
    if (now.commit === at.commit) return;
    throw new HeadpondError("unsupported", `${at.root} was overwritten since ${at.commit}: ${why}`);
  };
  /** An overwritten commit can be loaded only if its store keeps it. */
  const loadable = async <Request extends PinnedRequest>(
    request: Request,
    context: RequestContext,
  ): Promise<Request & AtCommit> => {
    const at = request[pinned];
    if (at !== undefined && keepsCommits(at.root, leadership)) {
      if ((request as { readonly pin?: boolean }).pin === true) await requireCurrent(request, context, notPinned);
      return { ...request, version: { path: at.root, commit: at.commit } };
    }
    await requireCurrent(request, context, notElsewhere);
    return request;
  };
  /** Another cluster knows a content only by its path and its etag. */
  const earlierFile = ({ path: text, etag }: RequestOf<MasterMethods["location"]>): FileDescriptor | undefined => {
    if (etag === undefined) return undefined;
    const path = parsePath(text);
    if (leadership.namespace.find(path)?.etag === etag) return undefined;
    for (let root = parentPath(path); root !== undefined; root = parentPath(root)) {
      const file = keepsCommits(root, leadership) ? trees.withEtag(root, relativePath(path, root), etag) : undefined;
      if (file !== undefined) return file;
    }
    return undefined;
  };
  return {
    ...handlers,
    estimate: async (request, context) => handlers.estimate(await loadable(request, context), context),
    planLoad: async (request, context) => handlers.planLoad(await loadable(request, context), context),
    load: async (request, context) => handlers.load(await loadable(request, context), context),
    free: async (request, context) => {
      await requireCurrent(request, context, "its bytes stay for as long as the alias leads there");
      return handlers.free(request, context);
    },
    models: (request, context) => {
      const at = (request as Pinned)[pinned];
      if (at === undefined) return handlers.models(request, context);
      leadership.requireLeader();
      const files = trees.filesOf(at.root, at.commit);
      const version = { path: at.root, commit: at.commit, files };
      const { readyOn, selection } = request;
      if (readyOn !== undefined && selection === undefined)
        return { models: policies.labelled(models.readyOn(version, readyOn)) };
      return { models: policies.labelled([models.statusOf(version, normalizeSelection(selection))]) };
    },
    stat: (request, context) => {
      const at = (request as Pinned)[pinned];
      if (at === undefined) return handlers.stat(request, context);
      const read = leadership.readInfo(request);
      const status = trees.status(at.root, at.commit, relativePath(request.path as Path, at.root));
      return { status, ...(read === undefined ? {} : { read }) };
    },
    open: (request, context) => {
      const file = fileOf(request);
      return file === undefined ? handlers.open(request, context) : data.opened(file, request);
    },
    location: (request, context) => {
      const file = fileOf(request) ?? earlierFile(request);
      return file === undefined ? handlers.location(request, context) : data.located(file, request);
    },
    list: async function* (request, context): AsyncGenerator<ItemOf<MasterMethods["list"]>> {
      const at = (request as Pinned)[pinned];
      if (at === undefined) {
        yield* handlers.list(request, context);
        return;
      }
      const { afterName, recursive = false, limit = Number.POSITIVE_INFINITY } = request;
      const relative = relativePath(request.path as Path, at.root);
      let entries: FileStatus[] = [];
      let count = 0;
      for (const status of trees.list(at.root, at.commit, relative, { recursive, afterName })) {
        if (count++ >= limit) break;
        if (entries.push(status) < entriesPerPage) continue;
        yield { entries };
        entries = [];
      }
      if (entries.length > 0) yield { entries };
    },
  };
}

function unchangeable({ path, target }: Followed["alias"]): HeadpondError {
  const remedy = "change what is there, or switch the alias (headpond alias set)";
  return new HeadpondError("invalid", `${path} is an alias and leads to ${target.path}: ${remedy}`);
}

function after<T>(wait: Promise<void> | undefined, then: () => Promise<T>): Promise<T> {
  return wait === undefined ? then() : wait.then(then);
}
