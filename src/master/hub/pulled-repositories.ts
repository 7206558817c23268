/**
 * Finds the repositories that callers pull through: the children of a mount of the whole Hub, and of another cluster's
 * at `hub.path`. A mount of one repository is an administrator's choice, and is not among them.
 */

import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { wholeHubUri } from "../../base/models/hub-settings.ts";
import { isWithin, joinPath, type Path } from "../../base/path.ts";
import type { MountRow } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { MountedRepository } from "./records.ts";

const pageRows = 500;

type Root = { readonly mount: MountRow; readonly path: Path; readonly nested: readonly Path[] };

export class PulledRepositories {
  readonly #leadership: Pick<Leadership, "mounts" | "mountOf" | "namespace">;
  readonly #hubPath: Path;
  #known: { readonly mounts: readonly MountRow[]; readonly roots: readonly Root[] } | undefined;

  constructor(leadership: Pick<Leadership, "mounts" | "mountOf" | "namespace">, hubPath: Path) {
    this.#leadership = leadership;
    this.#hubPath = hubPath;
  }

  get hasAny(): boolean {
    return this.#roots().length > 0;
  }

  /** The repository at or above a normalized path, or the one that an alias such as `models--a--b@prod` belongs to. */
  at(path: string): MountedRepository | undefined {
    for (const root of this.#roots()) {
      const prefix = root.path === "/" ? "/" : `${root.path}/`;
      if (!path.startsWith(prefix) || root.nested.some((other) => isWithin(path as Path, other))) continue;
      const [name = ""] = path.slice(prefix.length).split(/[/@]/, 1);
      if (repositoryOfDirectory(name) !== undefined) return { mountId: root.mount.id, path: joinPath(root.path, name) };
    }
    return undefined;
  }

  /** The directories at or below `path` whose children are repositories. */
  rootsWithin(path: Path): Path[] {
    return this.#roots().flatMap((root) => (isWithin(root.path, path) ? [root.path] : []));
  }

  /** Those strictly below `path` that the namespace knows. */
  *below(path: Path): Generator<MountedRepository> {
    const { namespace } = this.#leadership;
    for (const root of this.rootsWithin(path)) {
      if (namespace.find(root) === undefined) continue;
      for (const page of namespace.children(root, { limit: pageRows }))
        yield* page.flatMap((child) => this.at(child.path) ?? []);
    }
  }

  #roots(): readonly Root[] {
    const mounts = this.#leadership.mounts();
    if (this.#known?.mounts === mounts) return this.#known.roots;
    const remote = this.#leadership.mountOf(this.#hubPath);
    const roots = [
      ...mounts.filter(({ uri }) => uri === wholeHubUri).map((mount) => ({ mount, path: mount.path })),
      ...(remote?.uri.startsWith("headpond://") === true ? [{ mount: remote, path: this.#hubPath }] : []),
    ].map((root) => ({
      ...root,
      nested: mounts.flatMap(({ id, path }) => (id !== root.mount.id && isWithin(path, root.path) ? [path] : [])),
    }));
    this.#known = { mounts, roots };
    return roots;
  }
}
