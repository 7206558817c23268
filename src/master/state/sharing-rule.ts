/**
 * The one rule for which files may share a cached content. Writers, manifests, stores and registries only state their
 * digests, so a digest counts only within a *scope*, where a wrong one gives its author nothing new:
 *
 *     access control is off                 one scope
 *     mounts with sharing=trusted, the Hub  one scope
 *     any other mount                       one scope for each set of readers and writers
 *
 * Files that already share a content stay together while they have the same writers, because a new reader cannot have
 * stated an old digest.
 */

import { contains } from "../../base/auth/access.ts";
import { type Audience, hasInScope, isSiteUser, type Role, type ScopedToken } from "../../base/auth/audiences.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import { type HubSettings, hubSettingsDefault, isAutomaticHubMount } from "../../base/models/hub-settings.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { hubRootDefault } from "../../base/models/model-roots.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import { baseName, type Path, parentPath, rootPath } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { sharingOf, verifiesBeforeRead } from "./mount-options.ts";

export type Located = Pick<FileDescriptor, "path" | "mountId">;

type LinkUse = "read" | "write" | "read-own-blob";

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy" | "mountWithSecrets" | "mountsWithSecrets" | "mountChanges">;
  readonly clock: Pick<Clock, "wallMs">;
  readonly hub?: Pick<HubSettings, "endpoint" | "path"> | undefined;
  readonly hubRoot?: Path | undefined;
};

/** The scope of all files whose digests count everywhere. */
export const commonScope = "";
/** More doubts are replaced by one about the root. */
const doubtsMax = 10_000;

export class SharingRule {
  readonly #deps: Dependencies;
  readonly #doubts = new Set<Path>();
  /** The doubts that have arisen during each merge that is being proposed. */
  readonly #merges = new Set<Set<Path>>();
  /** The state up to which doubts were noted. */
  #noted: { readonly policy: Policy; readonly trusted: string } | undefined;
  #trusted = { mountChanges: -1, ids: "" };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Under the current grants, whether or not access control is on. */
  audienceOf(path: Path): Audience {
    return this.#deps.namespace.policy.index.audiences.of(path, this.#deps.clock.wallMs());
  }

  /** Changes whenever the scope of an existing file may have. Empty while there is only one scope. */
  get tag(): string {
    const { isOn, version } = this.#deps.namespace.policy;
    return isOn ? `${version} ${this.#trustedIds}` : "";
  }

  /** The paths at and below which files may have to be separated, since the last call. */
  takeDoubts(): Path[] {
    this.#noteChanges();
    const doubts = [...this.#doubts];
    this.#doubts.clear();
    return doubts;
  }

  /** Wraps the proposal of a merge, which a change of the rule can overtake. */
  merging<T>(proposal: Promise<T>): Promise<T> {
    this.#noteChanges();
    const meanwhile = new Set<Path>();
    this.#merges.add(meanwhile);
    return proposal.finally(() => {
      this.#merges.delete(meanwhile);
      for (const path of meanwhile) this.#doubt(path);
    });
  }

  /** Grants stay with their paths, so the moved files may have other writers now. A running check may miss them too. */
  noteRename(from: Path, to: Path, isChecking: boolean): void {
    const { isOn, index } = this.#deps.namespace.policy;
    if (!isOn) return;
    const hasBoundary = [from, to].some((path) => index.audiences.someBoundaryWithin(path, () => true));
    const isMoved = hasBoundary || this.audienceOf(from).boundary !== this.audienceOf(to).boundary;
    if (isMoved || isChecking) this.#doubt(to);
  }

  /** Whether any two equal files of the mount may share. */
  isUndivided(mountId: MountId): boolean {
    const { namespace } = this.#deps;
    const mount = namespace.mountWithSecrets(mountId);
    if (mount === undefined || sharingOf(mount.options) === "off") return false;
    if (this.isCommon({ mountId })) return true;
    const top = this.audienceOf(mount.path);
    return !namespace.policy.index.audiences.someBoundaryWithin(
      mount.path,
      (at) => !top.hasUsersOf(this.audienceOf(at)),
    );
  }

  /** Whether one content may have files in all of these mounts. */
  maySpan(mountIds: readonly MountId[]): boolean {
    return new Set(mountIds).size <= 1 || mountIds.every((mountId) => this.isCommon({ mountId }));
  }

  /** Whether the file's digest counts everywhere. */
  isCommon({ mountId }: Pick<Located, "mountId">): boolean {
    const { namespace } = this.#deps;
    return !namespace.policy.isOn || this.#isTrusted(namespace.mountWithSecrets(mountId));
  }

  /** Names the scopes of files, as far as these roles define them. The result is valid until the next change. */
  scopesBy(...roles: readonly Role[]): (file: Located) => string {
    const names = new Map<Path, string>();
    return (file) => {
      if (this.isCommon(file)) return commonScope;
      const audience = this.audienceOf(file.path);
      const users = () => digestHex("sha256", roles.map((role) => audience.format(role)).join());
      return `${file.mountId} ${names.getOrInsertComputed(audience.boundary, users)}`;
    };
  }

  /** Whether two files that share a content may continue to. */
  mayStay(one: Located, other: Located): boolean {
    return this.#haveEqual("hasWritersOf", one, other);
  }

  /** Whether `file` may take the content of `others`: it gets no new writer, and shows its readers nothing new. */
  mayJoin(file: Located, others: readonly Located[]): boolean {
    return (
      ![file, ...others].some((each) => this.keepsOwnIds(each)) &&
      others.every((other) => this.mayStay(file, other)) &&
      others.some((other) => this.#haveEqual("hasUsersOf", file, other))
    );
  }

  /**
   * Whether a link can give its users something new at all. `targets` are the paths of the place that it leads to. With
   * `links=all`, an administrator has opened what no mount shows.
   */
  guardsLink(link: Located, targets: readonly Located[]): boolean {
    return targets.length > 0 && !(this.isCommon(link) && targets.some((target) => this.isCommon(target)));
  }

  /**
   * Whether a symbolic link gives those who are granted it nothing new. A snapshot's own blob is its content, so there
   * only writers count, which could choose another blob.
   */
  grantsAllowLink(link: Located, targets: readonly Located[], use: LinkUse): boolean {
    // A site only reads, and the link is hidden from it alone.
    const areAmong = (role: Role, atTarget: Role): boolean =>
      this.#strangers(link, targets, role, atTarget).every((name) => role === "readers" && isSiteUser(name));
    if (use === "read-own-blob") return areAmong("writers", "readers");
    return areAmong("readers", "readers") && (use === "read" || areAmong("writers", "writers"));
  }

  /** The same for the sites that may read the link. */
  sitesAllowLink(link: Located, targets: readonly Located[]): boolean {
    return !this.#strangers(link, targets, "readers", "readers").some(isSiteUser);
  }

  /** Those who have a role at the link, and lack the other at all of its targets. */
  #strangers(link: Located, targets: readonly Located[], role: Role, atTarget: Role): IteratorObject<string> {
    const others = targets.map(({ path }) => this.audienceOf(path));
    const names = Iterator.from(this.audienceOf(link.path).grantees(role, others));
    return names.filter((name) => !others.some((other) => other.has(atTarget, name)));
  }

  /** The same for the scoped tokens that could have made the link. */
  tokensAllowLink(link: Located, targets: readonly Located[], use: LinkUse): boolean {
    const reaches = (token: ScopedToken, { path }: Located): boolean => {
      const audience = this.audienceOf(path);
      if (use === "write") return audience.has("writers", "everyone") || audience.hasToken("writers", token);
      return audience.has("readers", "everyone") || hasInScope(token, path);
    };
    const tokens = this.audienceOf(link.path).tokens("writers");
    return !Iterator.from(tokens).some((token) => !targets.some((target) => reaches(token, target)));
  }

  /** A directory `models--org--name` only states its name, which counts where Hub clients would look for it. */
  namingOf(model: Located): ModelStatus["naming"] {
    const { namespace, hub = hubSettingsDefault, hubRoot = hubRootDefault } = this.#deps;
    if (!namespace.policy.isOn) return undefined;
    const repository = snapshotOf(model.path)?.repository as Path | undefined;
    const cache = repository && baseName(repository).startsWith("models--") ? parentPath(repository) : undefined;
    if (cache === hub.path || this.isCommon(model)) return "trusted";
    return cache === undefined || cache === hubRoot ? "own" : "none";
  }

  /** Without a common digest, grants count also in a trusted mount, and before access control is turned on. */
  mayReuse(one: Located, other: Located): boolean {
    return this.mayJoin(one, [other]) && this.audienceOf(one.path).hasUsersOf(this.audienceOf(other.path));
  }

  /** Workers pin a `workers://` file by its id, and find the option `verify=before-read` by the mount of an id. */
  keepsOwnIds({ mountId }: Pick<Located, "mountId">): boolean {
    const mount = this.#deps.namespace.mountWithSecrets(mountId);
    const options = mount?.options ?? {};
    return isWorkerStorage(mount) || verifiesBeforeRead(options) || sharingOf(options) === "off";
  }

  #haveEqual(users: "hasWritersOf" | "hasUsersOf", one: Located, other: Located): boolean {
    if (this.isCommon(one) && this.isCommon(other)) return true;
    return one.mountId === other.mountId && this.audienceOf(one.path)[users](this.audienceOf(other.path));
  }

  get #trustedIds(): string {
    const { namespace } = this.#deps;
    const { mountChanges } = namespace;
    if (this.#trusted.mountChanges !== mountChanges) {
      const ids = namespace.mountsWithSecrets().flatMap((mount) => (this.#isTrusted(mount) ? mount.id : []));
      this.#trusted = { mountChanges, ids: ids.join() };
    }
    return this.#trusted.ids;
  }

  /** A token that is revoked or expires leaves all its paths at once, which divides nothing. */
  #noteChanges(): void {
    const { policy } = this.#deps.namespace;
    const [before, trusted] = [this.#noted, this.#trustedIds];
    if (before?.policy === policy && before.trusted === trusted) return;
    this.#noted = { policy, trusted };
    if (!policy.isOn) return;
    const changes = before?.policy.isOn && before.trusted === trusted ? policy.changesSince(before.policy) : undefined;
    if (changes?.some(({ isSwitched }) => isSwitched) !== false) this.#doubt(rootPath);
    for (const { grants, credentials } of changes ?? []) {
      const limits = [
        ...grants.flatMap((grant) => [grant.before ?? [], grant.after ?? []].flat()),
        ...credentials.flatMap(({ after }) => after?.within ?? []),
      ];
      for (const { right, path } of limits) if (contains(right, "write")) this.#doubt(path);
    }
  }

  #doubt(path: Path): void {
    for (const doubts of [this.#doubts, ...this.#merges]) {
      const isFull = doubts.size === doubtsMax;
      if (isFull) doubts.clear();
      doubts.add(isFull ? rootPath : path);
    }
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
