/** Durable copies of state files. */

import type { FileChecksum } from "./store.ts";

/** The part of the `Disk` interface (io/disk/disk.ts) that state files need. */
export interface StoreDisk {
  makeDirectory(path: string): Promise<void>;
  rename(from: string, to: string): Promise<void>;
  removeTree(path: string): Promise<void>;
  syncDirectory(path: string): Promise<void>;
  open(path: string, mode: "write" | "open-or-create"): Promise<StoreFile>;
  stat(path: string): Promise<{ readonly sizeBytes: number }>;
  space(path: string): Promise<{ readonly freeBytes: number }>;
}

export interface StoreFile {
  read(buffer: Uint8Array, position: number): Promise<number>;
  readSync(buffer: Uint8Array, position: number): number;
  truncate(sizeBytes: number): Promise<void>;
  datasync(): Promise<void>;
  close(): Promise<void>;
}

export interface StoreCopier {
  /**
   * Copies the runs of `from` to their places in the new file `to` of `sizeBytes`, with `head` for its first bytes; all else is
   * zeros. Durable when it resolves.
   */
  copy(request: {
    readonly from: StoreFile;
    readonly to: string;
    readonly sizeBytes: number;
    readonly head: Uint8Array;
    /** Position and length, ascending. */
    readonly runs: Iterable<readonly [position: number, length: number]>;
    /** Changes what was read before it is written. */
    readonly amend?: (bytes: Uint8Array, position: number) => void;
    readonly signal?: AbortSignal;
  }): Promise<FileChecksum>;
}

/** Copies at the copier's rate limit, because a new master may share its disk. Durable when it resolves. */
export async function copyWhole(copier: StoreCopier, disk: StoreDisk, path: string, to: string): Promise<void> {
  const { sizeBytes } = await disk.stat(path);
  const from = await disk.open(path, "write");
  try {
    await copier.copy({ from, to, sizeBytes, head: Buffer.alloc(0), runs: [[0, sizeBytes]] });
  } finally {
    await from.close();
  }
}

export async function syncFile(disk: StoreDisk, path: string): Promise<void> {
  const file = await disk.open(path, "write");
  try {
    await file.datasync();
  } finally {
    await file.close();
  }
}
