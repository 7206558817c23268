/**
 * A real ext4 or XFS file system on a drive that can be slow, hang, refuse writes, die and lose power. The drive is a
 * loop device whose sparse image lies on a second file system, the pool: freezing the pool stops the drive, and filling
 * it fails the writes to new blocks, as with a thin volume. Needs root, and should run in a private mount namespace.
 */

import { execFile, spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { mkdir, open, rm, utimes } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { MiB } from "../../base/units.ts";
import { whyNoMounts } from "../processes/small-disk.ts";
import { polling } from "../until.ts";

export type FileSystem = "ext4" | "xfs";

/** The smallest XFS has 300 MB. */
const driveBytes = 400 * MiB;
const poolBytes = 480 * MiB;
const until = polling({ timeoutMs: 60_000, intervalMs: 100 });

/** Writes the dirty pages of the given files, as the kernel may at any time, and then shuts the file systems down. */
const shutDown = `
import ctypes, fcntl, os, struct, sys
SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
for path in sys.argv[1:]:
    descriptor = os.open(path, os.O_RDONLY)
    if os.path.isdir(path): fcntl.ioctl(descriptor, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
    else: ctypes.CDLL(None).sync_file_range(descriptor, ctypes.c_int64(0), ctypes.c_int64(0), 7)`;

/** Takes all free space, in ever smaller steps. */
const fillUp = `
import os, sys
descriptor, size, step = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY), 0, 1 << 26
while step >= 4096:
    try: os.posix_fallocate(descriptor, size, step); size += step
    except OSError: step >>= 1`;

export function whyNoRealDrives(fileSystem: FileSystem): string | false {
  const noMounts = whyNoMounts();
  if (noMounts !== false) return noMounts;
  if (!existsSync("/dev/loop-control")) return "no /dev/loop-control";
  const missing = [`mkfs.${fileSystem}`, "mkfs.ext4", "python3"].find((name) => spawnSync(name, ["-V"]).error);
  return missing !== undefined && `${missing} is not installed`;
}

export class RealDrive implements AsyncDisposable {
  /** Its mount point. */
  readonly path: string;
  readonly #pool: string;
  readonly #image: string;

  private constructor(path: string) {
    this.path = path;
    this.#pool = `${path}-pool`;
    this.#image = join(this.#pool, "image");
  }

  static async create(path: string, fileSystem: FileSystem): Promise<RealDrive> {
    const drive = new RealDrive(path);
    await format(`${drive.#pool}.image`, poolBytes, "ext4");
    await mount(`${drive.#pool}.image`, drive.#pool);
    await format(drive.#image, driveBytes, fileSystem);
    await mount(drive.#image, path);
    return drive;
  }

  /** Nothing that is only in memory reaches these drives any more, except the dirty pages of `writtenBack`. */
  static async cutPower(drives: readonly RealDrive[], writtenBack: readonly string[] = []): Promise<void> {
    await run("python3", "-c", shutDown, ...writtenBack, ...drives.map(({ path }) => path));
  }

  /** Its users must have ended. */
  async remount(): Promise<void> {
    await unmount(this.path);
    await mount(this.#image, this.path);
  }

  /** Whether the kernel has given up the file system, which then takes no change until it is mounted again. */
  async hasEnded(): Promise<boolean> {
    try {
      await utimes(this.path, new Date(), new Date());
      return false;
    } catch (error) {
      if (["EROFS", "EIO"].includes((error as NodeJS.ErrnoException).code ?? "")) return true;
      throw error;
    }
  }

  /** Commits the file system's journal, as it does every few seconds. File contents stay in memory. */
  async commitJournal(): Promise<void> {
    await using file = await open(join(this.path, "commit"), "w");
    await file.write("x");
    await file.sync();
  }

  async whileHung<T>(act: () => Promise<T>): Promise<T> {
    await run("fsfreeze", "--freeze", this.#pool);
    try {
      return await act();
    } finally {
      await run("fsfreeze", "--unfreeze", this.#pool);
    }
  }

  /** The drive works only for moments, a third of a second apart. */
  async whileSlow<T>(act: () => Promise<T>): Promise<T> {
    const done = new AbortController();
    const stutter = async (): Promise<void> => {
      while (!done.signal.aborted) await this.whileHung(() => sleep(300));
    };
    const stuttering = stutter();
    try {
      return await act();
    } finally {
      done.abort();
      await stuttering;
    }
  }

  /** Another program has taken all free space of the file system. */
  whileFull<T>(act: () => Promise<T>): Promise<T> {
    return whileFilled(this.path, act);
  }

  /** Writes to free blocks fail, although the file system has space. */
  async whileRefusingWrites<T>(act: () => Promise<T>): Promise<T> {
    await run("sync", "--file-system", this.path);
    // Short extents lie between metadata, whose failure would only end the file system.
    await run("fstrim", "--minimum", "1M", this.path);
    await run("sync", "--file-system", this.#pool);
    return whileFilled(this.#pool, act);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const path of [this.path, this.#pool]) await unmount(path).catch(() => run("umount", "--lazy", path));
  }
}

export async function run(command: string, ...args: readonly string[]): Promise<void> {
  await promisify(execFile)(command, args);
}

async function whileFilled<T>(directory: string, act: () => Promise<T>): Promise<T> {
  const filler = join(directory, "filler");
  await run("python3", "-c", fillUp, filler);
  try {
    return await act();
  } finally {
    // A file system that has failed meanwhile keeps it until it is mounted again.
    await rm(filler).catch(() => {});
  }
}

async function format(image: string, sizeBytes: number, fileSystem: FileSystem): Promise<void> {
  await run("truncate", "--size", String(sizeBytes), image);
  const ext4 = ["-F", "-b", "4096", "-m", "0", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0"];
  await run(`mkfs.${fileSystem}`, "-q", ...(fileSystem === "xfs" ? ["-K"] : ext4), image);
  // The journal and the inode tables must not be holes of the image.
  await run("fallocate", "--length", String(sizeBytes), image);
}

async function mount(image: string, path: string): Promise<void> {
  await mkdir(path, { recursive: true });
  await run("mount", "-o", "loop", image, path);
  await rm(join(path, "filler"), { force: true });
}

/** A killed process may keep it busy for a moment. */
async function unmount(path: string): Promise<void> {
  await until(`${path} is unmounted`, () =>
    run("umount", path).then(
      () => true,
      () => false,
    ),
  );
}
