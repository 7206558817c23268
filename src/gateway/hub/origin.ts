/**
 * Pull-through access to repositories that have no directory in the cluster (client/models/hub-mount.ts), with errors in the
 * Hub's format. Authorization is in verdicts.ts.
 */

import type { Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { HubMount, type HubMountSettings, type HubSnapshot } from "../../client/models/hub-mount.ts";
import type { Logger } from "../../io/logger.ts";
import { asHubAnswers } from "./error.ts";
import { isTrustedPublisher } from "./publishers.ts";
import type { Repository } from "./routes.ts";

export type HubOriginSettings = HubMountSettings;

export class HubOrigin {
  readonly path: Path;
  readonly #mount: HubMount;
  readonly #client: HeadpondClient;
  readonly #logger: Logger;
  #applying: Promise<void> | undefined;

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly settings: HubOriginSettings;
    readonly timeoutMs: number;
    readonly logger: Logger;
  }) {
    this.#mount = new HubMount(parts.client, parts.settings, { timeoutMs: parts.timeoutMs });
    this.path = this.#mount.path;
    this.#client = parts.client;
    this.#logger = parts.logger;
  }

  /** Returns the repository's directory, whether or not it exists. */
  directory(repository: Repository): Path {
    return this.#mount.directory(repository);
  }

  /**
   * Finds a revision's directory, once `admit` has accepted the caller. Throws `RepoNotFound`, `RevisionNotFound`, or the
   * error of the Hub request.
   */
  async snapshot(repository: Repository, revision: string, admit: () => Promise<unknown>): Promise<HubSnapshot> {
    await this.#applySettings();
    try {
      await this.#mount.open(repository);
      await admit();
      return await this.#mount.snapshot(repository, revision);
    } catch (error) {
      throw asHubAnswers(error, repository.name);
    }
  }

  /** Whether the Hub trusts the kernels of this organisation. */
  async isTrustedPublisher(name: string): Promise<boolean> {
    await this.#applySettings();
    return isTrustedPublisher(this.#client, this.#mount, name);
  }

  /** Whether the settings allow the repository, and the Hub is mounted. */
  isOpen(repository: Repository): Promise<boolean> {
    return this.#mount.open(repository).then(
      () => true,
      () => false,
    );
  }

  /** Once per process. Only the first requests wait for it, so that an unreachable Hub does not delay later ones. */
  #applySettings(): Promise<void> {
    this.#applying ??= this.#mount.applySettings().catch((error: unknown) => {
      this.#logger.warn("this worker's hub.endpoint and hub.tokenFile are not in effect: set them on the masters", {
        error,
      });
    });
    return this.#applying;
  }
}
