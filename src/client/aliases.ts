/** Names that lead to a version of a model, and to another one for everybody at once when somebody, or a policy, says so. */

import type { Alias } from "../base/models/aliases.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

/** Of `Aliases.set`. */
export type SetAliasOptions = CallOptions & {
  /** Of what was overwritten at `target`: at least 7 of its digits. Absent: what is there now. */
  readonly commit?: string;
  /** Only if nobody has switched it since (`Alias.version`; 0: if there is none), else `version-mismatch`. */
  readonly ifVersion?: number;
  /** Not before the version is READY where the present one is. */
  readonly whenReady?: boolean;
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

  /** All of them, or those at or below a path or of a model there; `historyMax`: with so many of their last switches. */
  async list(
    options: CallOptions & { readonly path?: string; readonly historyMax?: number } = {},
  ): Promise<readonly Alias[]> {
    const { path, historyMax } = options;
    const request = { ...(path === undefined ? {} : { path }), ...(historyMax === undefined ? {} : { historyMax }) };
    return (await this.#masters.call(methods.aliases, request, { ...options, readOnly: true })).aliases;
  }

  /** Where it leads from now on, at all doors; `target` is a directory with a model, or another alias. */
  set(path: string, target: string, options: SetAliasOptions = {}): Promise<Alias> {
    const { commit, ifVersion, whenReady, ...call } = options;
    const request = {
      path,
      target,
      ...(commit === undefined ? {} : { commit }),
      ...(ifVersion === undefined ? {} : { ifVersion }),
      ...(whenReady === undefined ? {} : { whenReady }),
    };
    // Switched twice to the same version is switched once.
    return this.#masters.call(methods.setAlias, request, { ...call, retryUnknown: true });
  }

  /** The versions stay. `not-found`: there is none. */
  async remove(path: string, options: CallOptions = {}): Promise<void> {
    await this.#masters.call(methods.removeAlias, { path }, options);
  }
}
