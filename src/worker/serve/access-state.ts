/**
 * A worker's knowledge of access control. Masters send the setting with heartbeat replies, and the worker stores it in
 * every cache directory. Until a master answers, access control counts as on if
 *
 * - the stored setting is on,
 * - the worker has a certificate or `access.tokenFile`, because it may have been turned on in the meantime, or
 * - no setting is stored, and the worker has the node token that `up` generates.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import { type AccessRecord, readAccessRecord, writeAccessRecord } from "../../io/access-record.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { AccessUpdates } from "../../rpc/access-updates.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";

/** After a start, requests without node credentials wait at most this long for the first master. */
const firstContactMs = 2000;

export type AccessStateDependencies = {
  readonly directories: readonly Pick<
    CacheDirectory,
    "path" | "state" | "identity" | "disk" | "isUsable" | "whileUsable"
  >[];
  readonly clock: Clock;
  readonly logger: Logger;
  /** Names of the configured masters. */
  readonly masters: readonly string[];
  /** The worker has a certificate, or `access.tokenFile` is set. */
  readonly isExpected: boolean;
  /** The worker has a certificate or a node secret. */
  readonly hasCredentials: boolean;
};

export class AccessState {
  readonly #deps: AccessStateDependencies;
  readonly #listeners = new Set<() => void>();
  readonly #saving = new Mutex();
  readonly #untried: Set<string>;
  readonly #contact = Promise.withResolvers<void>();
  #contactTimer: Timer | undefined;
  #record: AccessRecord | undefined;
  /** The record that all working directories have. */
  #saved: AccessRecord | undefined;
  #hasSaveFailed = false;
  #isAssumedOn: boolean;

  private constructor(dependencies: AccessStateDependencies, record: AccessRecord | undefined) {
    const { masters, clock, isExpected, hasCredentials } = dependencies;
    this.#deps = dependencies;
    this.#record = record;
    this.#isAssumedOn = isExpected || (record === undefined && hasCredentials);
    this.#untried = new Set(masters);
    if (masters.length > 0) this.#contactTimer = clock.timer(firstContactMs, () => this.#endWaiting());
  }

  /** Reads the stored setting. If the directories disagree, "on" and then the newest version wins. */
  static async open(dependencies: AccessStateDependencies): Promise<AccessState> {
    const working = dependencies.directories.filter(({ state }) => state !== "failed");
    const records = await Promise.all(working.map(({ disk, path }) => readAccessRecord(disk, path)));
    const [record] = records
      .filter((each) => each !== undefined)
      .sort((a, b) => Number(b.isOn) - Number(a.isOn) || b.version - a.version);
    return new AccessState(dependencies, record);
  }

  /** Whether the worker enforces access control. */
  get isOn(): boolean {
    return this.#isAssumedOn || this.#record?.isOn === true;
  }

  /** Whether access control is enforced only because no master has answered yet. */
  get isAssumed(): boolean {
    return this.#isAssumedOn && this.#record?.isOn !== true;
  }

  /** The newest policy version that a master has reported. */
  get version(): number {
    return this.#record?.version ?? 0;
  }

  /** Resolves when a master has answered, or all have failed once. Undefined from then on. */
  get firstContact(): Promise<void> | undefined {
    return this.#contactTimer === undefined ? undefined : this.#contact.promise;
  }

  /** Calls `listener` after each change of `isOn` or `version`. */
  onChange(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** Applies a heartbeat reply. Masters of a release without access control send no update. */
  learn({ isOn, version, isBehind }: Omit<AccessUpdates, "key"> = { isOn: false, version: 0 }): void {
    if (isBehind === true) return;
    const clusterId = this.#clusterId();
    // A cluster that was restored from a backup has a new id, and may have a lower version.
    const isOutdated = this.#record?.clusterId === clusterId && version < this.version;
    if (!isOutdated) this.#set({ clusterId, isOn, version });
    this.#endWaiting();
  }

  /** A master could not be attached to. `isRefusal`: it rejected the worker's credentials, so access control is on. */
  noteFailure(master: string, isRefusal: boolean): void {
    if (isRefusal) this.#set({ clusterId: this.#clusterId(), version: 0, ...this.#record, isOn: true });
    this.#untried.delete(master);
    if (isRefusal || this.#untried.size === 0) this.#endWaiting();
  }

  /** Stores the setting again, after a cache directory was emptied. */
  saveAgain(): void {
    void this.#saving.run(() => {
      this.#saved = undefined;
      return this.#save();
    });
  }

  /** Resolves when the setting is on disk. */
  async close(): Promise<void> {
    this.#endWaiting();
    await this.#saving.drained();
  }

  #clusterId(): string | undefined {
    return this.#deps.directories.find(({ identity }) => identity.clusterId !== undefined)?.identity.clusterId;
  }

  #set(record: AccessRecord): void {
    const wasOn = this.isOn;
    const version = this.version;
    this.#isAssumedOn = false;
    if (!isSame(this.#record, record)) this.#record = record;
    if (this.#saved !== this.#record && this.#saving.isIdle) void this.#saving.run(() => this.#save());
    if (wasOn !== this.isOn || version !== this.version) for (const listener of this.#listeners) listener();
  }

  /** Never rejects. The next heartbeat retries a failed write. */
  async #save(): Promise<void> {
    const { directories, logger } = this.#deps;
    for (let record = this.#record; record !== undefined && record !== this.#saved; record = this.#record) {
      const current = record;
      const working = directories.filter(({ isUsable }) => isUsable);
      const results = await Promise.allSettled(
        working.map((each) => each.whileUsable(writeAccessRecord(each.disk, each.path, current))),
      );
      const failure = results.find((result) => result.status === "rejected");
      if (failure !== undefined && !this.#hasSaveFailed) {
        logger.error("could not store the access setting", { error: toHeadpondError(failure.reason).message });
      }
      this.#hasSaveFailed = failure !== undefined;
      // Without a working drive, the first that returns must get the record.
      if (this.#hasSaveFailed || working.length === 0) return;
      this.#saved = current;
    }
  }

  #endWaiting(): void {
    this.#contactTimer?.clear();
    this.#contactTimer = undefined;
    this.#contact.resolve();
  }
}

function isSame(one: AccessRecord | undefined, other: AccessRecord): boolean {
  return one?.isOn === other.isOn && one.version === other.version && one.clusterId === other.clusterId;
}
