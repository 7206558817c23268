/**
 * Resolves aliases in request paths. A request for `/models/acme/chat@prod/config.json` gets that file of the version
 * that `prod` points to, under the requested name. This runs before authorization, so permissions apply to the target.
 * If the version was overwritten, pinned-reads.ts serves it from the retained commit.
 * `DIRECTORY@COMMIT` works like an alias of that commit.
 *
 * Each method's rule in auth/rules/ says whether it follows an alias or refuses it.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { mayHaveAlias, movedPath } from "../../base/models/aliases.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import { unusableVersion } from "../../base/models/published-files.ts";
import { parsePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { AnyHandler } from "../auth/rules/rule.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";
import { stillUploading } from "../models/manifests.ts";
import { baseFields } from "../state/job-document.ts";
import { type Followed, follow, type NameDependencies, namedRevision } from "./named-revisions.ts";
import { type Pinned, pinned } from "./pinned-reads.ts";

type OnPaths = { readonly path?: string; readonly from?: string; readonly to?: string; readonly base?: string };

export function aliased(handlers: Handlers<MasterMethods>, deps: NameDependencies): Handlers<MasterMethods> {
  const { leadership, earlier, manifests } = deps;
  const find = (path: string | undefined): Followed | undefined =>
    path !== undefined && mayHaveAlias(path) ? follow(parsePath(path), deps) : undefined;
  const at = <Request extends OnPaths>(request: Request, { alias, path }: Followed): Request & Pinned => {
    const commit = earlier.servedBy(alias);
    if (commit === undefined) return { ...request, path };
    return { ...request, path, [pinned]: { root: alias.target.path, commit, isNamed: alias.path.endsWith(commit) } };
  };
  /** A request can reveal that the directory has changed, so that the alias stays on an earlier commit. */
  const read = async <Request extends OnPaths, Reply>(
    request: Request,
    found: Followed,
    handle: (request: Request) => Reply | Promise<Reply>,
  ): Promise<Reply> => {
    const first = at(request, found);
    const hasChanged = (): boolean => earlier.servedBy(found.alias) !== first[pinned]?.commit;
    try {
      const reply = await handle(first);
      if (!hasChanged()) return reply;
    } catch (error) {
      if (!isHeadpondError(error, "not-found") || !hasChanged()) throw error;
    }
    return handle(at(request, found));
  };
  /** Like `read`, for a request that must not be made twice. `reveal` is one with the same view of the store. */
  const once = async (found: Followed, reveal: () => Promise<unknown>): Promise<void> => {
    if (found.alias.target.contents === undefined || earlier.servedBy(found.alias) !== undefined) return;
    // The request itself reports the failure.
    await reveal().catch(() => {});
  };
  /** An engine that reads through an alias must not take the remaining shards for the whole model. */
  const requireUsable = async ({ alias, path }: Followed, { signal }: RequestContext): Promise<void> => {
    if (!isModelWeights(path) || !leadership.leads || earlier.servedBy(alias) !== undefined) return;
    const { defect } = await manifests.compareBriefly(alias.target.path, signal);
    if (defect === undefined || defect === stillUploading) return;
    await manifests.relist(alias.target.path, signal);
    throw unusableVersion(alias.target.path, defect);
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
        const reply = await read(request, found, (each) => handlers.stat(each, context));
        return { ...reply, status: shown(reply.status, found) };
      });
    },
    open: (request, context) => {
      if (!mayHaveAlias(request.path)) return handlers.open(request, context);
      return after(leadership.barrier(request), async () => {
        const found = find(request.path);
        if (found === undefined) return handlers.open(request, context);
        const reply = await read(request, found, (each) => handlers.open(each, context));
        await requireUsable(found, context);
        return reply;
      });
    },
    list: async function* (request, context) {
      if (mayHaveAlias(request.path)) await leadership.barrier(request);
      const found = find(request.path);
      if (found === undefined) {
        yield* handlers.list(request, context);
        return;
      }
      await once(found, async () => {
        for await (const _ of handlers.list(at(request, found), context));
      });
      for await (const page of handlers.list(at(request, found), context)) {
        yield { ...page, entries: page.entries.map((status) => shown(status, found)) };
      }
    },
    revision: (request, context) => namedRevision(request, context, handlers, deps),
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
          if ((find(path) ?? find(from) ?? find(to)) === undefined) return handler(request, context);
          return after(leadership.barrier({}), async () => {
            const found = find(path) ?? find(from) ?? find(to);
            if (found !== undefined) throw unchangeable(found.alias);
            return handler(request, context);
          });
        };
      case "follow":
      case "pin":
        return (given, context) => {
          const request = withBaseFollowed(given as OnPaths);
          const found = find(request.path);
          if (found === undefined) return handler(request, context);
          if (rule.aliases === "follow") return handler({ ...request, path: found.path }, context);
          if (name === "free") return handler(at(request, found), context);
          if (name !== "load") return read(request, found, (each) => handler(each, context));
          const plan = async () => handlers.planLoad(at(request as RequestOf<MasterMethods["load"]>, found), context);
          return once(found, plan).then(() => handler(at(request, found), context));
        };
    }
  });
}

function unchangeable({ path, target }: Followed["alias"]): HeadpondError {
  const remedy = "change what is there, or switch the alias (headpond alias set)";
  return new HeadpondError("invalid", `${path} is an alias and leads to ${target.path}: ${remedy}`);
}

function after<T>(wait: Promise<void> | undefined, then: () => Promise<T>): Promise<T> {
  return wait === undefined ? then() : wait.then(then);
}
