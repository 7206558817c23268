/**
 * The migration target interface, and its implementation in a directory for the local and Raft journals. A target holds
 * a checkpoint of the old journal and the committed entries after it, and nothing else.
 */

import { present } from "../../base/assert.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { configurationOf } from "../../raft/membership.ts";
import { checkpointDirectory, readBootId, walDirectory, writeMeta } from "../directory.ts";
import type { Entry, SavedCheckpoint } from "../journal.ts";
import { recordType, type WalRecord } from "../log/record.ts";
import { SpareSegments } from "../log/spare-segments.ts";
import { defaultWalLimits, Wal } from "../log/wal.ts";
import type { PreparedFile } from "../migration.ts";
import { writeIdentity } from "../raft/identity.ts";
import { Checkpoints } from "../state/checkpoints.ts";
import { StateTrust } from "../state/trust.ts";
import type { MoveCut } from "./gate.ts";

export interface MoveTarget {
  /** The target cannot start at the first entry, and needs a checkpoint. */
  readonly needsBase: boolean;
  /** Why the target is waiting; absent if it is not. */
  readonly trouble?: string | undefined;
  /** Restarts after a checkpoint of the old journal, or from index 0. Resolves with the target's last index. */
  begin(base: SavedCheckpoint | undefined): Promise<number>;
  /** In order and without gaps, durable when it resolves. */
  append(entries: readonly Entry[]): Promise<void>;
  /**
   * Turns the target, which holds all entries up to the cut, into the new journal. `seal` writes one more file once the
   * directory exists. The writes need no ordering: none counts until the master's directory names this one.
   */
  finish(cut: MoveCut, seal: () => Promise<void>): Promise<void>;
  close(): Promise<void>;
}

export type MoveTargetOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  /** The new journal's directory on this master. */
  readonly directory: string;
  readonly clusterId: ClusterId;
  readonly id: string;
  readonly plan: PreparedFile;
  readonly bootId?: string | undefined;
  readonly segmentBytes?: number;
};

const noBytes = new Uint8Array(0);

export class DirectoryTarget implements MoveTarget {
  readonly needsBase = false;
  readonly #options: MoveTargetOptions;
  #wal: Wal | undefined;

  constructor(options: MoveTargetOptions) {
    this.#options = options;
  }

  async begin(base: SavedCheckpoint | undefined): Promise<number> {
    const { disk, clock, logger, directory, clusterId } = this.#options;
    const { segmentBytes = defaultWalLimits.segmentBytes } = this.#options;
    await this.close();
    await disk.removeTree(directory);
    await disk.makeDirectory(walDirectory(directory));
    await linkCheckpoint(disk, directory, base);
    const log = { disk, directory: walDirectory(directory), clusterId };
    await Wal.create({ ...log, segmentBytes }, (base?.index ?? 0) + 1, base?.term ?? 0);
    const limits = { ...defaultWalLimits, segmentBytes, reserveBytes: 0 };
    // Create spare segments now instead of at the cut: filling one keeps the disk busy, and the new journal reuses
    // them.
    const spares = new SpareSegments({ ...log, ...limits, clock, logger });
    await spares.open();
    await spares.close();
    // A failed copy is restarted.
    this.#wal = await Wal.open({ ...log, clock, logger, limits, onFatal: () => {} });
    return base?.index ?? 0;
  }

  async append(entries: readonly Entry[]): Promise<void> {
    await this.#write(entries.map(({ index, term, payload }) => ({ type: recordType.entry, index, term, payload })));
  }

  async finish({ mark, index, term }: MoveCut, seal: () => Promise<void>): Promise<void> {
    const { disk, clock, directory, clusterId, id, plan } = this.#options;
    const endLog = async (): Promise<void> => {
      // All entries are already committed, so the log starts at that term without a vote.
      await this.#write([{ type: recordType.hardState, index: index + 1, term, payload: noBytes }]);
      await this.close();
    };
    const met = Object.fromEntries(Object.entries(mark.members).map(([name, { incarnation }]) => [name, incarnation]));
    const founders = { ...configurationOf(Object.keys(mark.members)), members: mark.members };
    const identity = { id, incarnation: plan.incarnation, founders, met };
    await allOf([
      endLog(),
      ...(plan.to === "raft" ? [writeIdentity(disk, directory, identity)] : []),
      trustState(this.#options),
      writeMeta(disk, directory, clusterId, clock.wallMs()),
      seal(),
    ]);
  }

  async close(): Promise<void> {
    const wal = this.#wal;
    this.#wal = undefined;
    await wal?.close();
  }

  async #write(records: readonly WalRecord[]): Promise<void> {
    const wal = present(this.#wal, "a target is begun before it is written");
    for (let done = 0; done < records.length;) done += await wal.append(records.slice(done));
  }
}

/** The state stays in place, because it matches the new log. */
export async function trustState(
  options: Pick<MoveTargetOptions, "disk" | "directory" | "bootId" | "logger">,
): Promise<void> {
  const { disk, directory, logger } = options;
  const bootId = options.bootId ?? (await readBootId(disk));
  await new StateTrust({ disk, directory, bootId, logger }).markInUse();
}

/** Like `Promise.all`, but waits for all promises even after a failure. */
export async function allOf(work: readonly Promise<void>[]): Promise<void> {
  for (const outcome of await Promise.allSettled(work)) if (outcome.status === "rejected") throw outcome.reason;
}

/** A hard link is enough, because checkpoints never change. */
async function linkCheckpoint(disk: Disk, directory: string, base: SavedCheckpoint | undefined): Promise<void> {
  const into = checkpointDirectory(directory);
  await disk.makeDirectory(into);
  if (base === undefined) return;
  const linked = `${into}/linked`;
  await disk.link(base.path, linked);
  const { index, term, digest, bytes, xxh64 } = base;
  // Without a membership: the members of the new journal are others.
  const about = { index, term, digest, bytes, xxh64, configuration: undefined };
  await new Checkpoints({ disk, directory: into }).adopt(linked, about);
}
