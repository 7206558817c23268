/** Finds what a rollback or an abort returns to. It goes by contents, because a directory or a tag may have others by now. */

import { type ModelVersion } from "../../base/models/aliases.ts";
import { hasSameContents, isSameOrChanged, withoutContents } from "../../base/models/version-identity.ts";
import { previousOf } from "./commands.ts";
import type { NameLoads } from "./name-loads.ts";
import type { NameState } from "./state.ts";
import { isInStore } from "./versions.ts";

/**
 * Where the contents of a version are now: in its directory, under another name, or in the caches. Otherwise it is its
 * directory as that is now. Undefined if that has what the name is about to leave.
 */
export function locate(version: ModelVersion, state: NameState, loads: NameLoads): ModelVersion | undefined {
  const { series, serving } = state;
  const present = loads.presentOf(version, series);
  if (version.path === series || (present !== undefined && hasSameContents(present, version))) return version;
  const twin = twinOf(version, state, loads);
  if (twin !== undefined) return twin;
  if (loads.views(version, series).some((view) => !view.version.isCurrent && isInStore(view.version))) return version;
  return present && serving && hasSameContents(present, serving) ? undefined : withoutContents(version);
}

export function rollbackTarget(
  state: NameState,
  isRejected: (version: ModelVersion) => boolean,
  loads: NameLoads,
): ModelVersion | undefined {
  const { serving, history, series } = state;
  const previous = previousOf(state, (each) => isRejected(each) || (each !== serving && !locate(each, state, loads)));
  if (serving === undefined || previous === serving) return previous;
  // A tag such as `1.2` has moved, and `1.2.0` still has what it meant.
  const { from, to } =
    history.findLast((step) => step.from !== undefined && !hasSameContents(step.from, serving)) ?? {};
  const moved = from && isSameOrChanged(from, to, series) ? twinOf(from, state, loads) : undefined;
  return moved !== undefined && !isRejected(moved) ? moved : previous && locate(previous, state, loads);
}

function twinOf(version: ModelVersion, { series }: NameState, loads: NameLoads): ModelVersion | undefined {
  const twin = loads
    .ofModel(series)
    .flatMap(({ versions }) => versions)
    .findLast((each) => each.isCurrent && each.path !== version.path && hasSameContents(each, version));
  return twin && { ...version, path: twin.path, commit: twin.commit };
}
