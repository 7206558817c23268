/**
 * Asks for proof before a sync removes cached files, because a store can list nothing by mistake: a replica that lags, or
 * a volume that is not mounted. The files stay if the store still has one of them, and for a while if it has nothing at
 * all.
 */

import { ignoring } from "../../base/errors.ts";
import { contentKeyOf, type FileStatus } from "../../base/file.ts";
import type { InodeId, MountId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path, parentPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CommandOf } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import { syncPolicy } from "../state/mount-options.ts";
import type { UnderStores } from "../state/under-stores.ts";

/** The search does not pause. In a larger tree, any file stands for the cached ones. */
const rowsMax = 2000;
/** The others have no listings that could be wrong, or have checked them. */
const listedStores = /^(?:s3|gs|az|file|memory):/;

export type RemovalCheckDependencies = {
  readonly namespace: Pick<Namespace, "get" | "find" | "walk" | "mountOf" | "mountWithSecrets">;
  readonly stores: Pick<UnderStores, "of" | "silence">;
  readonly isCached: (content: ReturnType<typeof contentKeyOf>) => boolean;
  /** The version directories that sites have reported. Home may have no copy of them. */
  readonly cachedAtSites: () => readonly Path[];
  readonly emptyStoreMs: number;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class RemovalCheck {
  readonly #deps: RemovalCheckDependencies;
  /** Monotonic times: when each store was first and last found empty. */
  readonly #empty = new Map<MountId, { readonly sinceMs: number; readonly lastMs: number }>();
  /** The paths of the syncs that a user is running. */
  readonly #requested: Path[] = [];

  constructor(dependencies: RemovalCheckDependencies) {
    this.#deps = dependencies;
  }

  /** Until it is disposed of, an empty store is believed at and below `path`. */
  believe(path: Path): Disposable {
    this.#requested.push(path);
    return { [Symbol.dispose]: () => void this.#requested.splice(this.#requested.indexOf(path), 1) };
  }

  /** The command, without its removals if they are in doubt. Throws if the store fails. */
  async checked(command: CommandOf<"sync-end">): Promise<CommandOf<"sync-end">> {
    const { namespace, logger } = this.#deps;
    const directory = namespace.get(command.directoryInodeId as InodeId)?.path;
    const id = directory && namespace.mountOf(directory)?.id;
    const mount = id === undefined ? undefined : namespace.mountWithSecrets(id);
    if (directory === undefined || mount === undefined || !listedStores.test(mount.uri)) return command;
    const file = mount.root === undefined && this.#cachedFile(directory, command.goneNames);
    const doubt = file && (await this.#doubtOf(mount, file));
    if (!doubt) return command;
    logger.warn(`an under store ${doubt}; its cached files stay`, { mount: mount.path, directory });
    return { ...command, goneNames: [] };
  }

  async #doubtOf(mount: MountRow, file: FileStatus): Promise<string | undefined> {
    const { stores, clock, emptyStoreMs } = this.#deps;
    const store = await stores.of(mount);
    const key = keyOf(mount, file.path);
    const entry = await stores.silence
      .ask(mount.id, (signal) => store.head(key, { signal }))
      .catch(ignoring("denied", "not-a-directory"));
    if (entry?.kind === "file") return "has left existing files out of a listing";
    const policy = syncPolicy(mount.options);
    if (policy.kind === "always" || this.#requested.some((path) => isWithin(file.path, path))) return undefined;
    const page = await stores.silence.ask(mount.id, (signal) => store.list("", { limit: 1, signal }));
    if (page.entries.length + page.skipped > 0 || page.next !== undefined) return void this.#empty.delete(mount.id);
    const nowMs = clock.monotonicMs();
    const last = this.#empty.get(mount.id);
    // An earlier doubt may have ended unnoticed.
    const gapMsMax = emptyStoreMs + (policy.kind === "interval" ? 2 * policy.intervalMs : 0);
    const sinceMs = last !== undefined && nowMs - last.lastMs < gapMsMax ? last.sinceMs : nowMs;
    this.#empty.set(mount.id, { sinceMs, lastMs: nowMs });
    return nowMs - sinceMs < emptyStoreMs ? "lists nothing at all" : undefined;
  }

  #cachedFile(directory: Path, names: readonly string[]): FileStatus | undefined {
    const { namespace, isCached, cachedAtSites } = this.#deps;
    const near = new Set(cachedAtSites().filter((each) => isWithin(each, directory) || isWithin(directory, each)));
    const isAtSite = (path: Path | undefined): boolean =>
      near.size > 0 && path !== undefined && (near.has(path) || isAtSite(parentPath(path)));
    let rows = 0;
    for (const path of names.map((name) => joinPath(directory, name))) {
      const top = namespace.find(path);
      for (const page of top?.kind === "directory" ? namespace.walk(path, rowsMax) : [top ? [top] : []]) {
        for (const status of page) {
          const isStored = status.kind === "file" && status.complete && status.mount === top?.mount;
          if (isStored && (++rows > rowsMax || isCached(contentKeyOf(status)) || isAtSite(status.path))) return status;
        }
      }
    }
    return undefined;
  }
}
