/** Decides which commit each model name in a workload should have. */

import { mayDo } from "../../base/auth/access.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { mainName, splitAlias } from "../../base/models/aliases.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { commitsOfVersion } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import type { AccessState, HeadpondClient, ResolvedModel } from "../../client/connect.ts";
import { movingAlias } from "../../client/models/name-paths.ts";
import { serviceAccountCaller } from "../service-account.ts";

/** A slow store or Hub must not hold up the controller's other work. */
const resolveMs = 5000;

/** With neither `commit` nor `error`, the use is left as it is. */
export type Target = {
  /** `/models/acme/chat@prod`, if a rollout can move the name. */
  readonly alias?: Path | undefined;
  readonly commit?: string;
  readonly error?: HeadpondError;
};

type Use = {
  readonly name: string;
  /** False: only the label asks for it. */
  readonly isAnnotated: boolean;
  /** A template has a commit for it. */
  readonly isFollowed: boolean;
};

/** The service accounts of a workload's pods. */
type Reader = { readonly namespace: string; readonly accounts: readonly string[] };

type Inputs = {
  readonly client: Pick<HeadpondClient, "resolveModel" | "revision">;
  /** Absent while no master responds. */
  readonly access: AccessState | undefined;
  readonly signal: AbortSignal;
};

/** Lives for one pass, in which each name is resolved once. */
export class WorkloadNames {
  /** The directory with the versions of each name that has been looked up. */
  readonly directories = new Map<string, string>();
  /** See `Mounts`. */
  readonly originals = new Map<string, string>();
  readonly leasedCommits = new Map<string, string | undefined>();
  readonly #inputs: Inputs;
  readonly #commits = new Map<string, Promise<string | undefined>>();
  readonly #resolved = new Map<string, Promise<ResolvedModel>>();

  constructor(inputs: Inputs) {
    this.#inputs = inputs;
  }

  /** Adds to `directories`, without asking the Hub. Never rejects. */
  async locate(names: readonly string[]): Promise<void> {
    await Promise.allSettled(Array.from(new Set(names), (name) => this.#resolve(name, true)));
  }

  /** Adds to `originals`, also for versions that their names have left. Never rejects. */
  async findEquivalents(leases: readonly Pick<LeaseStatus, "path" | "commit">[]): Promise<void> {
    // A snapshot of the Hub has none.
    const own = leases.filter(({ path, commit }) => !path.endsWith(`/${commit}`));
    await Promise.all(own.map(({ path, commit }) => this.#commitAt(path, commit)));
  }

  /** Whether a rollout can move the name. False if that is unknown. */
  async isAlias(name: string): Promise<boolean> {
    const known = await this.#resolve(name, true).catch(() => undefined);
    const alias = known && movingAlias(known);
    if (alias === undefined) return false;
    // Unless it exists in the cluster, it may be a branch of the Hub.
    const { series, name: revision } = splitAlias(alias);
    return (await this.#commitAt(series, revision)) !== undefined;
  }

  /**
   * Adds to `leasedCommits`, after `targetOf`. The same files can have two ids: a lease in a mounted Hub cache has the
   * Hub's, but an alias that leads there has the cluster's own. Never rejects.
   */
  async translate(name: string, leases: readonly Pick<LeaseStatus, "path" | "commit">[]): Promise<void> {
    const resolved = await (this.#resolved.get(`false ${name}`) ?? this.#resolve(name, true)).catch(() => undefined);
    if (resolved?.source === "hub") return;
    const note = (leased: string | undefined, commit: string | undefined) =>
      this.leasedCommits.set(`${name} ${leased}`, commit);
    // The reverse: its directory has recorded the Hub's id.
    if (resolved !== undefined && resolved.version !== resolved.commit)
      return void note(resolved.version, resolved.commit);
    for (const { path, commit } of leases)
      if (path.endsWith(`/${commit}`)) note(commit, resolved && (await this.#commitAt(path, mainName)));
  }

  /** Never rejects. */
  async targetOf({ name, isAnnotated, isFollowed }: Use, reader: Reader): Promise<Target> {
    // Upstream commits pass no gate, so they must not restart pods. The annotation asks for just that.
    const isLeftAlone = ({ source }: ResolvedModel): boolean => source === "hub" && !isAnnotated;
    let alias: Path | undefined;
    try {
      const known = await this.#resolve(name, true);
      // A name without a revision may yet turn out to be the Hub's, unless it has been followed before.
      alias =
        known.commit === undefined && !isFollowed && known.path === known.repository ? undefined : movingAlias(known);
      if (isLeftAlone(known)) return {};
      if (known.repository === undefined) {
        if (alias === undefined && !isAnnotated) return {};
        throw new HeadpondError("invalid", `${name} is a path, which has no commit to follow: write org/name@alias`);
      }
      // Before the Hub is asked.
      this.#requireGrant(reader, name, known);
      const resolved = await this.#resolve(name, false);
      if (isLeftAlone(resolved)) return {};
      this.#requireGrant(reader, name, resolved);
      alias = movingAlias(resolved);
      if (resolved.commit !== undefined) return { alias, commit: resolved.commit };
      const remedy = "write org/name@alias, and see `headpond alias ls`";
      throw new HeadpondError("not-found", `${name} has no commit to follow: ${remedy}`);
    } catch (error) {
      // Only the pod has the token for a gated repository.
      const isFromHub = isHeadpondError(error) && error.details?.["hubError"] === "GatedRepo";
      return isFromHub && !isAnnotated ? {} : { alias, error: toHeadpondError(error) };
    }
  }

  /** The controller is an administrator, so it checks the grants itself. The driver checks those of each pod. */
  #requireGrant({ namespace, accounts }: Reader, name: string, { path, repository = path }: ResolvedModel): void {
    const { isOn = true, grants = [] } = this.#inputs.access ?? {};
    const callers = accounts.map((account) => serviceAccountCaller(namespace, account));
    if (!isOn || callers.some((caller) => mayDo(caller, "read", repository, grants))) return;
    throw new HeadpondError(
      "denied",
      `${callers[0]?.name} may not read ${name}: add it to \`grants\` in the Helm chart`,
    );
  }

  #commitAt(path: Path, revision: string): Promise<string | undefined> {
    const { client, signal } = this.#inputs;
    return this.#commits.getOrInsertComputed(`${revision} ${path}`, () =>
      client.revision(path, revision, { signal, timeoutMs: resolveMs }).then(
        (found) => this.#noted(found).commit,
        () => undefined,
      ),
    );
  }

  #resolve(name: string, offline: boolean): Promise<ResolvedModel> {
    const { client, access, signal } = this.#inputs;
    return this.#resolved.getOrInsertComputed(`${offline} ${name}`, async () => {
      if (access === undefined) throw new HeadpondError("unavailable", "no master responds");
      const resolved = await client.resolveModel(name, { offline, signal, timeoutMs: resolveMs });
      this.directories.set(name, resolved.repository ?? resolved.path.replace(/@[^/]*$/, ""));
      return this.#noted(resolved);
    });
  }

  #noted<Found extends Parameters<typeof commitsOfVersion>[0]>(found: Found): Found {
    const [first = "", ...later] = commitsOfVersion(found);
    for (const commit of later) this.originals.set(commit, first);
    return found;
  }
}
