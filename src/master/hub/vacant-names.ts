/**
 * Tells a reader of a Hub repository whether the cluster has nothing of that name, so that the name means the Hub's
 * (client/models/resolve.ts). The caller need not have a grant on the place where it would be. It learns no more than
 * the Hub mirror shows it: there is an answer only for a repository and a revision that the Hub has.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { directoryOfRepository, refPath, repositoryOfDirectory, snapshotOf } from "../../base/models/hub-layout.ts";
import { type HubSettings, hubRootsDefault } from "../../base/models/hub-settings.ts";
import { commitPattern } from "../../base/models/name.ts";
import { baseName, type Path, parentPath, parsePath } from "../../base/path.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { Organizations } from "./organizations.ts";

type Dependencies = {
  readonly leadership: Pick<Leadership, "statFresh">;
  readonly hasAlias: (path: Path) => boolean;
  /** Throws if a mount that may have the directory is missing. */
  readonly requireMounted: (path: Path) => void;
  readonly organizations: Pick<Organizations, "reserves">;
  readonly settings: HubSettings;
};

export class VacantNames {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The directory that would hide this revision of the Hub's snapshot, if neither it nor an alias does. */
  async directoryOf(snapshot: Path, revision: string): Promise<Path | undefined> {
    const { settings, hasAlias } = this.#deps;
    const onHub = parsePath(snapshotOf(snapshot)?.repository ?? "/");
    const repository = parentPath(onHub) === parsePath(settings.path) && repositoryOfDirectory(baseName(onHub));
    if (!repository || !(await this.#exists(snapshot))) return undefined;
    const root = { ...hubRootsDefault, model: settings.root }[repository.kind];
    const directory = parsePath(`${root}/${repository.name}`);
    if (revision !== "main" && !commitPattern.test(revision)) {
      const isOnHub = hasAlias(parsePath(`${onHub}@${revision}`)) || (await this.#exists(refPath(onHub, revision)));
      if (!isOnHub || hasAlias(parsePath(`${directory}@${revision}`))) return undefined;
    }
    this.#deps.requireMounted(directory);
    if (await this.#deps.organizations.reserves(directory, true)) return undefined;
    const places = [directory, `${root}/${directoryOfRepository(repository)}`];
    return (await Promise.all(places.map((place) => this.#exists(place)))).includes(true) ? undefined : directory;
  }

  async #exists(path: string): Promise<boolean> {
    try {
      await this.#deps.leadership.statFresh(parsePath(path));
      return true;
    } catch (error) {
      if (isHeadpondError(error, "not-found", "not-a-directory")) return false;
      throw error;
    }
  }
}
