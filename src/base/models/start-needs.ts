/** Finds the files of a model that a start cannot do without, given its selection. Pure. */

import { isHeadpondError } from "../errors.ts";
import { folderOf } from "../path.ts";
import { isNeeded, rolesOf } from "./file-roles.ts";
import type { Needs } from "./inspection.ts";
import { selectFiles } from "./selection.ts";
import type { FileSelection } from "./selection-schema.ts";
import { chooseWeights } from "./weight-formats.ts";

/** If the selection names no format, an engine would load what `auto` chooses among its files. */
export function needsOf(names: readonly string[], selection: FileSelection = {}): Omit<Needs, "reads"> {
  const { weights, ...patterns } = selection;
  // Beside a format, `include` only adds files.
  const limits = weights === undefined ? patterns : { exclude: patterns.exclude ?? [] };
  const isWanted = (name: string): boolean => selectFiles([name], limits).length > 0;
  try {
    const selected = selectFiles(names, selection);
    return {
      chosen: new Set(weights === undefined ? chooseWeights(selected, { format: "auto" }) : selected),
      isWanted,
    };
  } catch (error) {
    // The start itself reports that the model has no such weights.
    if (isHeadpondError(error, "not-found")) return { chosen: new Set(), isWanted };
    throw error;
  }
}

/** Describes the first of these links whose file a start needs. One such as `best` or `data` is taken for a directory. */
export function missingBehindLink(
  names: readonly string[],
  links: readonly string[],
  selection: FileSelection | undefined,
): string | undefined {
  if (links.length === 0) return undefined;
  const all = [...names, ...links];
  const roles = rolesOf(new Map(all.map((name) => [name, 0])));
  const { chosen } = needsOf(all, selection);
  const link = links.find(
    (name) => chosen.has(name) && isNeeded(roles.get(name)) && name.includes(".", folderOf(name).length),
  );
  const remedy =
    "replace it with a copy, let the mount and all its readers reach the target, or leave it out with --exclude";
  return link && `${link} is a symbolic link that cannot be followed: ${remedy}`;
}
