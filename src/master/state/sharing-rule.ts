/**
 * The one rule for which files may share a cached content. Writers, manifests, stores and registries only state their
 * digests, so a digest counts only within a *scope*, where a wrong one gives its author nothing new:
 *
 *     access control is off                 one scope
 *     mounts with sharing=trusted, the Hub  one scope
 *     any other mount                       one scope for each set of readers and writers
 */

import { type Audience, Audiences, formatAudience, mainReaders } from "../../base/auth/audiences.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { getOrCreate } from "../../base/maps.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import { type HubSettings, hubSettingsDefault, isAutomaticHubMount } from "../../base/models/hub-settings.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { hubRootDefault } from "../../base/models/model-roots.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import { baseName, isWithin, type Path, parentPath, rootPath } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { sharingOf, verifiesBeforeRead } from "./mount-options.ts";

export type Located = Pick<FileDescriptor, "path" | "mountId">;

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy" | "mountWithSecrets" | "mounts" | "mountChanges">;
  readonly hub?: Pick<HubSettings, "endpoint" | "path"> | undefined;
  readonly hubRoot?: Path | undefined;
};

/** The scope of all files whose digests count everywhere. */
export const commonScope = "";

export class SharingRule {
  /** Counts the events that may have put one content into two scopes although `tag` is the same. */
  doubts = 0;
  #renames = 0;
  #tagged: { readonly policy: Policy; readonly mountChanges: number; readonly tag: string } | undefined;
  readonly #deps: Dependencies;
  readonly #audiences = new WeakMap<Policy, Audiences>();
  readonly #names = new WeakMap<Audience, string>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Under the current grants, whether or not access control is on. */
  get audiences(): Audiences {
    const { policy } = this.#deps.namespace;
    return getOrCreate(this.#audiences, policy, () => new Audiences(policy.grants, policy.credentials.values()));
  }

  /** Changes whenever the scope of an existing file does. Empty while there is only one scope. */
  get tag(): string {
    const { namespace } = this.#deps;
    const { policy, mountChanges } = namespace;
    if (!policy.isOn) return "";
    if (this.#tagged?.policy === policy && this.#tagged.mountChanges === mountChanges) return this.#tagged.tag;
    const scoped = [...policy.credentials.values()].flatMap(({ id, within }) => (within === undefined ? [] : id));
    const trusted = namespace.mounts().filter(({ id }) => this.#isTrusted(namespace.mountWithSecrets(id)));
    const tag = digestHex("sha256", JSON.stringify([policy.grants, scoped.sort(), trusted.map(({ id }) => id)]));
    this.#tagged = { policy, mountChanges, tag };
    return tag;
  }

  /** Wraps the proposal of a merge, which a change of the rule can overtake. */
  merging<T>(proposal: Promise<T>): Promise<T> {
    const { tag } = this;
    const renames = this.#renames;
    return proposal.finally(() => {
      if (this.tag !== tag || this.#renames !== renames) this.doubts++;
    });
  }

  /** Grants stay with their paths, so the moved files may be in another scope now. */
  noteRename(from: Path, to: Path): void {
    if (!this.#deps.namespace.policy.isOn) return;
    const { audiences } = this;
    const hasBoundary = audiences.boundaries.some((path) => isWithin(path, from) || isWithin(path, to));
    if (!hasBoundary && audiences.of(from) === audiences.of(to)) return;
    this.#renames++;
    this.doubts++;
  }

  /** Whether any two equal files of the mount may share. */
  isUndivided(mountId: MountId): boolean {
    const mount = this.#deps.namespace.mountWithSecrets(mountId);
    if (mount === undefined || sharingOf(mount.options) === "off") return false;
    const scope = this.scopeOf({ path: mount.path, mountId });
    const differs = (path: Path): boolean => isWithin(path, mount.path) && this.scopeOf({ path, mountId }) !== scope;
    return scope === commonScope || !this.audiences.boundaries.some(differs);
  }

  /** Whether one content may have files in all of these mounts. */
  maySpan(mountIds: readonly MountId[]): boolean {
    return new Set(mountIds.map((mountId) => this.scopeOf({ path: rootPath, mountId }))).size <= 1;
  }

  scopeOf({ path, mountId }: Located): string {
    const { namespace } = this.#deps;
    if (!namespace.policy.isOn || this.#isTrusted(namespace.mountWithSecrets(mountId))) return commonScope;
    return `${mountId} ${this.#usersOf(path)}`;
  }

  mayShare(one: Located, other: Located): boolean {
    return !this.keepsOwnIds(one) && !this.keepsOwnIds(other) && this.scopeOf(one) === this.scopeOf(other);
  }

  /**
   * Whether a symbolic link gives its users nothing new. `targets` are the paths of the place that it leads to. A
   * snapshot's own blob is its content, so there only writers count, which could choose another blob.
   */
  mayFollow(link: Located, targets: readonly Located[], use: "read" | "write" | "read-own-blob"): boolean {
    if (targets.some((target) => this.scopeOf(target) === this.scopeOf(link))) return true;
    const own = this.audiences.of(link.path);
    const others = targets.map(({ path }) => this.audiences.of(path));
    const areAmong = (role: keyof Audience, names: Iterable<string>) =>
      [...names].every((name) => others.some((other) => other[role].has(name) || other[role].has("everyone")));
    if (use === "read-own-blob") return areAmong("readers", own.writers);
    return areAmong("readers", mainReaders(own)) && (use === "read" || areAmong("writers", own.writers));
  }

  /** A directory `models--org--name` only states its name, which counts where Hub clients would look for it. */
  namingOf(model: Located): ModelStatus["naming"] {
    const { namespace, hub = hubSettingsDefault, hubRoot = hubRootDefault } = this.#deps;
    if (!namespace.policy.isOn) return undefined;
    const repository = snapshotOf(model.path)?.repository as Path | undefined;
    const cache = repository && baseName(repository).startsWith("models--") ? parentPath(repository) : undefined;
    if (cache === hub.path || this.scopeOf(model) === commonScope) return "trusted";
    return cache === undefined || cache === hubRoot ? "own" : "none";
  }

  /** Without a common digest, grants count also in a trusted mount, and before access control is turned on. */
  mayReuse(one: Located, other: Located): boolean {
    return this.mayShare(one, other) && this.#usersOf(one.path) === this.#usersOf(other.path);
  }

  /** Workers pin a `workers://` file by its id, and find the option `verify=before-read` by the mount of an id. */
  keepsOwnIds({ mountId }: Pick<Located, "mountId">): boolean {
    const mount = this.#deps.namespace.mountWithSecrets(mountId);
    const options = mount?.options ?? {};
    return isWorkerStorage(mount) || verifiesBeforeRead(options) || sharingOf(options) === "off";
  }

  #usersOf(path: Path): string {
    const audience = this.audiences.of(path);
    return getOrCreate(this.#names, audience, () => digestHex("sha256", formatAudience(audience)));
  }

  /** The public Hub computes its digests itself, and the cluster's own Hub is its administrator's choice. */
  #isTrusted(mount: MountRow | undefined): boolean {
    const declared = mount && sharingOf(mount.options);
    if (mount === undefined || declared !== undefined || !isHubMount(mount)) return declared === "trusted";
    const { endpoint = hubSettingsDefault.endpoint } = mount.options;
    const trusted = [hubSettingsDefault.endpoint, this.#deps.hub?.endpoint ?? "off"].map(withoutSlash);
    return isAutomaticHubMount(mount) || trusted.includes(withoutSlash(endpoint));
  }
}

function withoutSlash(endpoint: string): string {
  return endpoint.replace(/\/$/, "");
}
