/**
 * A site's membership in its journal: the setting `site-home`. It is encrypted as a whole, like the secrets of mounts,
 * and is plain text only if the masters have no key.
 */

import { isSealed, keyOfSealed } from "../../base/auth/sealed.ts";
import type { Path } from "../../base/path.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import type { SealedHook } from "../hooks/hook-store.ts";
import type { StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Invitation } from "./invitation.ts";

/** An invitation, and the key that this site chose for it. */
export type Application = Invitation & { readonly key: string };

export type Membership = Application & {
  readonly token: string;
  /** Wall time. */
  readonly renewMs: number;
  readonly paths: readonly Path[];
  /** Home's region; absent if its release does not report it. */
  readonly place?: string | undefined;
  /** The region before the last renewal. A mount that still has it did not get it from an operator. */
  readonly formerPlace?: string | undefined;
};

export type HomeRecord = {
  readonly joined?: Membership | undefined;
  /** Stored before it is sent, so that any leader can repeat it. It replaces `joined` only when home accepts it. */
  readonly pending?: Application | undefined;
  /** Ids of the latest invitations, so that one that stays in the settings is taken only once. */
  readonly takenIds: readonly string[];
};

const setting = "site-home";
const context = "the credential of this site";

export type HomeStoreDependencies = StoredDocumentsParts & { readonly keys: Pick<SecretKeys, "id" | "open" | "seal"> };

export class HomeStore {
  readonly #deps: HomeStoreDependencies;
  #parsed: { readonly text: string; readonly record: HomeRecord } | undefined;

  constructor(dependencies: HomeStoreDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `unsupported` if this master lacks the key. */
  get(): HomeRecord {
    const text = this.#deps.documents().setting(setting);
    if (text === undefined) return { takenIds: [] };
    if (this.#parsed?.text !== text) {
      const record = JSON.parse(isSealed(text) ? this.#deps.keys.open(text, context) : text) as HomeRecord;
      this.#parsed = { text, record };
    }
    return this.#parsed.record;
  }

  async set(record: HomeRecord): Promise<void> {
    const { proposer } = this.#deps;
    await proposer.propose({
      kind: "set-setting",
      key: setting,
      value: this.#stored(record),
      timeMs: proposer.nowMs(),
    });
  }

  /** For key rotation. */
  sealed(): readonly SealedHook[] {
    const text = this.#deps.documents().setting(setting);
    if (text === undefined) return [];
    return [{ setting, keyId: isSealed(text) ? keyOfSealed(text) : undefined, again: () => this.#stored(this.get()) }];
  }

  #stored(record: HomeRecord): string {
    const { keys } = this.#deps;
    const text = JSON.stringify(record);
    return keys.id === undefined ? text : keys.seal(text, context);
  }
}
