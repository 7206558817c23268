/**
 * Asks for proof before a sync removes files that are in use, because an absence can be a fault: a replica that lags, a
 * file system that is not mounted, or a home that has lost a mount. No time makes such an absence true, but `fs sync` does.
 */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import { contentKeyOf, type FileStatus } from "../../base/file.ts";
import type { InodeId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path, parentPath, parsePath, pathsOverlap } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import type { RecentStoreRequests } from "../../base/status/store-requests.ts";
import type { Logger } from "../../io/logger.ts";
import type { CommandOf } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import { isClusterUri } from "../../under-store/cluster/uri.ts";
import { syncPolicy } from "../state/mount-options.ts";
import type { UnderStores } from "../state/under-stores.ts";

/** On a cached directory of another cluster: the key of the mount that supplied it there, unless that is the root's. */
export const supplierAttribute = "home.mount";

/** The search does not pause. In a larger tree, any file stands for those in use. */
const rowsMax = 2000;
const pageRows = 100;
/** The others have no listings that could be wrong, or have checked them. */
const listedStores = /^(?:s3|gs|az|file|memory):/;

export type RemovalCheckDependencies = {
  readonly namespace: Pick<Namespace, "get" | "find" | "walk" | "revisions" | "mountOf" | "mountWithSecrets">;
  readonly stores: Pick<UnderStores, "of" | "silence">;
  readonly isCached: (content: ReturnType<typeof contentKeyOf>) => boolean;
  /** The version directories that sites have reported. Home may have no copy of them. */
  readonly cachedAtSites: () => readonly Path[];
  /** Whether the path comes from this site's home, and a restore holds that. Throws if home does not answer. */
  readonly isHomeRestored: (path: Path) => Promise<boolean>;
  /** Counts a request and its failure, for `doctor`. */
  readonly measure: RecentStoreRequests["measure"];
  readonly logger: Logger;
};

/** The absence of everything at, above or below `paths` is not believed. `reason` completes "the store ...". */
type Doubt = { readonly reason: string; readonly paths: readonly Path[] };

export class RemovalCheck {
  readonly #deps: RemovalCheckDependencies;
  /** The paths of the syncs that a user is running. */
  readonly #requested: Path[] = [];

  constructor(dependencies: RemovalCheckDependencies) {
    this.#deps = dependencies;
  }

  /** Until it is disposed of, absences are believed at and below `path`. */
  believe(path: Path): Disposable {
    this.#requested.push(path);
    return { [Symbol.dispose]: () => void this.#requested.splice(this.#requested.indexOf(path), 1) };
  }

  /** The command, without the removals that are in doubt. Throws if the store fails, or is wholly empty. */
  async checked(command: CommandOf<"sync-end">): Promise<CommandOf<"sync-end">> {
    const { namespace, stores, logger } = this.#deps;
    const directory = namespace.get(command.directoryInodeId as InodeId)?.path;
    const id = directory && namespace.mountOf(directory)?.id;
    const mount = id === undefined ? undefined : namespace.mountWithSecrets(id);
    if (directory === undefined || mount === undefined || mount.root !== undefined) return command;
    const files = this.#filesInUse(directory, command.goneNames);
    const doubt = await (isClusterUri(mount.uri)
      ? this.#doubtOfCluster(mount, files)
      : this.#doubtOfStore(mount, files));
    if (doubt === undefined) return command;
    logger.warn(`an under store ${doubt.reason}; its cached files stay`, { mount: mount.path, directory });
    const goneNames: string[] = [];
    for (const name of command.goneNames) {
      const path = joinPath(directory, name);
      if (doubt.paths.some((each) => pathsOverlap(path, each))) stores.silence.noteOutdated(mount.id, path);
      else goneNames.push(name);
    }
    return { ...command, goneNames };
  }

  async #doubtOfStore(mount: MountRow, files: Iterable<FileStatus>): Promise<Doubt | undefined> {
    const { stores } = this.#deps;
    const [file] = listedStores.test(mount.uri) ? files : [];
    if (file === undefined) return undefined;
    const store = await stores.of(mount);
    const key = keyOf(mount, file.path);
    const entry = await stores.silence
      .ask(mount.id, (signal) => store.head(key, { signal }))
      .catch(ignoring("denied", "not-a-directory"));
    if (entry?.kind === "file") return { reason: "has left existing files out of a listing", paths: [mount.path] };
    if (this.#isRequested(file)) return undefined;
    return this.#deps.measure(mount.id, async () => {
      const page = await stores.silence.ask(mount.id, (signal) => store.list("", { limit: 1, signal }));
      if (page.entries.length + page.skipped > 0 || page.next !== undefined) return undefined;
      throw unproven(mount, "lists nothing at all, as if its file system were not mounted", mount.path);
    });
  }

  /** Fails only under `sync=always`, because the other names in the listing are right. */
  async #doubtOfCluster(mount: MountRow, inUse: Iterable<FileStatus>): Promise<Doubt | undefined> {
    const files = [...inUse].filter((file) => !this.#isRequested(file));
    const [first] = files;
    if (first === undefined) return undefined;
    const doubt = (await this.#deps.isHomeRestored(first.path))
      ? { reason: "was restored from a backup, and has not resumed its rollouts", paths: [mount.path] }
      : { reason: "no longer has the mount that supplied them", paths: await this.#lostSuppliers(mount, files) };
    const [path] = doubt.paths;
    if (path !== undefined && syncPolicy(mount.options).kind === "always")
      throw unproven(mount, `lacks cached files, but ${doubt.reason}`, path);
    return path && doubt;
  }

  async #lostSuppliers(mount: MountRow, files: readonly FileStatus[]): Promise<Path[]> {
    const { namespace, stores } = this.#deps;
    const store = await stores.of(mount);
    const supplierOf = (directory: Path): string =>
      store.supplierOf?.(keyOf(mount, directory)) ?? namespace.find(directory)?.attributes[supplierAttribute] ?? "";
    const lost: Path[] = [];
    for (const key of new Set(files.map(({ path }) => supplierOf(parentPath(path) ?? path)))) {
      if ((await stores.silence.ask(mount.id, async (signal) => store.isMounted?.(key, signal))) === false)
        lost.push(key === "" ? mount.path : parsePath(`${mount.path}/${key}`));
    }
    return lost;
  }

  #isRequested(file: FileStatus): boolean {
    return this.#requested.some((path) => isWithin(file.path, path));
  }

  /** At most one for each name. A file is in use if it is cached or pinned, or its directory has been served as a model. */
  *#filesInUse(directory: Path, names: readonly string[]): Generator<FileStatus> {
    const { namespace, isCached, cachedAtSites } = this.#deps;
    const near = new Set(cachedAtSites().filter((each) => pathsOverlap(each, directory)));
    const isAtSite = (path: Path | undefined): boolean =>
      near.size > 0 && path !== undefined && (near.has(path) || isAtSite(parentPath(path)));
    const served = new Map<Path, boolean>();
    const wasServed = (path: Path): boolean =>
      served.getOrInsertComputed(
        path,
        () => namespace.revisions(namespace.find(path)?.inodeId ?? (0 as InodeId)).length > 0,
      );
    let rows = 0;
    const isInUse = (file: FileStatus): boolean =>
      ++rows > rowsMax ||
      file.pinned ||
      isCached(contentKeyOf(file)) ||
      isAtSite(file.path) ||
      wasServed(parentPath(file.path) ?? directory);
    for (const path of names.map((name) => joinPath(directory, name))) {
      const top = namespace.find(path);
      const isStored = ({ kind, complete, mount }: FileStatus) => kind === "file" && complete && mount === top?.mount;
      for (const page of top?.kind === "directory" ? namespace.walk(path, pageRows) : [top ? [top] : []]) {
        const file = page.find((status) => isStored(status) && isInUse(status));
        if (file === undefined) continue;
        yield file;
        break;
      }
    }
  }
}

function unproven(mount: MountRow, reason: string, path: Path): HeadpondError {
  const message = `the store of ${mount.path} ${reason}: if the files were deleted, run ${backticked`headpond fs sync -R ${path}`}`;
  return new HeadpondError("under-store", message, { retryable: false });
}
