/**
 * Pull-through access to repositories that have no directory in the cluster (client/hub-mount.ts), with errors in the
 * Hub's format. Authorization is in callers.ts.
 */

import type { Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { HubMount, type HubMountSettings, type HubSnapshot } from "../../client/hub-mount.ts";
import { asHubAnswers } from "./error.ts";
import type { Repository } from "./routes.ts";

export type HubOriginSettings = HubMountSettings;

export class HubOrigin {
  readonly path: Path;
  readonly #mount: HubMount;

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly settings: HubOriginSettings;
    readonly timeoutMs: number;
  }) {
    this.#mount = new HubMount(parts.client, parts.settings, { timeoutMs: parts.timeoutMs });
    this.path = this.#mount.path;
  }

  /** Returns the repository's directory, whether or not it exists. */
  directory(repository: Repository): Path {
    return this.#mount.directory(repository);
  }

  /** Finds a revision's directory. Throws `RepoNotFound`, `RevisionNotFound`, or the error of the Hub request. */
  async snapshot(repository: Repository, revision: string): Promise<HubSnapshot> {
    try {
      return await this.#mount.snapshot(repository, revision);
    } catch (error) {
      throw asHubAnswers(error, repository.name);
    }
  }
}
