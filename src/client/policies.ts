/** SDK for policies, which load, alias and retire published model versions automatically. */

import { defined } from "../base/defined.ts";
import type { Policy, PolicyPlan, PolicyStatus, StoredPolicy, VersionStatus } from "../base/models/policies.ts";
import { type OldVersion, pruneLimits } from "../base/models/pruning.ts";
import { inVersionOrder } from "../base/models/version-names.ts";
import { baseName, parentPath } from "../base/path.ts";
import type { SiteReports } from "../base/status/site-reports.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;
const olderPerRequest = 500;

/** Options of `versions` and `versionsPage`. */
export type VersionsOptions = CallOptions & {
  readonly path?: string;
  /** How many versions to list besides the new, kept and aliased ones. Default: all. Use 0 for polling. */
  readonly olderMax?: number | undefined;
  /** The `next` of the previous page. */
  readonly after?: string | undefined;
};

/**
 * Policies of models.
 *
 * @example
 * await client.policies.set("chat", { match: ["/models/acme/chat"], to: "region:2", keep: 2, alias: "prod" });
 */
export class Policies {
  readonly #masters: MasterCalls;

  /** @internal */
  constructor(masters: MasterCalls) {
    this.#masters = masters;
  }

  /** Lists the policies, or only the one with `name`, with each one's model count and problems. */
  async list({ name, ...options }: CallOptions & { readonly name?: string } = {}): Promise<readonly PolicyStatus[]> {
    const { policies } = await this.#masters.call(methods.policies, defined({ name }), { ...options, readOnly: true });
    return policies;
  }

  /**
   * Creates or replaces a policy. Throws `already-exists` if another policy has the same pattern, and
   * `version-mismatch` if `ifVersion` is not the current version (0 requires a new policy).
   */
  async set(
    name: string,
    policy: Policy,
    options: CallOptions & { readonly ifVersion?: number } = {},
  ): Promise<StoredPolicy> {
    const { ifVersion, ...call } = options;
    const request = { name, ...withTeams(policy), ...defined({ ifVersion }) };
    // Idempotent, so it is safe to retry.
    return this.#masters.call(methods.setPolicy, request, { ...call, retryUnknown: true });
  }

  /** Removes a policy. The models that it loaded stay cached, but can be evicted. */
  async remove(name: string, options: CallOptions = {}): Promise<void> {
    await this.#masters.call(methods.removePolicy, { name }, options);
  }

  /**
   * Dry run: returns what the policies would do now, optionally with one policy added or removed. `onlyItsModels` leaves
   * out the models that `policy` does not concern.
   */
  plan(
    change: {
      readonly policy?: Policy & { readonly name: string };
      readonly without?: string;
      readonly onlyItsModels?: boolean;
    } = {},
    options: CallOptions = {},
  ): Promise<PolicyPlan> {
    const request = { ...change, ...defined({ policy: change.policy && withTeams(change.policy) }) };
    return this.#masters.call(methods.planPolicies, request, { ...options, readOnly: true });
  }

  /** The last report of each site, with its versions at or below `path` if one is given. */
  sites(options: CallOptions & { readonly path?: string } = {}): Promise<SiteReports> {
    const { path } = options;
    return this.#masters.call(methods.siteReports, path === undefined ? {} : { path }, { ...options, readOnly: true });
  }

  /** Lists the versions that policies or aliases manage at or below `path`, oldest first for each model. */
  async versions(options: VersionsOptions = {}): Promise<readonly VersionStatus[]> {
    return (await this.versionsPage(options)).versions;
  }

  /** Like `versions`, but also returns `next` if `olderMax` has left some out. Pass it as `after` to continue. */
  async versionsPage(options: VersionsOptions = {}): Promise<{ versions: readonly VersionStatus[]; next?: string }> {
    const pages: (readonly VersionStatus[])[] = [];
    let { after, olderMax: left = Number.POSITIVE_INFINITY } = options;
    do {
      const olderMax = Math.min(left, olderPerRequest);
      const request = { ...defined({ path: options.path, after }), olderMax };
      const page = await this.#masters.call(methods.versions, request, { ...options, readOnly: true });
      pages.push(page.versions);
      after = page.next;
      left -= olderMax;
    } while (after !== undefined && left > 0);
    // A version may have become old between two pages.
    const rows = new Map(pages.flat().map((row) => [`${row.policy} ${row.commit} ${row.path}`, row]));
    return {
      versions: pages.length > 1 ? inVersionOrder([...rows.values()]) : pages.flat(),
      ...defined({ next: after }),
    };
  }

  /**
   * Yields the version directories of the model at `path` that are beyond both its newest `keep` and the age
   * `olderThanMs`, oldest first. Those with `neededBy` must stay. Changes nothing.
   */
  async *planPrune(
    path: string,
    options: CallOptions & { readonly keep?: number | undefined; readonly olderThanMs?: number | undefined },
  ): AsyncGenerator<OldVersion> {
    const { keep, olderThanMs } = options;
    let after: string | undefined;
    do {
      const request = { path, ...defined({ keep, olderThanMs, after }) };
      const page = await this.#masters.call(methods.planPrune, request, { ...options, readOnly: true });
      yield* page.versions;
      after = page.next;
    } while (after !== undefined);
  }

  /**
   * Deletes versions from their store for good, and yields each. One that is needed by now stays, and has `neededBy`.
   *
   * @example
   * const plan = await Array.fromAsync(client.policies.planPrune("/models/acme/chat", { keep: 100 }));
   * for await (const { path, neededBy } of client.policies.prune(plan)) console.log(path, neededBy ?? "deleted");
   */
  async *prune(plan: readonly Pick<OldVersion, "path">[], options: CallOptions = {}): AsyncGenerator<OldVersion> {
    for (const [path = "/", own] of Map.groupBy(plan, (version) => parentPath(version.path))) {
      for (let i = 0; i < own.length; i += pruneLimits.deletedMax) {
        const versions = own.slice(i, i + pruneLimits.deletedMax).map((version) => baseName(version.path));
        const call = { ...options, retryUnknown: true };
        yield* (await this.#masters.call(methods.pruneVersions, { path, versions }, call)).versions;
      }
    }
  }
}

/** Without the field, the masters might keep the stored teams. */
function withTeams<P extends Policy>(policy: P): P {
  return { ...policy, verdictTeams: policy.verdictTeams ?? [] };
}
