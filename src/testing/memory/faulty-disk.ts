/**
 * A fault-injecting wrapper around any `Disk`. A fault matches by operation and path, may skip the first calls, and
 * fires a given number of times. `readSync` and `writeSync` get the faults of `read` and `write`, except delays.
 */

import type { Clock } from "../../io/clock.ts";
import type { Disk, DiskFile, DiskLock, DiskSpace, FileStat, OpenMode, OpenOptions } from "../../io/disk/disk.ts";

export type DiskOperation =
  | "open"
  | "read"
  | "write"
  | "datasync"
  | "truncate"
  | "stat"
  | "list"
  | "makeDirectory"
  | "rename"
  | "link"
  | "unlink"
  | "remove"
  | "syncDirectory"
  | "space"
  | "lock";

export type FaultEffect =
  /** The operation has no effect and fails with this `code`, such as `EIO` or `ENOSPC`. */
  | { readonly kind: "error"; readonly code: string }
  /** The operation takes effect and then reports failure. */
  | { readonly kind: "error-after"; readonly code: string }
  /** The operation begins later. */
  | { readonly kind: "slow"; readonly delayMs: number }
  /** The operation begins when `until` is fulfilled. */
  | { readonly kind: "hang"; readonly until: Promise<void> }
  /** Reads only: flips one bit at file offset `position`. */
  | { readonly kind: "flip"; readonly position: number };

export type Fault = {
  readonly operation: DiskOperation;
  /** Paths that contain this text, or match; absent: all. */
  readonly path?: string | RegExp;
  /** Matching calls to let through first. */
  readonly skip?: number;
  /** How often the fault fires; unlimited if absent. */
  readonly times?: number;
  readonly effect: FaultEffect;
};

type ArmedFault = { readonly fault: Fault; seenCount: number };

export class FaultyDisk implements Disk {
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #faults = new Set<ArmedFault>();

  constructor({ disk, clock }: { readonly disk: Disk; readonly clock: Clock }) {
    this.#disk = disk;
    this.#clock = clock;
  }

  /** Arms a fault and returns a function that disarms it. All matching faults fire, in the order of arming. */
  inject(fault: Fault): () => void {
    const armed: ArmedFault = { fault, seenCount: 0 };
    this.#faults.add(armed);
    return () => void this.#faults.delete(armed);
  }

  /** Disarms everything. */
  heal(): void {
    this.#faults.clear();
  }

  async open(path: string, mode: OpenMode, options?: OpenOptions): Promise<DiskFile> {
    const file = await this.#run("open", path, () => this.#disk.open(path, mode, options));
    return new FaultyFile(file, {
      run: (operation, body) => this.#run(operation, path, body),
      strike: (operation) => this.#strike(operation, path),
    });
  }

  stat(path: string): Promise<FileStat> {
    return this.#run("stat", path, () => this.#disk.stat(path));
  }

  realPath(path: string): Promise<string> {
    return this.#run("stat", path, () => this.#disk.realPath(path));
  }

  list(path: string): Promise<readonly string[]> {
    return this.#run("list", path, () => this.#disk.list(path));
  }

  makeDirectory(path: string): Promise<void> {
    return this.#run("makeDirectory", path, () => this.#disk.makeDirectory(path));
  }

  rename(from: string, to: string): Promise<void> {
    return this.#run("rename", from, () => this.#disk.rename(from, to));
  }

  link(from: string, to: string): Promise<void> {
    return this.#run("link", to, () => this.#disk.link(from, to));
  }

  unlink(path: string): Promise<void> {
    return this.#run("unlink", path, () => this.#disk.unlink(path));
  }

  removeDirectory(path: string): Promise<void> {
    return this.#run("remove", path, () => this.#disk.removeDirectory(path));
  }

  removeTree(path: string): Promise<void> {
    return this.#run("remove", path, () => this.#disk.removeTree(path));
  }

  syncDirectory(path: string): Promise<void> {
    return this.#run("syncDirectory", path, () => this.#disk.syncDirectory(path));
  }

  space(path: string): Promise<DiskSpace> {
    return this.#run("space", path, () => this.#disk.space(path));
  }

  lock(path: string): Promise<DiskLock | undefined> {
    return this.#run("lock", path, () => this.#disk.lock(path));
  }

  async #run<T>(
    operation: DiskOperation,
    path: string,
    body: (effects: readonly FaultEffect[]) => Promise<T>,
  ): Promise<T> {
    const effects = this.#strike(operation, path);
    for (const effect of effects) {
      if (effect.kind === "slow") await this.#clock.sleep(effect.delayMs);
      if (effect.kind === "hang") await effect.until;
    }
    throwFirst(effects, "error", operation, path);
    const result = await body(effects);
    throwFirst(effects, "error-after", operation, path);
    return result;
  }

  #strike(operation: DiskOperation, path: string): readonly FaultEffect[] {
    const effects: FaultEffect[] = [];
    for (const armed of this.#faults) {
      const { fault } = armed;
      if (fault.operation !== operation) continue;
      if (typeof fault.path === "string" ? !path.includes(fault.path) : fault.path?.test(path) === false) continue;
      const index = armed.seenCount++ - (fault.skip ?? 0);
      if (index >= 0 && index < (fault.times ?? Number.POSITIVE_INFINITY)) effects.push(fault.effect);
    }
    return effects;
  }
}

type FaultGate = {
  readonly run: <T>(operation: DiskOperation, body: (effects: readonly FaultEffect[]) => Promise<T>) => Promise<T>;
  readonly strike: (operation: DiskOperation) => readonly FaultEffect[];
};

class FaultyFile implements DiskFile {
  readonly path: string;
  readonly #file: DiskFile;
  readonly #gate: FaultGate;

  constructor(file: DiskFile, gate: FaultGate) {
    this.path = file.path;
    this.#file = file;
    this.#gate = gate;
  }

  read(buffer: Uint8Array, position: number): Promise<number> {
    return this.#gate.run("read", async (effects) => {
      const count = await this.#file.read(buffer, position);
      flip(effects, buffer.subarray(0, count), position);
      return count;
    });
  }

  readSync(buffer: Uint8Array, position: number): number {
    const effects = this.#gate.strike("read");
    throwFirst(effects, "error", "read", this.path);
    const count = this.#file.readSync(buffer, position);
    flip(effects, buffer.subarray(0, count), position);
    throwFirst(effects, "error-after", "read", this.path);
    return count;
  }

  write(buffer: Uint8Array, position: number): Promise<void> {
    return this.#gate.run("write", () => this.#file.write(buffer, position));
  }

  writeSync(buffer: Uint8Array, position: number): void {
    const effects = this.#gate.strike("write");
    throwFirst(effects, "error", "write", this.path);
    this.#file.writeSync(buffer, position);
    throwFirst(effects, "error-after", "write", this.path);
  }

  datasync(): Promise<void> {
    return this.#gate.run("datasync", () => this.#file.datasync());
  }

  truncate(sizeBytes: number): Promise<void> {
    return this.#gate.run("truncate", () => this.#file.truncate(sizeBytes));
  }

  async punch(position: number, lengthBytes: number): Promise<boolean> {
    return this.#file.punch?.(position, lengthBytes) ?? false;
  }

  stat(): Promise<FileStat> {
    return this.#gate.run("stat", () => this.#file.stat());
  }

  /** Closing never fails: there would be nothing to do about it. */
  close(): Promise<void> {
    return this.#file.close();
  }
}

function flip(effects: readonly FaultEffect[], bytes: Uint8Array, position: number): void {
  for (const effect of effects) {
    if (effect.kind !== "flip") continue;
    const at = effect.position - position;
    const byte = bytes[at];
    if (byte !== undefined) bytes[at] = byte ^ 1;
  }
}

function throwFirst(
  effects: readonly FaultEffect[],
  kind: "error" | "error-after",
  operation: string,
  path: string,
): void {
  for (const effect of effects) {
    if (effect.kind !== kind) continue;
    // Node names the path, except in calls on an open file.
    const named = ["read", "write", "datasync", "truncate"].includes(operation) ? {} : { path };
    throw Object.assign(new Error(`${effect.code}: injected, ${operation} '${path}'`), { code: effect.code, ...named });
  }
}
