/**
 * Journals what the leader has found out about symbolic links of `file://` stores, so that every master and gateway can
 * hide a link from a token or a site (hidden-links.ts).
 */

import { defined } from "../../base/defined.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { movedPath } from "../../base/models/aliases.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Logger } from "../../io/logger.ts";
import type { NotedLink } from "../../namespace/access-rows.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { Proposer } from "./proposer.ts";

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly logger: Logger;
};

const linksAtOnce = 500;

/** Where `path` leads, according to each note on it or on a directory above it. */
export function notedAbove(links: Policy["index"]["links"], path: Path): NotedLink[] {
  return links
    .above(path)
    .map((link) => ({ path, targets: link.targets.map((top) => movedPath(path, link.path, top)) }));
}

export class LinkNotes {
  readonly #deps: Dependencies;
  /** Write scopes that a token is about to get, and the destinations of renames. */
  readonly #expected = new Set<readonly Path[]>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Until the result is disposed of, links that leave one of these paths are noted, and their notes stay. */
  expect(scopes: readonly Path[]): Disposable {
    this.#expected.add(scopes);
    return { [Symbol.dispose]: () => void this.#expected.delete(scopes) };
  }

  isExpected(path: Path): boolean {
    return Iterator.from(this.#expected).some((scopes) => scopes.some((scope) => isWithin(path, scope)));
  }

  /** Whether the link leads out of a token's write scope. */
  leavesScope({ path, targets }: NotedLink): boolean {
    const scopes = [this.#deps.namespace.policy.index.audiences.writeScopeOf(path) ?? [], ...this.#expected].flat();
    return scopes.some((scope) => isWithin(path, scope) && !targets.some((target) => isWithin(target, scope)));
  }

  has({ path, targets }: NotedLink): boolean {
    return isEqual(this.#links.get(path)?.targets, targets);
  }

  /** Like `has`, but the note on a link to a directory also stands for what is behind it. */
  covers({ path, targets }: NotedLink): boolean {
    const isWrong = this.#links.get(path) !== undefined && !this.has({ path, targets });
    return !isWrong && notedAbove(this.#links, path).some((noted) => isEqual(noted.targets, targets));
  }

  /** The paths at and below `path` whose links are still to be checked for a token. */
  uncheckedWithin(path: Path): Path[] {
    return this.#links.within(path).flatMap((link) => (link.uncheckedSinceMs === undefined ? [] : link.path));
  }

  /** Hides the path from the write-scoped tokens that are made from now on. */
  markUnchecked(path: Path): Promise<void> {
    const note = { path, targets: [path], uncheckedSinceMs: this.#deps.proposer.nowMs(), ...this.#links.get(path) };
    return this.#propose({ noteLinks: [note] });
  }

  async markChecked(path: Path): Promise<void> {
    const { targets = [], uncheckedSinceMs } = this.#links.get(path) ?? {};
    if (uncheckedSinceMs === undefined) return;
    await (targets[0] === path ? this.forget(path) : this.#propose({ noteLinks: [{ path, targets }] }));
  }

  /** The links at and below `path` that the grants hide from everybody. */
  lostWithin(path: Path): Path[] {
    const { isOn, index } = this.#deps.namespace.policy;
    return isOn ? index.links.within(path).flatMap((link) => (link.targets.length === 0 ? link.path : [])) : [];
  }

  /** Notes nothing beyond the limit. A link that is not noted is refused if a token may not follow it. */
  async add(links: readonly NotedLink[]): Promise<void> {
    const added = links
      .filter((link) => !this.has(link))
      .map((link) => ({ ...link, ...defined({ uncheckedSinceMs: this.#links.get(link.path)?.uncheckedSinceMs }) }));
    try {
      for (let at = 0; at < added.length; at += linksAtOnce)
        await this.#propose({ noteLinks: added.slice(at, at + linksAtOnce) });
    } catch (error) {
      if (!isHeadpondError(error, "overloaded")) throw error;
      this.#deps.logger.warn("could not note symbolic links", { path: added[0]?.path, error });
    }
  }

  forget(path: Path): Promise<void> {
    return this.#propose({ forgetLinks: [path] });
  }

  get #links(): Policy["index"]["links"] {
    return this.#deps.namespace.policy.index.links;
  }

  async #propose(change: { readonly noteLinks: NotedLink[] } | { readonly forgetLinks: Path[] }): Promise<void> {
    const { proposer } = this.#deps;
    await proposer.propose({ kind: "change-access", ...change, timeMs: proposer.nowMs() });
  }
}

function isEqual(noted: readonly Path[] | undefined, targets: readonly Path[]): boolean {
  return noted?.length === targets.length && noted.every((target, at) => target === targets[at]);
}
