/**
 * Separates a model's files from leftovers of tools. A clone has `.git`, with a second copy of the weights and possibly
 * a token; `hf download` leaves metadata and partial files. Loads, revisions, READY, the Hub mirror and eviction all
 * use this rule. An excluded path is still served when a client requests it explicitly.
 */

import { isWeightsName } from "../cluster.ts";

/** Excluded at any depth, as directories or files. */
const toolNames: ReadonlySet<string> = new Set([
  // Version control. A worktree and a submodule have a file of that name.
  ".git",
  ".hg",
  ".svn",
  ".jj",
  // Locks and metadata of Hub clients, hfd and ModelScope.
  ".locks",
  ".no_exist",
  ".huggingface",
  ".hfd",
  ".msc",
  ".mdl",
  ".mv",
  "._____temp",
]);
/** Tool data whose parent directory may also contain model files. */
const toolPaths = /(?:^|\/)(?:\.cache\/huggingface|\.dvc\/(?:cache|tmp)|blobs\/[0-9a-f]{40}(?:[0-9a-f]{24})?)(?:\/|$)/;
const unfinishedEndings: ReadonlySet<string> = new Set([
  "incomplete",
  "downloadInProgress",
  "aria2",
  "partial",
  "crdownload",
]);
/** Excluded only as a suffix of a weights or JSON file name, so `poetry.lock` stays. */
const endingsBesideFiles: ReadonlySet<string> = new Set(["lock", "part", "tmp", "temp", "download"]);
/** Temporary files of rsync: `.model.safetensors.Xy12Zz`. */
const rsyncName = /^\.(.+)\.[A-Za-z0-9]{6}$/;

/** `path` is absolute, or relative to the requested directory. */
export function belongsToModel(path: string): boolean {
  // Fast path for large trees: most paths contain none of these.
  if (path.startsWith(".") || path.includes("/.") || path.includes("blobs/")) {
    if (toolPaths.test(path) || path.split("/").some((name) => toolNames.has(name))) return false;
  }
  const name = path.slice(path.lastIndexOf("/") + 1);
  const dot = name.lastIndexOf(".");
  const ending = name.slice(dot + 1);
  if (unfinishedEndings.has(ending)) return false;
  const whole = endingsBesideFiles.has(ending) ? name.slice(0, dot) : rsyncName.exec(name)?.[1];
  return whole === undefined || !(isWeightsName(whole) || whole.endsWith(".json"));
}
