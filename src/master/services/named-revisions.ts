/** Finds the commit that a name means: an alias, `main`, a version directory or a commit. */

import { defined } from "../../base/defined.ts";
import { type Alias, commitPath, mainName, movedPath, splitCommitPath } from "../../base/models/aliases.ts";
import { commitPattern } from "../../base/models/name.ts";
import { describeChanged, unusableVersion, usable } from "../../base/models/published-files.ts";
import { type Path, parentPath, parsePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { keepsCommits } from "../models/commits.ts";
import { type EarlierCommits } from "../models/earlier-commits.ts";
import { type Manifests, stillUploading } from "../models/manifests.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import { pathOf } from "../rollout/state.ts";

export type NameDependencies = {
  readonly versionDirectories: VersionDirectories;
  readonly aliases: AliasStore;
  readonly earlier: EarlierCommits;
  readonly manifests: Pick<Manifests, "compareBriefly" | "relist" | "knownDefect" | "lastWhole">;
  /** What a policy has found, which counts also without a manifest. */
  readonly damageOf: (version: { readonly path: Path; readonly commit: string }) => string | undefined;
  readonly leadership: Pick<Leadership, "barrier" | "namespace" | "mountOf" | "leads">;
};

export type Followed = { readonly alias: Pick<Alias, "path" | "target">; readonly path: Path };
type Request = RequestOf<MasterMethods["revision"]>;
type Reply = ReplyOf<MasterMethods["revision"]>;
type Found = Reply & { readonly isByVersion?: true; readonly isByAlias?: true };
/** Asks the further handlers, which authorize the caller. */
type Ask = (path: Path, revision: string) => Promise<Reply>;

/** Undefined if the path contains neither an alias nor a `commitPath`. */
export function follow(path: Path, { aliases, earlier, leadership }: NameDependencies): Followed | undefined {
  const target = splitCommitPath(path);
  if (
    target === undefined ||
    !(keepsCommits(target.path, leadership) || earlier.contentsOf(target.path, target.commit))
  )
    return aliases.follow(path);
  const alias = { path: commitPath(target.path, target.commit), target };
  return leadership.namespace.find(alias.path) === undefined
    ? { alias, path: movedPath(path, alias.path, target.path) }
    : undefined;
}

export async function namedRevision(
  request: Request,
  context: RequestContext,
  handlers: Handlers<MasterMethods>,
  deps: NameDependencies,
  before: { readonly isRelisted?: boolean; readonly hasPassed?: boolean } = {},
): Promise<Reply> {
  const { leadership, manifests } = deps;
  await leadership.barrier({});
  const ask: Ask = async (path, revision) => handlers.revision({ ...request, path, revision }, context);
  const { isByVersion, isByAlias, ...reply } = await find(
    parsePath(request.path),
    request.revision,
    ask,
    context.signal,
    deps,
  );
  // An earlier commit is served from caches, whatever has happened to its directory since.
  if (!reply.current) {
    const files = reply.files.map(({ file }) => file);
    const earlier = { ...reply, ...defined({ defect: manifests.knownDefect({ path: reply.path, files }) }) };
    return isByVersion === true ? usable(earlier) : earlier;
  }
  const compared = await manifests.compareBriefly(reply.path, context.signal, request.selection);
  const { defect = deps.damageOf(reply), changed = [] } = compared;
  if (defect !== undefined && defect !== stillUploading && before.isRelisted !== true) {
    await manifests.relist(reply.path, context.signal);
    return namedRevision(request, context, handlers, deps, { isRelisted: true });
  }
  // The comparison is of the present files, so a reply from before it can lack the last one. A reply from after it cannot.
  if (defect === undefined && before.hasPassed !== true && deps.earlier.hasChangedSince(reply.path, reply.commit))
    return namedRevision(request, context, handlers, deps, { ...before, hasPassed: true });
  // An alias has its own rules for earlier commits, and the target of a link may have been hidden on purpose.
  const mayGoBack = isByAlias !== true && compared.kind !== "link" && !commitPattern.test(request.revision);
  const whole = defect !== undefined && mayGoBack ? lastWhole(reply.path, request, deps) : undefined;
  if (whole !== undefined && whole !== reply.commit) {
    const warning = `${reply.path} is not complete, so this is its last whole commit: ${defect}`;
    return { ...(await ask(reply.path, whole)), warning, isLastWhole: true };
  }
  if (compared.defect !== undefined && compared.kind !== undefined) return { ...reply, incomplete: compared.defect };
  if (defect !== undefined && isByVersion === true) throw unusableVersion(reply.path, defect);
  // A path may be read while it is being uploaded.
  if (defect === stillUploading) return reply;
  const warning =
    changed.length === 0 ? undefined : `in ${reply.path}, ${describeChanged(changed)} after its manifest was written`;
  return { ...reply, ...defined({ defect, warning }) };
}

function lastWhole(path: Path, { selection }: Request, deps: NameDependencies): string | undefined {
  const commit = deps.manifests.lastWhole(path, selection);
  if (commit === undefined) return undefined;
  const version = { path, commit, ...defined({ contents: deps.earlier.contentsOf(path, commit) }) };
  return [path, parentPath(path) ?? path].some((series) => deps.aliases.isRejected(series, version))
    ? undefined
    : commit;
}

async function find(path: Path, asked: string, ask: Ask, signal: AbortSignal, deps: NameDependencies): Promise<Found> {
  const { aliases, earlier, versionDirectories } = deps;
  const isNewest = asked === "main" || asked === "HEAD";
  const throughAlias = async ({ alias, path: target }: Followed): Promise<Found> => {
    const commit = earlier.servedBy(alias);
    const reply = await ask(target, commit ?? "main");
    // The listing may have revealed a change.
    const since = earlier.servedBy(alias);
    return { ...(since === commit ? reply : await ask(target, since ?? "main")), isByAlias: true };
  };
  const found = follow(path, deps);
  if (found !== undefined) return isNewest ? throughAlias(found) : ask(found.path, asked);
  const alias = aliases.get(pathOf({ series: path, name: isNewest ? mainName : asked }));
  if (alias !== undefined) return throughAlias({ alias, path: alias.target.path });
  const latest = isNewest
    ? await versionDirectories.listMain(path, (version) => ask(version, asked), signal)
    : undefined;
  const substitute = isNewest ? aliases.substituteForMain(path) : undefined;
  const present = latest ?? (substitute?.target.path === path ? await ask(path, asked) : undefined);
  if (present !== undefined) {
    if (substitute?.target.path !== present.path) return present;
    const version = { ...present, ...defined({ contents: earlier.contentsOf(present.path, present.commit) }) };
    return aliases.isRejected(path, version) ? throughAlias({ alias: substitute, path: present.path }) : present;
  }
  // A request for a commit gets that commit, even if the version's directory has changed since.
  const served = aliases.withCommit(path, asked);
  if (served !== undefined) return ask(served.path, asked);
  const version = await versionDirectories.ofRevision(path, asked);
  return version === undefined
    ? ask(path, asked)
    : { ...(await ask(version.path, version.revision)), isByVersion: true };
}
