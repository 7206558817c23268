/** Lets the search and the filters take the names of models that the CLI takes, besides parts of any text. */

import { splitAlias } from "../../base/models/aliases.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { optional, type Visit } from "./view.ts";

export type Filter = {
  readonly term: string;
  /** The paths that the term stands for as a name. */
  readonly named: ReadonlySet<string>;
  /** Whether a text contains the term, ignoring case, or is a path at or below a named one. */
  readonly matches: (...texts: readonly (string | undefined)[]) => boolean;
};

/** The filter in the parameter `q`. A model's path also matches by its label. */
export async function filterOf(visit: Visit): Promise<Filter> {
  const term = visit.query.get("q")?.trim() ?? "";
  const named = new Set(term === "" ? [] : await optional(() => visit.briefly(pathsNamed(visit, term))));
  const isNamed = (text: string): boolean =>
    named.has(text) || (text.lastIndexOf("/") > 0 && isNamed(text.slice(0, text.lastIndexOf("/"))));
  const isMatch = (text: string): boolean =>
    [text, versionLabel(text)].some((each) => each.toLowerCase().includes(term.toLowerCase())) || isNamed(text);
  return { term, named, matches: (...texts) => texts.some((text) => text !== undefined && isMatch(text)) };
}

/** The models that match, the cached ones first. */
export async function modelsMatching({ api, context }: Visit, filter: Filter, on: { worker?: string } = {}) {
  const [only, another] = filter.named;
  if (only === undefined) return (await api.modelPaths({ search: filter.term, ...on }, context)).paths;
  const paths = (await api.modelPaths(on, context)).paths.filter((path) => filter.matches(path));
  if (paths.length > 0 || another !== undefined || on.worker !== undefined) return paths;
  // An old version is listed only while it is cached.
  return (await api.modelSummaries({ paths: [only] }, context)).models.map(({ path }) => path);
}

/** One word, such as `prod`, means that alias of every model. */
async function pathsNamed({ api, context, resolve }: Visit, term: string): Promise<string[]> {
  if (/^@?[^/@]+$/.test(term)) {
    const { aliases } = await api.aliases({ historyMax: 0 }, context);
    const name = term.replace(/^@/, "");
    return aliases.filter(({ path }) => splitAlias(path).name === name).map(({ target }) => target.path);
  }
  const { path } = await resolve(term, "versions");
  const { status } = await api.stat({ path, consistency: "local" }, context);
  return [status.target ?? path];
}
