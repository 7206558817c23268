/**
 * What belongs to a model. Beside its files a directory holds what tools have left there: a clone has `.git` with a second copy of all
 * weights, and maybe a token in its configuration; `hf download` keeps notes and halves of files. Nobody who asks for the model wants
 * these. Loads, revisions, the READY state, the Hub mirror and eviction all go by this one rule; a path that somebody names himself is
 * served all the same.
 */

import { isWeightsName } from "../cluster.ts";

/** Directories, and files that stand for one: anywhere in a tree. */
const toolNames: ReadonlySet<string> = new Set([
  // Version control. A worktree and a submodule have a file of that name.
  ".git",
  ".hg",
  ".svn",
  ".jj",
  // Downloads: locks and notes of Hub clients, hfd, ModelScope.
  ".locks",
  ".no_exist",
  ".huggingface",
  ".hfd",
  ".msc",
  ".mdl",
  ".mv",
  "._____temp",
]);
/** What shares its directory with things of the model. */
const toolPaths = /(?:^|\/)(?:\.cache\/huggingface|\.dvc\/(?:cache|tmp)|blobs\/[0-9a-f]{40}(?:[0-9a-f]{24})?)(?:\/|$)/;
const unfinishedEndings: ReadonlySet<string> = new Set([
  "incomplete",
  "downloadInProgress",
  "aria2",
  "partial",
  "crdownload",
]);
/** These mean something else behind other names: `poetry.lock`. */
const endingsBesideFiles: ReadonlySet<string> = new Set(["lock", "part", "tmp", "temp", "download"]);
/** `.model.safetensors.Xy12Zz`, as rsync writes. */
const rsyncName = /^\.(.+)\.[A-Za-z0-9]{6}$/;

/** `path`: relative to the directory that was asked for, or absolute. */
export function belongsToModel(path: string): boolean {
  // Most paths have neither, and trees are large.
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
