/**
 * The policy that a master enforces.
 *
 * After a start, the state may be older than what this master has already enforced: the log is still being replayed, or
 * no leader has confirmed its end. Until the state has caught up, the master enforces a policy that admits only nodes.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import type { AccessRecord } from "../../io/access-record.ts";
import type { Logger } from "../../io/logger.ts";
import { Policy } from "../../namespace/policy.ts";

/** The access setting on a master's disk. */
export type AccessMemory = {
  /** The record of this cluster at the start of the process. */
  readonly record: AccessRecord | undefined;
  /** The configuration is one for access control, which may have been turned on while this master was down. */
  readonly isExpected: boolean;
  readonly save: (policy: Pick<Policy, "isOn" | "version">) => Promise<void>;
};

export type EnforcedPolicyDependencies = {
  readonly namespace: { readonly policy: Policy };
  /** Absent: the state is always trusted. */
  readonly memory?: AccessMemory | undefined;
  /** Access control must be on: until the state says so, only nodes are admitted. */
  readonly isRequired?: boolean;
  /** Whether the state has included all acknowledged changes at some time since the start. */
  readonly hasCaughtUp: () => boolean;
  readonly logger: Logger;
};

const nodesOnly = new Policy({ version: 0, isOn: true });

export class EnforcedPolicy {
  readonly #deps: EnforcedPolicyDependencies;
  readonly #saving = new Mutex();
  #isTrusted: boolean;
  #failedVersion: number | undefined;
  #saved: Pick<Policy, "isOn" | "version">;

  constructor(dependencies: EnforcedPolicyDependencies) {
    this.#deps = dependencies;
    this.#isTrusted = dependencies.memory === undefined;
    this.#saved = dependencies.memory?.record ?? { isOn: false, version: 0 };
  }

  /** The same object until the policy changes. */
  get current(): Policy {
    return (!this.#isTrusted || !this.stored.isOn) && this.isBehind ? nodesOnly : this.stored;
  }

  /** The policy as the state has it. */
  get stored(): Policy {
    return this.#deps.namespace.policy;
  }

  /** Whether the state may allow more than the cluster does. */
  get isBehind(): boolean {
    const { memory, hasCaughtUp, isRequired } = this.#deps;
    if (isRequired === true && !this.stored.isOn) return true;
    this.#isTrusted ||= hasCaughtUp();
    if (this.#isTrusted || memory === undefined) return false;
    const { record, isExpected } = memory;
    const { isOn, version } = this.stored;
    if (record?.isOn === true && (version < record.version || (version === record.version && !isOn))) return true;
    return isExpected && !isOn;
  }

  /** Writes the policy's version to disk if it has changed. Never rejects; the next call retries a failed write. */
  async save(): Promise<void> {
    const { memory, logger } = this.#deps;
    if (memory === undefined || this.#isSaved()) return;
    await this.#saving.run(async () => {
      if (this.#isSaved()) return;
      const { isOn, version } = this.stored;
      try {
        await memory.save({ isOn, version });
        this.#saved = { isOn, version };
      } catch (error) {
        if (this.#failedVersion !== version) {
          logger.error("could not store the access setting", { error: toHeadpondError(error).message });
        }
        this.#failedVersion = version;
      }
    });
  }

  #isSaved(): boolean {
    return this.isBehind || (this.#saved.version === this.stored.version && this.#saved.isOn === this.stored.isOn);
  }
}
