/** SDK for rollouts: their status at every site, and the commands with which an evaluation job gates them. */

import { defined } from "../base/defined.ts";
import type { RolloutAction, RolloutStatus } from "../base/models/rollouts.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

/** Options of `Rollouts.promote` and `Rollouts.abort`. */
export type RolloutGuard = CallOptions & {
  /** Fail with `version-mismatch` unless this version is being rolled out: its name, its path or its commit. */
  readonly version?: string;
};

/**
 * Rollouts of aliases and of `main`.
 *
 * @example
 * const [rollout] = await client.rollouts.list({ path: "/models/acme/chat@prod" });
 * if (rollout?.state === "awaiting-promotion") await client.rollouts.promote(rollout.path, { version: "v12" });
 */
export class Rollouts {
  readonly #masters: MasterCalls;

  /** @internal */
  constructor(masters: MasterCalls) {
    this.#masters = masters;
  }

  /** The status of the name `path`, or of all names of the models at or below it. */
  async list(options: CallOptions & { readonly path?: string } = {}): Promise<readonly RolloutStatus[]> {
    const request = defined({ path: options.path });
    return (await this.#masters.call(methods.rollouts, request, { ...options, readOnly: true })).rollouts;
  }

  /** Approves the running wave. With `wave`, only if it is that one. `full` skips all remaining waves. */
  promote(
    path: string,
    options: RolloutGuard & { readonly wave?: number; readonly full?: boolean } = {},
  ): Promise<void> {
    return this.#change(path, "promote", options);
  }

  /** Rejects the version that is being rolled out. The clusters that already serve it go back. */
  abort(path: string, options: RolloutGuard = {}): Promise<void> {
    return this.#change(path, "abort", options);
  }

  /** Sends a rejected version through its waves again: `version`, or else the one rejected last. */
  retry(path: string, options: CallOptions & { readonly version?: string } = {}): Promise<void> {
    return this.#change(path, "retry", options);
  }

  /** Keeps policies from moving the name, here and at the sites. Loads continue, and a rollback still works. */
  pause(path: string, options: CallOptions = {}): Promise<void> {
    return this.#change(path, "pause", options);
  }

  /** Ends a pause, a site's own rollback, or the hold after a restore. For the last, `path` may be a model or `/`. */
  resume(path: string, options: CallOptions = {}): Promise<void> {
    return this.#change(path, "resume", options);
  }

  async #change(path: string, action: RolloutAction, options: Parameters<Rollouts["promote"]>[1] = {}): Promise<void> {
    const { version, wave, full, ...call } = options;
    // A repeated promotion would approve the next wave too.
    const retryUnknown = action === "pause" || action === "resume";
    await this.#masters.call(
      methods.changeRollout,
      { path, action, ...defined({ version, wave, full }) },
      { ...call, retryUnknown },
    );
  }
}
