/** SDK for access control: grants, and the tokens and keys that authenticate users and programs. */

import type { AccessChange, AccessState } from "../rpc/access-schemas.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import type { Session } from "./session.ts";

const { methods } = masterService;

/**
 * Grants, tokens and keys.
 *
 * @example
 * await client.permissions.change({ grant: [{ to: "group:research", right: "read", path: "/models" }] });
 */
export class Permissions {
  readonly #masters: MasterCalls;
  readonly #session: Session;

  /** @internal */
  constructor(masters: MasterCalls, session: Session) {
    this.#masters = masters;
    this.#session = session;
  }

  /** Returns the grants and credentials that this client may see. */
  state(options: CallOptions = {}): Promise<AccessState> {
    return this.#masters.call(methods.access, {}, { ...options, readOnly: true });
  }

  /** Applies the change atomically and returns the new version of the access state. */
  async change(
    change: AccessChange,
    options: CallOptions & {
      /** Gets the symbolic links that a new grant hides from everybody, or a path that a new token cannot read yet. */
      readonly onWarning?: (message: string) => void;
    } = {},
  ): Promise<number> {
    const { onWarning, ...call } = options;
    const { version, warning } = await this.#session.change(methods.changeAccess, change, call);
    if (warning !== undefined) onWarning?.(warning);
    return version;
  }
}
