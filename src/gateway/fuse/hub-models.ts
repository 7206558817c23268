/**
 * The names that a tree shows beside the directories of the Hub root: revisions, repositories of a Hub client cache at
 * the root, and those from the Hub that the cluster already knows and the mount may see. Other names are never sent to
 * the Hub, since programs look up arbitrary ones. client/models/resolve.ts decides what a name means.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { ignoring, isHeadpondError } from "../../base/errors.ts";
import { getOrRequest } from "../../base/maps.ts";
import { directoryOfRepository, repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { isRepositoryNamePart } from "../../base/models/hub-uri.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { usable } from "../../base/models/published-files.ts";
import { baseName, joinPath, type Path } from "../../base/path.ts";
import { HubMount, statIfExists } from "../../client/models/hub-mount.ts";
import { type FoundRevision, ModelResolver, statOfName } from "../../client/models/resolve.ts";
import type { Clock } from "../../io/clock.ts";
import type { MountAccess } from "./tree.ts";

/** Repositories of the Hub that a tree lists. */
export const hubModelsMax = 10_000;

export class HubModels {
  readonly #access: MountAccess;
  readonly #hubRoot: Path;
  /** By organisation. */
  readonly #names: BoundedMap<string, Promise<readonly string[]>>;
  readonly #mount = new BoundedMap<"", Promise<HubMount>>({ entriesMax: 1 });

  constructor(parts: { readonly access: MountAccess; readonly hubRoot: Path; readonly clock: Clock; cacheMs: number }) {
    this.#access = parts.access;
    this.#hubRoot = parts.hubRoot;
    const expiry = { afterMs: parts.cacheMs, nowMs: () => parts.clock.monotonicMs() };
    this.#names = new BoundedMap({ entriesMax: hubModelsMax, expiry });
  }

  /** As `org/name`: all, or those of one organisation. Includes names that a directory of the Hub root takes. */
  names(organisation = ""): Promise<readonly string[]> {
    return getOrRequest(this.#names, organisation, () => this.#list(organisation, hubModelsMax));
  }

  /** `""` stands for any organisation. */
  async hasOrganisation(organisation: string): Promise<boolean> {
    return (
      (organisation === "" || isRepositoryNamePart(organisation)) && (await this.#list(organisation, 1)).length > 0
    );
  }

  /** Asks neither the Hub nor a store for its files. A directory takes the name, also if the mount may not see it. */
  async has(name: string): Promise<boolean> {
    if (!name.split("/").every(isRepositoryNamePart)) return false;
    const known = await Promise.all((await this.#caches()).map((cache) => this.#isIn(cache, name)));
    if (!known.includes(true)) return false;
    return (await statOfName(this.#access.client, joinPath(this.#hubRoot, name), {})) === "no-repository";
  }

  /** Undefined if there is no such repository or revision. Throws `denied` if the mount may not read it. */
  async find(name: string, revision: string): Promise<FoundRevision | undefined> {
    const [mount, caller] = await Promise.all([this.#hub(), this.#access.caller()]);
    const resolver = new ModelResolver({
      client: this.#access.client,
      rootOf: () => this.#hubRoot,
      hub: {
        directory: (repository) => mount.directory(repository),
        snapshot: async (repository, asked) =>
          (await this.#isIn(mount.path, name)) ? mount.find(repository, asked) : undefined,
      },
    });
    const found = await resolver.find({ kind: "model", name }, revision).catch(ignoring("not-found", "invalid"));
    if (found === undefined) return undefined;
    caller.require("read", found.listed?.path ?? found.path);
    return found;
  }

  async files({ listed, path }: FoundRevision): Promise<Revision> {
    return usable(listed ?? (await this.#access.client.revision(path)));
  }

  /** All aliases of the repositories from the Hub, as `org/name@alias`. */
  async aliases(): Promise<string[]> {
    if ((await this.names()).length === 0) return [];
    const aliases = await this.#access.client.aliases.list({ path: (await this.#hub()).path, historyMax: 0 });
    return aliases.flatMap(({ path }) => {
      const [directory = "", alias] = baseName(path).split("@");
      const repository = repositoryOfDirectory(directory);
      return repository?.kind === "model" ? `${repository.name}@${alias}` : [];
    });
  }

  /** Whether the cluster knows the repository in a directory with the layout of a Hub client cache. */
  async #isIn(cache: Path, name: string): Promise<boolean> {
    const { client } = await this.#access.caller();
    const path = `${cache}/${directoryOfRepository({ kind: "model", name })}`;
    const status = await statIfExists(client, path, cache === this.#hubRoot ? {} : { consistency: "local" }).catch(
      ignoring("denied"),
    );
    return status !== undefined;
  }

  /** Lists only the range of names that belongs to the organisation. */
  async #list(organisation: string, limit: number): Promise<string[]> {
    const { client } = await this.#access.caller();
    const prefix = directoryOfRepository({ kind: "model", name: organisation === "" ? "" : `${organisation}/` });
    const names = new Set<string>();
    for (const cache of await this.#caches()) {
      try {
        for await (const row of client.list(cache, { afterName: prefix, limit })) {
          if (!baseName(row.path).startsWith(prefix)) break;
          const repository = repositoryOfDirectory(baseName(row.path));
          if (repository !== undefined) names.add(repository.name);
        }
      } catch (error) {
        if (!isHeadpondError(error, "not-found", "denied")) throw error;
      }
    }
    return [...names];
  }

  async #caches(): Promise<readonly Path[]> {
    return [this.#hubRoot, (await this.#hub()).path];
  }

  #hub(): Promise<HubMount> {
    const { client } = this.#access;
    return getOrRequest(this.#mount, "", async () => {
      return new HubMount(client, { ...hubSettingsDefault, ...(await client.serverInfo()).hub }, {});
    });
  }
}
