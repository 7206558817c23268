/** Serves the earlier commit that an alias stays on, whatever its directory has now. It runs after authorization. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { usable } from "../../base/models/published-files.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { type Path, parentPath, parsePath, relativePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ItemOf, RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { type AtCommit } from "../jobs/documents.ts";
import { fenceOf } from "../leader/fence.ts";
import type { Leadership } from "../leader/leadership.ts";
import { keepsCommits } from "../models/commits.ts";
import { type EarlierCommits, type Remains } from "../models/earlier-commits.ts";
import { type Manifests } from "../models/manifests.ts";
import type { Models } from "../models/models.ts";
import type { PolicyService } from "../policies/policy-service.ts";
import type { RevisionTrees } from "../policies/revision-trees.ts";
import type { DataService } from "./data.ts";

/** Carries a request's commit from `aliased` to `pinnedReads`. Never serialized. */
export const pinned: unique symbol = Symbol("the commit that an alias leads to");
/** `isNamed`: the request names the commit itself. */
type Commit = { readonly root: Path; readonly commit: string; readonly isNamed?: boolean };
export type Pinned = { readonly [pinned]?: Commit };

const entriesPerPage = 500;
const notPinned = "a pin would protect the current files, so set an alias or a policy instead";
const notElsewhere = "its bytes are on the workers that have them, and cannot be loaded onto others";

export type PinnedDependencies = {
  readonly trees: RevisionTrees;
  readonly manifests: Pick<Manifests, "compareBriefly" | "knownDefect">;
  readonly earlier: EarlierCommits;
  readonly leadership: Leadership;
  readonly data: Pick<DataService, "opened" | "located">;
  readonly models: Pick<Models, "statusOf" | "readyOn">;
  readonly policies: Pick<PolicyService, "labelled">;
};

export function pinnedReads(
  handlers: Handlers<MasterMethods>,
  { trees, earlier, manifests, leadership, data, models, policies }: PinnedDependencies,
): Handlers<MasterMethods> {
  type PinnedRequest = { readonly path: string; readonly selection?: FileSelection } & Pinned;
  const remainsOf = ({ root, commit }: Commit): Remains => earlier.remainsOf(root, trees.filesOf(root, commit));
  const fileOf = (request: PinnedRequest): FileDescriptor | undefined => {
    const at = request[pinned];
    const path = request.path as Path;
    if (at === undefined) return undefined;
    const file = trees.file(at.root, at.commit, relativePath(path, at.root));
    if (earlier.isVersionDirectory(at.root) && !earlier.isReadable(file) && !remainsOf(at).isLoadable)
      throw lost(file.path);
    return file;
  };
  const requireCurrent = async (request: PinnedRequest, context: RequestContext, why: string): Promise<void> => {
    const at = request[pinned];
    if (at === undefined) return;
    const now = await handlers.revision({ path: at.root, revision: "main" }, context);
    if (now.commit === at.commit) return;
    throw new HeadpondError("unsupported", `${at.root} was overwritten since ${at.commit}: ${why}`);
  };
  /** An overwritten commit can be loaded only if its store keeps it, or workers have what it has lost. */
  const loadable = async <Request extends PinnedRequest>(
    request: Request,
    context: RequestContext,
  ): Promise<Request & AtCommit> => {
    const at = request[pinned];
    if (at === undefined) return request;
    if (at.isNamed === true && earlier.contentsOf(at.root, at.commit) === earlier.contentsOf(at.root))
      usable({
        path: at.root,
        ...defined({ defect: (await manifests.compareBriefly(at.root, context.signal, request.selection)).defect }),
      });
    else if (at.isNamed === true && earlier.isVersionDirectory(at.root)) {
      const version = { path: at.root, files: remainsOf(at).files };
      usable({ ...version, ...defined({ defect: manifests.knownDefect(version) }) });
    }
    const isEarlier = earlier.isVersionDirectory(at.root) || at.isNamed === true;
    if (keepsCommits(at.root, leadership) || (isEarlier && remainsOf(at).isLoadable)) {
      if ((request as { readonly pin?: boolean }).pin === true) await requireCurrent(request, context, notPinned);
      return { ...request, version: { path: at.root, commit: at.commit } };
    }
    if (earlier.isVersionDirectory(at.root) && at.isNamed !== true)
      throw lost(remainsOf(at).files.find((file) => !earlier.isReadable(file))?.path ?? at.root);
    await requireCurrent(request, context, notElsewhere);
    return request;
  };
  /** Another cluster knows a content only by its path and its etag. */
  const earlierFile = ({ path: text, etag }: RequestOf<MasterMethods["location"]>): FileDescriptor | undefined => {
    if (etag === undefined) return undefined;
    const path = parsePath(text);
    if (leadership.namespace.find(path)?.etag === etag) return undefined;
    for (let root = parentPath(path); root !== undefined; root = parentPath(root)) {
      const keeps = keepsCommits(root, leadership) || earlier.isVersionDirectory(root);
      const file = keeps ? trees.withEtag(root, relativePath(path, root), etag) : undefined;
      if (file !== undefined) return file;
    }
    return undefined;
  };
  return {
    ...handlers,
    checkManifest: (request, context) => {
      const at = (request as Pinned)[pinned];
      const isEarlier = at !== undefined && earlier.contentsOf(at.root, at.commit) !== earlier.contentsOf(at.root);
      return isEarlier ? {} : handlers.checkManifest(request, context);
    },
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
      return fenceOf(leadership).read(() => {
        const { files } = remainsOf(at);
        const version = { path: at.root, commit: at.commit, files };
        const { readyOn, selection } = request;
        if (readyOn !== undefined && selection === undefined)
          return { models: policies.labelled(models.readyOn(version, readyOn)) };
        return {
          models: policies.labelled([
            models.statusOf(version, { ...request, selection: normalizeSelection(selection) }),
          ]),
        };
      })(request, context);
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
    location: async (request, context) => {
      if ((request as Pinned)[pinned] !== undefined) await leadership.barrier(request);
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
      const left = new Set(remainsOf(at).files.map(({ path }) => path));
      for (const status of trees.list(at.root, at.commit, relative, { recursive, afterName })) {
        if (status.kind === "file" && !left.has(status.path)) continue;
        if (count++ >= limit) break;
        if (entries.push(status) < entriesPerPage) continue;
        yield { entries };
        entries = [];
      }
      if (entries.length > 0) yield { entries };
    },
  };
}

/** Clients try again, because the alias usually moves within seconds. */
function lost(file: Path): HeadpondError {
  const remedy = "the alias must move first. If `headpond rollout status` shows that it waits, resume or promote it";
  return new HeadpondError(
    "unavailable",
    `${file} has changed in its store, and no worker has its earlier contents: ${remedy}`,
  );
}
