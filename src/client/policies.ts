/** What becomes of models that are published, without a person or a script: policies, and the versions that they care for. */

import type { Policy, PolicyPlan, PolicyStatus, StoredPolicy, VersionStatus } from "../base/models/policies.ts";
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

  /** With the number of models that each decides on, and what is the matter with it. */
  async list(options: CallOptions = {}): Promise<readonly PolicyStatus[]> {
    return (await this.#masters.call(methods.policies, {}, { ...options, readOnly: true })).policies;
  }

  /**
   * Makes or replaces a policy. `already-exists`: another one has the same pattern; with `ifVersion` (0: there is none) `version-mismatch` when somebody has
   * changed it since.
   */
  set(
    name: string,
    policy: Policy,
    options: CallOptions & { readonly ifVersion?: number } = {},
  ): Promise<StoredPolicy> {
    const { ifVersion, ...call } = options;
    const request = { name, ...policy, ...(ifVersion === undefined ? {} : { ifVersion }) };
    // Set twice to the same is set once.
    return this.#masters.call(methods.setPolicy, request, { ...call, retryUnknown: true });
  }

  /** What it has brought onto workers stays there, and may be evicted. */
  async remove(name: string, options: CallOptions = {}): Promise<void> {
    await this.#masters.call(methods.removePolicy, { name }, options);
  }

  /** What policies would do now; with one more policy, or without one. Changes nothing. */
  plan(
    change: { readonly policy?: Policy & { readonly name: string }; readonly without?: string } = {},
    options: CallOptions = {},
  ): Promise<PolicyPlan> {
    return this.#masters.call(methods.planPolicies, change, { ...options, readOnly: true });
  }

  /** Of the models at or below a path that policies or aliases care for, the newest of each last. */
  async versions(options: CallOptions & { readonly path?: string } = {}): Promise<readonly VersionStatus[]> {
    const { path } = options;
    const request = path === undefined ? {} : { path };
    return (await this.#masters.call(methods.versions, request, { ...options, readOnly: true })).versions;
  }
}
