/** SDK for aliases: names that point to a model version and switch atomically for all readers. */

import { defined } from "../base/defined.ts";
import type { Alias, ModelVersion } from "../base/models/aliases.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

/** Options of `Aliases.set`. */
export type SetAliasOptions = CallOptions & {
  /** Select an overwritten revision of `target` by at least 7 digits of its commit. Default: the current one. */
  readonly commit?: string;
  /** Fail with `version-mismatch` unless `Alias.version` equals this value. Use 0 to require a new alias. */
  readonly ifVersion?: number;
  /** Defer the switch until the new version is READY wherever the current version is. */
  readonly whenReady?: boolean;
  /**
   * By default an unfinished version, such as one with truncated weights or a missing shard, fails with `corrupt`.
   * `true` also requires weights, and reads a published version again. `false` skips the check.
   */
  readonly check?: boolean;
  /** Reject what the alias has served since `target`, so that no policy returns to it. A site may do this too. */
  readonly rollback?: boolean;
};

/**
 * Aliases of models.
 *
 * @example
 * const { target, history } = await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v12");
 */
export class Aliases {
  readonly #masters: MasterCalls;

  /** @internal */
  constructor(masters: MasterCalls) {
    this.#masters = masters;
  }

  /**
   * Lists all aliases, or those at or below `path` or of a model there. `historyMax` is the number of recent switches
   * to include for each.
   */
  async list(
    options: CallOptions & { readonly path?: string; readonly historyMax?: number } = {},
  ): Promise<readonly Alias[]> {
    const { path, historyMax } = options;
    const request = defined({ path, historyMax });
    return (await this.#masters.call(methods.aliases, request, { ...options, readOnly: true })).aliases;
  }

  /**
   * All aliases without their history, and the versions that were rolled back. `only` narrows that.
   * @internal
   */
  withRejected(
    options: CallOptions,
    only: { readonly path?: string; readonly onlyRejected?: boolean } = {},
  ): Promise<{ readonly aliases: readonly Alias[]; readonly rejected?: readonly ModelVersion[] }> {
    return this.#masters.call(methods.aliases, { historyMax: 0, ...only }, { ...options, readOnly: true });
  }

  /** Points the alias `path` to `target`, a model directory or another alias, on all gateways. */
  set(path: string, target: string, options: SetAliasOptions = {}): Promise<Alias> {
    const { commit, ifVersion, whenReady, check, rollback, ...call } = options;
    const request = {
      path,
      target,
      ...defined({ commit, ifVersion, whenReady, check, rollback }),
    };
    // Idempotent, so it is safe to retry.
    return this.#masters.call(methods.setAlias, request, { ...call, retryUnknown: true });
  }

  /** Removes the alias but not its versions. Throws `not-found` if it does not exist. */
  async remove(path: string, options: CallOptions = {}): Promise<void> {
    await this.#masters.call(methods.removeAlias, { path }, options);
  }
}
