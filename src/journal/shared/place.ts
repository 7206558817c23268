/**
 * The local directory of a master with a shared journal. It is only a cache of the store: the state, its log position,
 * and copies of checkpoints.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Disk, DiskLock } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { checkpointDirectory, readCheckedJson, writeCheckedJson } from "../directory.ts";
import type { Checkpoints } from "../state/checkpoints.ts";
import { checkMaster, clusterOf, lockPlace } from "../state/place.ts";
import type { StateTrust } from "../state/trust.ts";
import type { Cursor } from "./names.ts";

const identityFile = "shared.json";
const positionFile = "position.json";

/** The log position of a state that has applied `index` in `term`. */
export type Position = Cursor & { readonly term: number };

export type SharedPlaceOptions = {
  readonly disk: Disk;
  readonly directory: string;
  readonly clusterId: ClusterId | undefined;
  readonly id: string;
  readonly bootId: string | undefined;
  readonly logger: Logger;
};

export class SharedPlace {
  readonly clusterId: ClusterId;
  readonly trust: StateTrust;
  readonly checkpoints: Checkpoints;
  /** The last saved position. The state may be further on. */
  readonly position: Position | undefined;
  /** An earlier run found that the state has diverged. */
  readonly diverged: string | undefined;
  readonly #disk: Disk;
  readonly #directory: string;
  readonly #lock: DiskLock;

  private constructor(
    options: SharedPlaceOptions,
    parts: Pick<SharedPlace, "clusterId" | "trust" | "checkpoints" | "position" | "diverged">,
    lock: DiskLock,
  ) {
    this.#disk = options.disk;
    this.#directory = options.directory;
    this.#lock = lock;
    this.clusterId = parts.clusterId;
    this.trust = parts.trust;
    this.checkpoints = parts.checkpoints;
    this.position = parts.position;
    this.diverged = parts.diverged;
  }

  static async open(options: SharedPlaceOptions): Promise<SharedPlace> {
    const { disk, directory, clusterId, id, logger } = options;
    const cluster = await clusterOf(disk, directory, clusterId);
    const file = await readSharedIdentity(disk, directory);
    if (file === undefined) {
      throw new HeadpondError(
        "invalid",
        `${directory}: this is not a shared journal: set journal.type to the type that it was formatted with`,
      );
    }
    checkMaster(directory, file.id, id);
    const { lock, trust, checkpoints } = await lockPlace(options);
    try {
      const position = await readPosition(disk, directory, logger);
      const diverged = await trust.diverged();
      return new SharedPlace(options, { clusterId: cluster, trust, checkpoints, position, diverged }, lock);
    } catch (error) {
      await lock.release();
      throw error;
    }
  }

  /** The path to which a checkpoint is downloaded. */
  get incomingPath(): string {
    return `${checkpointDirectory(this.#directory)}/incoming`;
  }

  async clearIncoming(): Promise<void> {
    await this.#disk.removeTree(this.incomingPath);
  }

  async savePosition(position: Position): Promise<void> {
    await writePosition(this.#disk, this.#directory, position);
  }

  async release(): Promise<void> {
    await this.#lock.release();
  }
}

/** `undefined`: the directory is of another kind of journal. */
export async function readSharedIdentity(disk: Disk, directory: string): Promise<{ readonly id: string } | undefined> {
  const value = await readCheckedJson(disk, `${directory}/${identityFile}`);
  return value === undefined ? undefined : { id: String(value["id"]) };
}

export async function writeSharedIdentity(disk: Disk, directory: string, id: string): Promise<void> {
  await writeCheckedJson(disk, directory, identityFile, { id });
}

export async function writePosition(disk: Disk, directory: string, position: Position): Promise<void> {
  await writeCheckedJson(disk, directory, positionFile, position);
}

/** A missing position is not damage: a checkpoint or the start of the log replaces it. */
async function readPosition(disk: Disk, directory: string, logger: Logger): Promise<Position | undefined> {
  try {
    const value = await readCheckedJson(disk, `${directory}/${positionFile}`);
    const { epoch, slot, index, term } = (value ?? {}) as Partial<Record<keyof Position, unknown>>;
    if (![epoch, slot, index, term].every((count) => Number.isSafeInteger(count))) return undefined;
    return { epoch, slot, index, term } as Position;
  } catch (error) {
    logger.warn("the state's log position is unknown", { error: String(error) });
    return undefined;
  }
}
