/**
 * Decides whether the state on disk can be trusted. Unlike the log, it is not flushed on every commit, so a machine
 * crash (but not a process crash) can leave any mix of its pages. `state.json` records the kernel boot id of its last
 * use and whether it was closed cleanly. An unclean state from another boot is rebuilt from checkpoint and log.
 */

import { messageOf } from "../../base/errors.ts";
import { type Disk, isFullDisk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { checkedJson, namesIn, readCheckedJson, writeCheckedJson } from "../directory.ts";

const fileName = "state.json";
const divergedName = "diverged.json";

/**
 * Removes a state that would be rebuilt, before anything opens it: after a power cut, even its first pages may be
 * garbage. `directory` is that of the journal, whose recovery then finds the same doubt.
 */
export async function removeUntrustedState(
  options: ConstructorParameters<typeof StateTrust>[0] & { readonly stateDirectory: string },
): Promise<void> {
  const { disk, stateDirectory, logger } = options;
  const names = await namesIn(disk, stateDirectory);
  const reason = names.length === 0 ? undefined : await new StateTrust(options).doubt();
  if (reason === undefined) return;
  logger.warn("the state is rebuilt from checkpoint and log", { reason });
  // The directory itself may be a mount point.
  for (const name of names) if (name.startsWith("state")) await disk.removeTree(`${stateDirectory}/${name}`);
  await disk.syncDirectory(stateDirectory);
}

export class StateTrust {
  readonly #disk: Disk;
  readonly #directory: string;
  /** `undefined` if the kernel has no boot id. Every unclean start then counts as a reboot. */
  readonly #bootId: string | undefined;
  readonly #logger: Logger;

  constructor(options: { disk: Disk; directory: string; bootId: string | undefined; logger: Logger }) {
    this.#disk = options.disk;
    this.#directory = options.directory;
    this.#bootId = options.bootId;
    this.#logger = options.logger;
  }

  /** Why the state must be rebuilt, or `undefined` if it can be used as it is. */
  async doubt(): Promise<string | undefined> {
    let mark: Readonly<Record<string, unknown>> | undefined;
    try {
      mark = await readCheckedJson(this.#disk, `${this.#directory}/${fileName}`);
    } catch (error) {
      // This does not affect the log, and rebuilding the state is always safe.
      this.#logger.warn("the mark of the state is damaged", {
        error: messageOf(error),
      });
      return "its mark is damaged";
    }
    if (mark === undefined) return "it was never marked";
    if (mark["rebuilding"] === true) return "it was being rebuilt";
    if (mark["clean"] === true) return undefined;
    if (this.#bootId === undefined) return "it was not left cleanly and the kernel gives no boot id";
    if (mark["bootId"] !== this.#bootId) return "the computer was restarted while it was in use";
    return undefined;
  }

  /** The divergence that an earlier run recorded. */
  async diverged(): Promise<string | undefined> {
    const mark = await readCheckedJson(this.#disk, `${this.#directory}/${divergedName}`);
    return mark === undefined ? undefined : String(mark["details"]);
  }

  async markDiverged(details: string): Promise<void> {
    await writeCheckedJson(this.#disk, this.#directory, divergedName, { details });
  }

  /** Another master's state has taken its place. */
  async clearDiverged(): Promise<void> {
    await this.#disk.removeTree(`${this.#directory}/${divergedName}`);
    await this.#disk.syncDirectory(this.#directory);
  }

  /** Must be durable before the state is replaced, so that a partly replaced state is never trusted. */
  async markRebuilding(): Promise<void> {
    await writeCheckedJson(this.#disk, this.#directory, fileName, { rebuilding: true });
  }

  /** Must be durable before the state changes. */
  async markInUse(): Promise<void> {
    await this.#write(false);
  }

  /** Only after the state was flushed. */
  async markClean(): Promise<void> {
    await this.#write(true);
  }

  /** A full disk must not prevent startup: the master can still serve reads. */
  async #write(clean: boolean): Promise<void> {
    const mark = { bootId: this.#bootId ?? "", clean };
    try {
      await writeCheckedJson(this.#disk, this.#directory, fileName, mark);
    } catch (error) {
      if (!isFullDisk(error)) throw error;
      // The mark already says that the state is in use.
      if (!clean) await this.#writeInPlace(checkedJson(mark));
    }
  }

  /** Needs no new space on most file systems. A torn or failed write leaves the state untrusted, which is safe. */
  async #writeInPlace(bytes: Buffer): Promise<void> {
    const path = `${this.#directory}/${fileName}`;
    try {
      const file = await this.#disk.open(path, "write");
      try {
        await file.write(bytes, 0);
        await file.truncate(bytes.length);
        await file.datasync();
      } finally {
        await file.close();
      }
    } catch {
      await this.#disk.removeTree(path);
      await this.#disk.syncDirectory(this.#directory);
    }
  }
}
