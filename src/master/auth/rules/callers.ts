/** The checks of a caller's permissions that rules of several subjects share. */

import type { Right } from "../../../base/auth/access.ts";
import { rootPath } from "../../../base/path.ts";
import { hiddenLink } from "../../../base/symlinks.ts";
import type { Requester } from "../access.ts";
import type { Check } from "./rule.ts";

type OnPath = { readonly path: string };

/** Includes anonymous callers, which need to find the masters and learn their own identity. */
export const anyone: Check<unknown> = { allows: () => true, names: () => "" };
/** Any caller with at least one grant. All get the same reply. */
export const member: Check<unknown> = {
  allows: ({ caller, grants }) => caller.isPart || grants.length > 0,
  names: () => "use this cluster",
};
/** A master or a worker. */
export const node: Check<unknown> = {
  allows: ({ caller }) => caller.isPart,
  names: () => "call methods reserved for masters and workers",
};
export const administrator: Check<unknown> = {
  allows: (requester) => requester.may("admin", rootPath),
  names: () => "admin /",
};

export function to(right: Right): Check<OnPath> {
  return { allows: (requester, { path }) => requester.may(right, path), names: ({ path }) => `${right} ${path}` };
}

/** For a request that gives the caller a model's directory, in which no file can be left out. */
export function requireNoHiddenLink(requester: Requester, path: string): void {
  const link = requester.hiddenWithin(path);
  if (link !== undefined) throw hiddenLink(link);
}

/** A caller that may read the path, or something below it. */
export const seen: Check<OnPath> = {
  allows: (requester, { path }) => requester.sees(path),
  names: ({ path }) => `read ${path}`,
};
