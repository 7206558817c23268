/** Bind mounts and tmpfs on Linux, through the `mount` and `umount` programs of util-linux. Needs `CAP_SYS_ADMIN`. */

import { execFile } from "node:child_process";
import { realpath } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { promisify } from "node:util";
import { HeadpondError } from "../../base/errors.ts";
import { type KernelMount, kernelMounts } from "./mount-table.ts";

/** Time limit of one `mount` or `umount`. */
const commandMaxMs = 30_000;

type MemoryLimits = { readonly bytesMax: number; readonly inodesMax: number };

export interface BindMounts {
  /** The mounts stacked at `path`, bottom first. Like `below` and `unmount`, it never waits for their file systems. */
  at(path: string): Promise<readonly KernelMount[]>;
  /** The mounts at and below `path`. */
  below(path: string): Promise<readonly KernelMount[]>;
  /**
   * Mounts `source` privately at `target`, read-only, without devices and set-user-ID. It is writable for a moment, and
   * stays so in the mount namespaces that it propagates to: use `publish` to give it to others.
   */
  bindReadOnly(source: string, target: string): Promise<void>;
  /** Copies the mounts at and below `source` to `target` in one step, with their flags. */
  publish(source: string, target: string): Promise<void>;
  /** Mounts an empty tmpfs that every user can write to, without devices and set-user-ID. The kernel enforces its limits. */
  mountMemory(target: string, limits: MemoryLimits): Promise<void>;
  /** Removes all mounts at and below `path`, if any. Open files stay readable. */
  unmount(path: string): Promise<void>;
}

export class LinuxBindMounts implements BindMounts {
  async at(path: string): Promise<readonly KernelMount[]> {
    const real = await resolveParent(path);
    return kernelMounts().filter(({ directory }) => directory === real);
  }

  async below(path: string): Promise<readonly KernelMount[]> {
    const real = await resolveParent(path);
    return kernelMounts().filter(({ directory }) => `${directory}/`.startsWith(`${real}/`));
  }

  async bindReadOnly(source: string, target: string): Promise<void> {
    await run("mount", "--bind", "--make-private", "--options", "ro,nosuid,nodev", "--", source, target);
  }

  async publish(source: string, target: string): Promise<void> {
    await run("mount", "--rbind", "--", source, target);
  }

  async mountMemory(target: string, { bytesMax, inodesMax }: MemoryLimits): Promise<void> {
    const options = `nosuid,nodev,mode=0777,size=${bytesMax},nr_inodes=${inodesMax}`;
    await run("mount", "--types", "tmpfs", "--options", options, "--", "headpond-compile-cache", target);
  }

  async unmount(path: string): Promise<void> {
    // A lazy unmount takes the mounts below along, and cannot fail as busy.
    for (const { directory } of await this.at(path)) {
      await run("umount", "--lazy", "--no-canonicalize", "--internal-only", "--", directory);
    }
  }
}

async function resolveParent(path: string): Promise<string> {
  return join(await realpath(dirname(path)).catch(() => dirname(path)), basename(path));
}

async function run(program: string, ...args: readonly string[]): Promise<void> {
  try {
    await promisify(execFile)(program, ["--no-mtab", ...args], { timeout: commandMaxMs });
  } catch (error) {
    const reason = (error as { stderr?: string }).stderr?.trim() || (error as Error).message;
    throw new HeadpondError("internal", `${program} failed: ${reason}`, {
      cause: error,
    });
  }
}
