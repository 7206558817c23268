/**
 * Resolves a model's name while no master leads, for volumes and for `run`: to the version that this node last knew under
 * that name, and never one that it knows as rejected. A commit and a version directory mean what they always do.
 */

import { isWithin, type Path, parsePath } from "../path.ts";
import { isOnRejectedList, linkOfRef, snapshotOf, snapshotPath, versionOfPath, versionPath } from "./hub-layout.ts";

/** How long after its last volume or lease a caller can still start the same model while no master leads. */
export const earlierStartMs = 10 * 60_000;

/** What the node's worker has last heard from the masters. */
export type NodeNames = {
  readonly hubRoot: Path;
  /** The directory to which a name below `files/` leads. */
  readonly target: (link: string) => Promise<string | undefined>;
  /** The text of `rejectedListName`, from all cache directories. */
  readonly rejected: () => Promise<string>;
};

export type NodeVersion = { readonly path: Path; readonly directory: string };
type Name = { readonly name: string; readonly revision?: string | undefined };

/**
 * An earlier start lends its permission, but the node's link says what the name means. Returns `earlier` itself if that
 * has not changed, and undefined if the start must wait.
 */
export async function followNodeName(
  { name, revision = "main" }: Name,
  earlier: NodeVersion,
  node: NodeNames,
): Promise<NodeVersion | undefined> {
  const before = versionOfPath(earlier.directory);
  const isFixed = before?.commit === revision || before?.name === `${name}/${revision}`;
  if (before === undefined || isFixed) return earlier;
  const target = (await linkedDirectory({ name, revision }, node)) ?? "";
  const now = versionOfPath(target) ?? before;
  if (now.name === before.name && now.commit === before.commit)
    return (await isRejectedOnNode(earlier, node)) ? undefined : earlier;
  const repository = snapshotOf(earlier.path)?.repository;
  const isSnapshot = repository !== undefined && now.name === before.name;
  const path = parsePath(isSnapshot ? snapshotPath(repository, now.commit) : `${node.hubRoot}/${now.name}`);
  // The earlier permission says nothing about another model.
  if (!isWithin(path, parsePath(repository ?? `${node.hubRoot}/${name}`))) return undefined;
  // The same selection of files has the same subset in each version.
  const directory = target.replace(versionPath(now), () =>
    versionPath({ ...before, name: now.name, commit: now.commit }),
  );
  return (await isRejectedOnNode({ path, directory }, node)) ? undefined : { path, directory };
}

/** An alias or a Hub ref comes before the model's own link, and before a version directory. */
export async function linkedDirectory({ name, revision = "main" }: Name, node: NodeNames): Promise<string | undefined> {
  return (
    (await node.target(linkOfRef(name, revision))) ?? node.target(revision === "main" ? name : `${name}/${revision}`)
  );
}

export async function isRejectedOnNode({ path, directory }: NodeVersion, node: NodeNames): Promise<boolean> {
  return isOnRejectedList(await node.rejected(), path, versionOfPath(directory)?.commit);
}
