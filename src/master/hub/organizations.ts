/**
 * Knows the organizations of which the cluster has, or has had, a model. Their bare names never mean the Hub
 * (client/models/resolve.ts), where a stranger may own them. Like the Hub, it ignores letter case. The journal remembers
 * them, so an unmount or a deletion changes nothing.
 */

import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { type HubSettings, namesOrganization } from "../../base/models/hub-settings.ts";
import { isHubMount, isRepositoryNamePart } from "../../base/models/hub-uri.ts";
import { isWithin, joinPath, type Path, parsePath } from "../../base/path.ts";
import type { Logger } from "../../io/logger.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { DirectoryIndex } from "../models/directory-index.ts";
import type { HomeMirror } from "../policies/home-mirror.ts";
import { type FollowedDocumentsParts, StoredDocuments } from "../policies/stored-documents.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import type { Term } from "../state/term.ts";

type Dependencies = FollowedDocumentsParts & {
  readonly leadership: Pick<Leadership, "namespace" | "mountOf" | "sync" | "leads">;
  readonly directories: Pick<DirectoryIndex, "of">;
  readonly changes: Pick<ChangedPaths, "index" | "since">;
  readonly mirror: Pick<HomeMirror, "model">;
  readonly settings: HubSettings;
  readonly logger: Logger;
};

const organizationsMax = 100_000;
const recordPauseMs = 250;

export class Organizations {
  readonly #deps: Dependencies;
  readonly #root: Path;
  readonly #stored: StoredDocuments<object>;
  /** Every organization that had a model at this log index is recorded. */
  #recordedIndex = -1;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#root = parsePath(dependencies.settings.root);
    this.#stored = new StoredDocuments(dependencies, "organization/", organizationsMax);
  }

  lead(term: Term): void {
    const isDue = (): boolean => this.#deps.changes.index !== this.#recordedIndex;
    term.loop("organizations", { everyMs: recordPauseMs, isDue }, () => this.record());
  }

  /** Journals the organizations that the namespace shows. Call before it loses any. */
  async record(): Promise<void> {
    const { changes, logger } = this.#deps;
    const { index } = changes;
    const changed = changes.since(this.#recordedIndex);
    const names = changed?.every(({ kind, path }) => kind !== "tree" || !isWithin(this.#root, path))
      ? changed.flatMap(({ path }) => this.#nameOf(path).split("/", 1))
      : await this.#names();
    for (const name of new Set(names)) {
      if (!isOrganizationName(name) || this.#stored.get(name.toLowerCase()) !== undefined) continue;
      if (!(await this.#hasModel(name))) continue;
      if (this.#stored.isFull) {
        logger.warn("too many organizations: further ones are the cluster's only while they have a model", { name });
        break;
      }
      await this.#stored.change(name.toLowerCase(), (now) => now ?? {});
    }
    this.#recordedIndex = index;
  }

  /** Whether the Hub must not stand in for this missing `ROOT/org/name`. `mayList`: the store may be asked. */
  async reserves(path: string, mayList: boolean): Promise<boolean> {
    const name = this.#nameOf(path);
    const [organization = "", ...rest] = name.toLowerCase().split("/");
    if (!isOrganizationName(organization) || rest.length > 1 || name.includes("@")) return false;
    if (namesOrganization(this.#deps.settings.allow, name)) return false;
    if (this.#stored.get(organization) !== undefined) return true;
    const lists = mayList && rest.length > 0;
    if (lists) await this.#listOnce(this.#root);
    for (const each of (await this.#names()).filter((other) => other.toLowerCase() === organization)) {
      if (lists && !(await this.#hasModel(each))) await this.#listOnce(joinPath(this.#root, each));
      if (await this.#hasModel(each)) return true;
    }
    return false;
  }

  /** A lookup finds only its own spelling. If the store fails or is silent, what the namespace has decides. */
  async #listOnce(directory: Path): Promise<void> {
    const { leadership } = this.#deps;
    const { namespace, sync } = leadership;
    const [mount, status] = [leadership.mountOf(directory), namespace.find(directory)];
    if (!leadership.leads || !mount || !status || namespace.syncedMs(status.inodeId) > 0) return;
    // With `sync=never`, a listed directory gains no names.
    if (sync.maxAgeMs(mount) === Number.POSITIVE_INFINITY) return;
    await sync.silence.wait(mount.id, directory, sync.beforeList(directory, mount)).catch(() => {});
  }

  #nameOf(path: string): string {
    return path.startsWith(`${this.#root}/`) ? path.slice(this.#root.length + 1) : "";
  }

  /** Of the subdirectories. */
  async #names(directory = this.#root): Promise<string[]> {
    const { others, versions } = await this.#deps.directories.of(directory);
    return [...others, ...[...versions.values()].flat()];
  }

  /** Files make `ROOT/name` a model, and no organization. A mount of a Hub repository, here or at home, is the Hub's. */
  async #hasModel(name: string): Promise<boolean> {
    const { leadership, mirror } = this.#deps;
    const directory = joinPath(this.#root, name);
    const isOwn = (path: Path): boolean =>
      !isHubMount(leadership.mountOf(path) ?? { uri: "" }) && mirror.model(path)?.isFromHub !== true;
    return (await this.#names(directory)).some(
      (each) => isRepositoryNamePart(each) && isOwn(joinPath(directory, each)),
    );
  }
}

/** `models--org--name` is a repository in the cache of a Hub client. */
function isOrganizationName(name: string): boolean {
  return isRepositoryNamePart(name) && repositoryOfDirectory(name) === undefined;
}
