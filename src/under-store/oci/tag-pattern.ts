/** Maps the tags that match a pattern such as `*`, `v2.*` or `*-fp8` to the names of version directories, and back. */

import { isVersionName } from "../../base/models/version-names.ts";
import { isTag } from "./reference.ts";

/** The tag itself, or else the part that `*` stands for. Undefined if neither is a version's name, as for `latest`. */
export function versionOfTag(pattern: string, tag: string): string | undefined {
  const [prefix = "", suffix = ""] = pattern.split("*");
  if (!isTag(tag) || !tag.startsWith(prefix) || !tag.slice(prefix.length).endsWith(suffix)) return undefined;
  return [tag, tag.slice(prefix.length, tag.length - suffix.length)].find(isVersionName);
}

export function tagOfVersion(pattern: string, name: string): string | undefined {
  return [name, pattern.replace("*", () => name)].find((tag) => versionOfTag(pattern, tag) === name);
}
