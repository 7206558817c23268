/** Bugs that only real drives show, planted in real processes. The drive checker must find each. */

import { type Edit, edit } from "../simulators/planted-copy.ts";

export type DriveMutation = {
  readonly name: string;
  readonly edits: readonly Edit[];
  /** Selects the faults that show it. */
  readonly faults: string;
  /** The violation that it causes. */
  readonly symptom: RegExp;
};

export const driveMutations: readonly DriveMutation[] = [
  {
    name: "a name leads to unsynced files",
    edits: [edit("worker/files/findings", "(file) => file.hasUnsyncedBlocks", "() => false")],
    faults: "^power cut after a load",
    symptom: /wrong bytes after a power cut/,
  },
  {
    name: "a failed sync is repeated without writing its pages again",
    edits: [
      edit("worker/cache/file-records", "for (const block of blocks) {", "for (const block of blocks.slice(0, 0)) {"),
    ],
    faults: "^writes",
    symptom: /the running engine of \w+ got: wrong bytes/,
  },
  {
    name: "a master opens a state file that it cannot trust",
    edits: [edit("journal/state/trust", "names.length === 0", "names.length >= 0")],
    faults: "^power cut while the state grows",
    symptom: /the master does not start after a power cut/,
  },
  {
    name: "a failed drive stays in service",
    edits: [
      edit("worker/cache/cache-directory", "fail(error: unknown): void {", "fail(error: unknown): void { return;"),
    ],
    faults: "^drive dies",
    symptom: /the start of \w+ (has failed|has made no progress|does not end)/,
  },
  {
    name: "no watchdog notices a hung drive",
    edits: [edit("worker/cache/drive-watchdog", "isWaiting && advance", "false && advance")],
    faults: "^drive hangs",
    symptom: /has made no progress for 30 s, and doctor/,
  },
];
