/**
 * The models from the Hub that a tree shows beside those of the Hub root: the repositories that the cluster already
 * knows and that the mount may see. Other names are never sent to the Hub, since programs look up arbitrary ones.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { baseName, joinPath, type Path } from "../../base/path.ts";
import { HubMount, type HubSnapshot, statIfExists } from "../../client/models/hub-mount.ts";
import type { Clock } from "../../io/clock.ts";
import { cached } from "./cached.ts";
import type { MountAccess } from "./tree.ts";

/** Repositories of the Hub that a tree shows. */
export const hubModelsMax = 10_000;

export class HubModels {
  readonly #access: MountAccess;
  readonly #hubRoot: Path;
  readonly #names: BoundedMap<"", Promise<ReadonlySet<string>>>;
  readonly #mount = new BoundedMap<"", Promise<HubMount>>({ entriesMax: 1 });

  constructor(parts: { readonly access: MountAccess; readonly hubRoot: Path; readonly clock: Clock; cacheMs: number }) {
    this.#access = parts.access;
    this.#hubRoot = parts.hubRoot;
    const expiry = { afterMs: parts.cacheMs, nowMs: () => parts.clock.monotonicMs() };
    this.#names = new BoundedMap({ entriesMax: 1, expiry });
  }

  /** As `org/name`. Includes names that the Hub root takes. */
  names(): Promise<ReadonlySet<string>> {
    return cached(this.#names, "", async () => {
      const [{ path }, { client }] = await Promise.all([this.#hub(), this.#access.caller()]);
      const names = new Set<string>();
      try {
        for await (const row of client.list(path, { limit: hubModelsMax })) {
          const repository = repositoryOfDirectory(baseName(row.path));
          if (repository?.kind === "model") names.add(repository.name);
        }
      } catch (error) {
        if (!isHeadpondError(error, "not-found", "denied")) throw error;
      }
      return names;
    });
  }

  /** A directory below the Hub root takes the name, also if the mount may not see it. */
  async has(name: string): Promise<boolean> {
    if (!(await this.names()).has(name)) return false;
    return (await statIfExists(this.#access.client, joinPath(this.#hubRoot, name), {})) === undefined;
  }

  /** `revision` is a branch, tag, commit or alias. */
  async snapshot(name: string, revision: string): Promise<HubSnapshot | undefined> {
    return (await this.has(name)) ? (await this.#hub()).find({ kind: "model", name }, revision) : undefined;
  }

  /** All aliases of the repositories, as `org/name@alias`. */
  async aliases(): Promise<string[]> {
    if ((await this.names()).size === 0) return [];
    const aliases = await this.#access.client.aliases.list({ path: (await this.#hub()).path, historyMax: 0 });
    return aliases.flatMap(({ path }) => {
      const [directory = "", alias] = baseName(path).split("@");
      const repository = repositoryOfDirectory(directory);
      return repository?.kind === "model" ? `${repository.name}@${alias}` : [];
    });
  }

  #hub(): Promise<HubMount> {
    const { client } = this.#access;
    return cached(this.#mount, "", async () => {
      return new HubMount(client, { ...hubSettingsDefault, ...(await client.serverInfo()).hub }, {});
    });
  }
}
