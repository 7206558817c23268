/**
 * Types and metadata files for online migration ("move") between journals (docs/internals/migration.md): the mark that ends the
 * old journal, each master's status, and the files that record progress. `move/moving-journal.ts` migrates.
 */

import type { Disk } from "../io/disk/disk.ts";
import { readCheckedJson, writeCheckedJson } from "./directory.ts";

export type JournalType = "local" | "raft" | "zookeeper";

/** Raw values of the configuration by full key, for the new journal. */
export type MoveSettings = Readonly<Record<string, unknown>>;

export type MoveMember = { readonly address: string; readonly incarnation: string };

/** The entry at which the old journal ends. */
export type MoveMark = {
  readonly move: string;
  /** Generation of the new journal. */
  readonly generation: number;
  readonly from: JournalType;
  readonly to: JournalType;
  /** The leader when the mark was proposed, which should also lead the new journal. */
  readonly leader: string;
  /** The initial members of the new journal. */
  readonly members: Readonly<Record<string, MoveMember>>;
};

/** The first entry of the new journal: the old one's last index and the digest of the state there. */
export type MoveArrival = { readonly move: string; readonly index: number; readonly digest: string };

/** What a master is asked to prepare. */
export type MovePlan = {
  readonly move: string;
  readonly to: JournalType;
  readonly settings: MoveSettings;
  /** The address at which other masters will reach this master's journal; empty if it has no traffic of its own. */
  readonly address: string;
};

export type MovePhase = "none" | "preparing" | "ready" | "moving" | "moved" | "left-behind";

export type MoveReport = {
  readonly id: string;
  readonly type: JournalType;
  readonly generation: number;
  readonly leads: boolean;
  readonly phase: MovePhase;
  /** Id of the move that is prepared, or that created this journal. */
  readonly move: string | undefined;
  readonly from: JournalType | undefined;
  readonly to: JournalType | undefined;
  readonly appliedIndex: number;
  readonly copiedIndex: number;
  readonly member: MoveMember | undefined;
  /** The index at which the last move ended the old journal, and the digest of the state there. */
  readonly cut: { readonly index: number; readonly digest: string } | undefined;
  /** URI of the journal that the last move created, if it is in shared storage. */
  readonly store: string | undefined;
  /** Why the master is not ready for the move. */
  readonly problem: string | undefined;
};

/** Writes move marks into commands and finds them in the state, because the journal does not interpret commands. */
export interface MoveMarks {
  /** The mark that this command is; cheap for all others. */
  read(payload: Uint8Array): MoveMark | undefined;
  encode(mark: MoveMark): Uint8Array;
  encodeArrival(arrival: MoveArrival): Uint8Array;
  /** The newest in the state. */
  newest(): MoveMark | undefined;
  newestArrival(): MoveArrival | undefined;
}

// Files. `move.json` and `current.json` are in the master's directory, `moved.json` in that of a journal that a move brought.

const preparedName = "move.json";
const currentName = "current.json";
const movedName = "moved.json";

/** A move that this master prepares. */
export type PreparedFile = MovePlan & { readonly generation: number; readonly incarnation: string };

/** Records the move that created a journal. */
export type MovedFile = {
  readonly move: string;
  readonly generation: number;
  readonly from: JournalType;
  readonly to: JournalType;
  readonly settings: MoveSettings;
  readonly address: string;
  readonly incarnation: string;
  readonly index: number;
  readonly term: number;
  readonly digest: string;
};

export function storeOf(settings: MoveSettings): string | undefined {
  const store = settings["journal.zookeeper.store"];
  return typeof store === "string" ? store : undefined;
}

export async function readPrepared(disk: Disk, master: string): Promise<PreparedFile | undefined> {
  return (await readCheckedJson(disk, `${master}/${preparedName}`)) as PreparedFile | undefined;
}

export async function writePrepared(disk: Disk, master: string, file: PreparedFile): Promise<void> {
  await writeCheckedJson(disk, master, preparedName, file);
}

export async function forgetPrepared(disk: Disk, master: string): Promise<void> {
  await disk.removeTree(`${master}/${preparedName}`);
  await disk.syncDirectory(master);
}

export async function readMoved(disk: Disk, journal: string): Promise<MovedFile | undefined> {
  return (await readCheckedJson(disk, `${journal}/${movedName}`)) as MovedFile | undefined;
}

export async function writeMoved(disk: Disk, journal: string, file: MovedFile): Promise<void> {
  await writeCheckedJson(disk, journal, movedName, file);
}

/** Makes the journal in `directory`, a name in the master's directory, the active one. */
export async function writeCurrent(disk: Disk, master: string, directory: string): Promise<void> {
  await writeCheckedJson(disk, master, currentName, { directory });
}

/** Names of copies that moves made. Others beside them, as the `journal-old` of an operator, are not ours to remove. */
const targetPattern = /^journal-[0-9a-f]{16}$/;

export function targetDirectory(move: string): string {
  return `journal-${move}`;
}

/**
 * Cleans up a locked master directory before startup: renames the active journal to its usual name, and removes former
 * journals and unfinished copies. The next call completes the work after a crash.
 */
export async function settleMoves(disk: Disk, master: string): Promise<void> {
  const current = (await readCheckedJson(disk, `${master}/${currentName}`))?.["directory"];
  const names = await disk.list(master);
  if (typeof current === "string" && names.includes(current)) {
    await disk.removeTree(`${master}/journal`);
    await disk.rename(`${master}/${current}`, `${master}/journal`);
    await disk.syncDirectory(master);
  }
  if (typeof current === "string") {
    await disk.removeTree(`${master}/${currentName}`);
    await disk.syncDirectory(master);
    // The prepared move is complete.
    await forgetPrepared(disk, master);
  }
  for (const name of names) {
    if (targetPattern.test(name) && name !== current) await disk.removeTree(`${master}/${name}`);
  }
}
