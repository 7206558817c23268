/**
 * Names the content of a directory. A commit is a digest of its files, except that files from the Hub have the Hub's
 * commit, also when they come through another cluster.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { repositoryOfDirectory, snapshotOf } from "../../base/models/hub-layout.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { commitPattern } from "../../base/models/name.ts";
import type { Path } from "../../base/path.ts";
import { Digest } from "../../io/hash/hash.ts";
import { revisionsKeptMax } from "../../namespace/command.ts";
import type { Leadership } from "../leader/leadership.ts";

/** At a site, on a directory that home reads from the Hub: the words `DIGEST=COMMIT`, oldest first, or `none`. */
export const homeCommitsAttribute = "home.commits";

/** At a site, on a directory whose store at home keeps earlier commits. */
export const keepsCommitsAttribute = "home.keepsCommits";

/** Whether the earlier commits of a directory can still be loaded, as those of a registry's tag or a Hub branch can. */
export function keepsCommits(directory: Path, sources: Pick<Leadership, "mountOf" | "namespace">): boolean {
  const { namespace } = sources;
  return (
    sources.mountOf(directory)?.root !== undefined ||
    namespace.find(directory)?.attributes[keepsCommitsAttribute] !== undefined
  );
}

type NamedFile = { readonly path: string; readonly file: FileDescriptor };
type Sources = Pick<Leadership, "mountById"> & { readonly namespace: Pick<Leadership["namespace"], "find"> };

/** `isProvisional`: the directory takes its commits from home, which has not named this content yet. */
export function commitOf(
  directory: Path,
  files: readonly NamedFile[],
  sources: Sources,
): { readonly commit: string; readonly isProvisional?: boolean } {
  const first = files[0]?.file;
  const uri = first === undefined ? "" : (sources.mountById(first.mountId as MountId)?.uri ?? "");
  if (isHubMount({ uri })) return { commit: hubCommitOf(files) ?? digestOf(files) };
  const digest = digestOf(files);
  if (!uri.startsWith("headpond://")) return { commit: digest };
  const noted = sources.namespace.find(directory)?.attributes[homeCommitsAttribute];
  const commit = parseHomeCommits(noted).get(digest) ?? (isInWholeHub(uri, first) ? hubCommitOf(files) : undefined);
  return commit === undefined ? { commit: digest, isProvisional: noted !== undefined } : { commit };
}

/** SHA-1 of the sorted lines `path NUL size NUL etag LF`. */
export function digestOf(files: readonly NamedFile[]): string {
  const digest = new Digest("sha1");
  const lines = files.map(({ path, file }) => `${path}\0${file.sizeBytes}\0${file.etag}\n`).sort();
  for (const line of lines) digest.update(line);
  return digest.hex();
}

/** Whether a file is in a mount of the whole Hub, this cluster's or another's. */
export function isInWholeHub(mountUri: string, file: Pick<FileDescriptor, "key"> | undefined): boolean {
  const [top = ""] = file?.key.split("/", 1) ?? [];
  return /^(?:hf|headpond):\/\//.test(mountUri) && repositoryOfDirectory(top) !== undefined;
}

/** The value of `homeCommitsAttribute` after home has named these digests. Unchanged if nothing is new. */
export function withHomeCommits(
  value: string | undefined,
  named: readonly { readonly listing: string; readonly commit: string }[],
): string {
  const commits = parseHomeCommits(value);
  const wanted = new Map(named.map(({ listing, commit }) => [listing, commit]));
  const all = [...[...commits].filter(([digest]) => !wanted.has(digest)), ...wanted].slice(-revisionsKeptMax);
  return all.map((pair) => pair.join("=")).join(" ") || "none";
}

function parseHomeCommits(value = ""): Map<string, string> {
  const pairs = value.split(" ").map((word) => word.split("="));
  return new Map(pairs.flatMap(([digest = "", commit = ""]) => (commitPattern.test(commit) ? [[digest, commit]] : [])));
}

/** Undefined unless all files are at their own paths in one Hub snapshot. */
function hubCommitOf(files: readonly NamedFile[]): string | undefined {
  const key = files[0]?.file.key ?? "";
  const commit = snapshotOf(`./${key}`)?.commit;
  if (commit === undefined) return undefined;
  const ending = `snapshots/${commit}/`;
  return files.every(({ path, file }) => file.key.endsWith(ending + path)) ? commit : undefined;
}
