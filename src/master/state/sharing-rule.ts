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
import { getOrCreate } from "../../base/maps.ts";
import { type HubSettings, hubSettingsDefault, isAutomaticHubMount } from "../../base/models/hub-settings.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { sharingOf, verifiesBeforeRead } from "./mount-options.ts";

export type Located = Pick<FileDescriptor, "path" | "mountId">;

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy" | "mountWithSecrets">;
  readonly hub?: Pick<HubSettings, "endpoint"> | undefined;
};

/** The scope of all files whose digests count everywhere. */
export const commonScope = "";

export class SharingRule {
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

  scopeOf({ path, mountId }: Located): string {
    const { namespace } = this.#deps;
    if (!namespace.policy.isOn || this.#isTrusted(namespace.mountWithSecrets(mountId))) return commonScope;
    const audience = this.audiences.of(path);
    return `${mountId} ${getOrCreate(this.#names, audience, () => digestHex("sha256", formatAudience(audience)))}`;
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

  /** Workers pin a `workers://` file by its id, and find the option `verify=before-read` by the mount of an id. */
  keepsOwnIds({ mountId }: Pick<Located, "mountId">): boolean {
    const mount = this.#deps.namespace.mountWithSecrets(mountId);
    const options = mount?.options ?? {};
    return isWorkerStorage(mount) || verifiesBeforeRead(options) || sharingOf(options) === "off";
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
