/** SDK for policies, which load, alias and retire published model versions automatically. */

import { defined } from "../base/defined.ts";
import type { Policy, PolicyPlan, PolicyStatus, StoredPolicy, VersionStatus } from "../base/models/policies.ts";
import type { SiteReports } from "../base/status/site-reports.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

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

  /** Lists the policies, with each one's model count and problems. */
  async list(options: CallOptions = {}): Promise<readonly PolicyStatus[]> {
    return (await this.#masters.call(methods.policies, {}, { ...options, readOnly: true })).policies;
  }

  /**
   * Creates or replaces a policy. Throws `already-exists` if another policy has the same pattern, and
   * `version-mismatch` if `ifVersion` is not the current version (0 requires a new policy).
   */
  set(
    name: string,
    policy: Policy,
    options: CallOptions & { readonly ifVersion?: number } = {},
  ): Promise<StoredPolicy> {
    const { ifVersion, ...call } = options;
    const request = { name, ...policy, ...defined({ ifVersion }) };
    // Idempotent, so it is safe to retry.
    return this.#masters.call(methods.setPolicy, request, { ...call, retryUnknown: true });
  }

  /** Removes a policy. The models that it loaded stay cached, but can be evicted. */
  async remove(name: string, options: CallOptions = {}): Promise<void> {
    await this.#masters.call(methods.removePolicy, { name }, options);
  }

  /** Dry run: returns what the policies would do now, optionally with one policy added or removed. */
  plan(
    change: { readonly policy?: Policy & { readonly name: string }; readonly without?: string } = {},
    options: CallOptions = {},
  ): Promise<PolicyPlan> {
    return this.#masters.call(methods.planPolicies, change, { ...options, readOnly: true });
  }

  /** The last report of each site, with its versions at or below `path` if one is given. Needs masters of 0.8.0. */
  sites(options: CallOptions & { readonly path?: string } = {}): Promise<SiteReports> {
    const { path } = options;
    return this.#masters.call(methods.siteReports, path === undefined ? {} : { path }, { ...options, readOnly: true });
  }

  /** Lists the versions that policies or aliases manage at or below `path`, oldest first for each model. */
  async versions(options: CallOptions & { readonly path?: string } = {}): Promise<readonly VersionStatus[]> {
    const { path } = options;
    const request = path === undefined ? {} : { path };
    return (await this.#masters.call(methods.versions, request, { ...options, readOnly: true })).versions;
  }
}
