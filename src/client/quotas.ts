/** SDK for the teams' quotas on the cache space that they protect. */

import type { QuotaStatus } from "../base/auth/quotas.ts";
import type { WorkerId } from "../base/ids.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

/** A team is a Kubernetes namespace or `user:NAME`. The quota of `*` applies to all teams without their own. */
export class Quotas {
  readonly #masters: MasterCalls;

  /** @internal */
  constructor(masters: MasterCalls) {
    this.#masters = masters;
  }

  /** Lists each team with what it protects on its fullest worker, or on `worker`. A team sees only itself. */
  async list(options: CallOptions & { readonly worker?: WorkerId } = {}): Promise<readonly QuotaStatus[]> {
    const request = options.worker === undefined ? {} : { worker: options.worker };
    return (await this.#masters.call(methods.quotas, request, { ...options, readOnly: true })).quotas;
  }

  /**
   * `limit` applies on each worker: `200GiB`, `40%` of its cache, or `unlimited`. Returns the new list. With `isBrief`, that
   * may leave out the other teams.
   */
  async set(
    team: string,
    limit: string,
    { isBrief, ...options }: CallOptions & { readonly isBrief?: boolean } = {},
  ): Promise<readonly QuotaStatus[]> {
    const request = { team, limit, ...(isBrief === true && { isBrief }) };
    return (await this.#masters.call(methods.setQuota, request, { ...options, retryUnknown: true })).quotas;
  }

  /** Removes a team's own quota, if it has one. Returns the new list. */
  async remove(team: string, options: CallOptions = {}): Promise<readonly QuotaStatus[]> {
    return (await this.#masters.call(methods.setQuota, { team }, { ...options, retryUnknown: true })).quotas;
  }
}
