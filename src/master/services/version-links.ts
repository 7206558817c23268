/**
 * Finds the versions of a model that a symbolic link leads to or through: links in a `file://` store, and links in the
 * namespace. `of` searches the model's whole directory and the entries beside it, and `passedBy` one version of any model.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { ignoring } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { entriesPassed, type LinkUse } from "../../base/symlinks.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Model } from "../models/unit-scan.ts";
import { restAfter } from "../state/loop.ts";
import type { UnderStores } from "../state/under-stores.ts";

/** One link for each version that has any, by the version's name. */
type Links = ReadonlyMap<string, string>;

/** A search that takes longer is not repeated for every request. */
const quickSearchMs = 250;
/** With fewer versions, a search is always repeated. */
const fewVersionsMax = 256;
const searchedMax = 100_000;
const pageRows = 200;

export type VersionLinksDependencies = {
  readonly leadership: Leadership;
  readonly files: Pick<TreeFiles, "forEach">;
  readonly stores: Pick<UnderStores, "of">;
};

class TermState {
  readonly running = new SingleFlight<Path, Links>();
  readonly recent = new BoundedMap<Path, { readonly links: Links; readonly untilMs: number }>({ entriesMax: 16 });
  /** By the model that is pruned and the commit that was searched. A link that changes gives another commit. */
  readonly passed: BoundedMap<string, { readonly path: Path; readonly entries: readonly string[] }>;

  constructor({ namespace }: Leadership) {
    this.passed = new BoundedMap({
      entriesMax: searchedMax,
      isObsolete: (_, { path }) => namespace.find(path) === undefined,
    });
  }
}

export class VersionLinks {
  readonly #deps: VersionLinksDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: VersionLinksDependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.leadership.terms.local(() => new TermState(dependencies.leadership));
  }

  /** Returns a lookup by version name. The `newest` versions are searched now, even if a slow search is reused. */
  async of(series: Path, newest: readonly string[], signal: AbortSignal) {
    const all = await untilAborted(this.#whole(series), signal);
    const fresh = await this.#search(series, newest, signal);
    return (name: string): string | undefined => fresh.get(name) ?? all.get(name);
  }

  /** The entries of `series` without which a file of `model` would break. */
  async passedBy(model: Model, series: Path, signal: AbortSignal): Promise<readonly string[]> {
    const { leadership, stores, files } = this.#deps;
    const { namespace } = leadership;
    const from = leadership.mountOf(model.path);
    const to = leadership.mountOf(series);
    if (from === undefined || to === undefined) return [];
    if (isWorkerStorage(from)) {
      const links: FileStatus[] = [];
      const collect = (status: FileStatus): void => void (status.linkTarget !== undefined && links.push(status));
      await files.forEach(model.path, collect, signal).catch(ignoring("not-found"));
      const passed = await Promise.all(
        links.map(async ({ path, linkTarget = "" }) =>
          // An absolute target begins with a client's mount point.
          linkTarget.startsWith("/")
            ? linkTarget.split("/").filter((_, i, names) => names[i - 1] === baseName(series))
            : [...(await entriesPassed(series, path, async (at) => namespace.find(at as Path)?.linkTarget))],
        ),
      );
      return passed.flat();
    }
    const target = await stores.of(to);
    if (target.entriesPassed === undefined) return [];
    const key = `${series} ${model.commit} ${model.path}`;
    const known = this.#state().passed.get(key);
    if (known !== undefined) return known.entries;
    const source = await stores.of(from);
    const paths = model.files.flatMap(({ key: file, mountId }) =>
      mountId === from.id ? (source.localPath?.(file) ?? []) : [],
    );
    const entries = await target.entriesPassed(keyOf(to, series), paths, { signal });
    this.#state().passed.set(key, { path: model.path, entries });
    return entries;
  }

  /** Outlives a request that times out, so that the next one finds the result. */
  async #whole(series: Path): Promise<Links> {
    const { clock, terms, namespace } = this.#deps.leadership;
    const { running, recent } = this.#state();
    const known = recent.get(series);
    const beganMs = clock.monotonicMs();
    if (known !== undefined && beganMs < known.untilMs) return known.links;
    return running.run(series, async () => {
      const links = await this.#search(series, undefined, terms.current.signal);
      const costMs = clock.monotonicMs() - beganMs;
      if (costMs > quickSearchMs && (namespace.find(series)?.childCount ?? 0) > fewVersionsMax) {
        recent.set(series, { links, untilMs: clock.monotonicMs() + restAfter(costMs, "mostly-io") });
      }
      return links;
    });
  }

  async #search(series: Path, only: readonly string[] | undefined, signal: AbortSignal): Promise<Links> {
    const { leadership, stores } = this.#deps;
    const mount = leadership.mountOf(series);
    const inStore = mount && (await (await stores.of(mount)).findLinks?.(keyOf(mount, series), { only, signal }));
    const uses = [...(inStore ?? []), ...(await this.#inNamespace(series, only, signal))];
    return new Map(uses.flatMap(({ link, entry }) => (link.split("/")[0] === entry ? [] : [[entry, link] as const])));
  }

  async #inNamespace(series: Path, only: readonly string[] | undefined, signal: AbortSignal): Promise<LinkUse[]> {
    const { leadership, files } = this.#deps;
    const { namespace } = leadership;
    const links: FileStatus[] = [];
    const collect = (status: FileStatus): void => void (status.linkTarget !== undefined && links.push(status));
    for (const root of only?.map((name) => joinPath(series, name)) ?? [series]) {
      await files.forEach(root, collect, signal).catch(ignoring("not-found"));
    }
    const parent = only === undefined ? parentPath(series) : undefined;
    for (const page of parent === undefined ? [] : namespace.children(parent, { limit: pageRows })) {
      page.forEach(collect);
      await leadership.clock.nextTurn();
    }
    const uses: LinkUse[] = [];
    for (const { path, linkTarget = "" } of links) {
      const link = isWithin(path, series) ? relativePath(path, series) : `../${baseName(path)}`;
      // An absolute target begins with a client's mount point, so any of its names may be the version.
      const entries = linkTarget.startsWith("/")
        ? linkTarget.split("/")
        : await entriesPassed(series, link, async (at) => namespace.find(at as Path)?.linkTarget);
      for (const entry of entries) uses.push({ link, entry });
    }
    return uses;
  }
}
