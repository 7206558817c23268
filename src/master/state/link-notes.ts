/**
 * Journals what the leader has found out about symbolic links of `file://` stores, so that every master and gateway can
 * hide a link from a token (hidden-links.ts), and a start can say which files it lacks.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Logger } from "../../io/logger.ts";
import type { NotedLink } from "../../namespace/access-rows.ts";
import { customersLevel } from "../../namespace/feature-level.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "./proposer.ts";

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy" | "featureLevel">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly logger: Logger;
};

const linksAtOnce = 500;

export class LinkNotes {
  readonly #deps: Dependencies;
  /** Write scopes that a token is about to get. */
  readonly #expected = new Set<readonly Path[]>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get isSupported(): boolean {
    return this.#deps.namespace.featureLevel >= customersLevel;
  }

  /** Until the result is disposed of, links that leave one of these paths are noted. */
  expect(scopes: readonly Path[]): Disposable {
    this.#expected.add(scopes);
    return { [Symbol.dispose]: () => void this.#expected.delete(scopes) };
  }

  /** Whether the link leads out of a token's write scope. */
  leavesScope({ path, targets }: NotedLink): boolean {
    const scopes = [this.#deps.namespace.policy.index.audiences.writeScopeOf(path) ?? [], ...this.#expected].flat();
    return scopes.some((scope) => isWithin(path, scope) && !targets.some((target) => isWithin(target, scope)));
  }

  has({ path, targets }: NotedLink): boolean {
    const noted = this.#deps.namespace.policy.index.links.get(path)?.targets;
    return noted?.length === targets.length && noted.every((target, at) => target === targets[at]);
  }

  /** The links at and below `path` that the grants hide from everybody. */
  lostWithin(path: Path): Path[] {
    const { isOn, index } = this.#deps.namespace.policy;
    return isOn ? index.links.within(path).flatMap((link) => (link.targets.length === 0 ? link.path : [])) : [];
  }

  /** Notes nothing beyond the limit. A link that is not noted is refused if a token may not follow it. */
  async add(links: readonly NotedLink[]): Promise<void> {
    const added = links.filter((link) => !this.has(link));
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

  async #propose(change: { readonly noteLinks: NotedLink[] } | { readonly forgetLinks: Path[] }): Promise<void> {
    const { proposer } = this.#deps;
    if (this.isSupported) await proposer.propose({ kind: "change-access", ...change, timeMs: proposer.nowMs() });
  }
}
