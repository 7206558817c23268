/** Bind mounts, overlays and tmpfs on Linux, through the `mount` and `umount` programs of util-linux. Needs `CAP_SYS_ADMIN`. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { constants, open, realpath } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { HeadpondError, messageOf } from "../../base/errors.ts";
import { type KernelMount, kernelMounts } from "./mount-table.ts";

/** Time limit of one `mount` or `umount`. */
const commandMaxMs = 30_000;
const readOnly = "ro,nosuid,nodev";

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
  /** Mounts the union of two or more directories, with the flags of `bindReadOnly`. A name in an earlier one wins. */
  overlayReadOnly(layers: readonly string[], target: string): Promise<void>;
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
    await run("mount", ["--bind", "--make-private", "--options", readOnly, "--", source, target]);
  }

  async overlayReadOnly(layers: readonly string[], target: string): Promise<void> {
    // Descriptors, because a path may have the commas and colons that separate options, or exceed their length.
    await using opened = new AsyncDisposableStack();
    const descriptors: number[] = [];
    for (const layer of layers) descriptors.push(opened.use(await open(layer, constants.O_DIRECTORY)).fd);
    const options = `${readOnly},lowerdir=${layers.map((_, i) => `/proc/self/fd/${3 + i}`).join(":")}`;
    const args = ["--types", "overlay", "--make-private", "--options", options, "--", "headpond-model", target];
    await run("mount", args, descriptors);
  }

  async publish(source: string, target: string): Promise<void> {
    await run("mount", ["--rbind", "--", source, target]);
  }

  async mountMemory(target: string, { bytesMax, inodesMax }: MemoryLimits): Promise<void> {
    const options = `nosuid,nodev,mode=0777,size=${bytesMax},nr_inodes=${inodesMax}`;
    await run("mount", ["--types", "tmpfs", "--options", options, "--", "headpond-compile-cache", target]);
  }

  async unmount(path: string): Promise<void> {
    // A lazy unmount takes the mounts below along, and cannot fail as busy.
    for (const { directory } of await this.at(path)) {
      await run("umount", ["--lazy", "--no-canonicalize", "--internal-only", "--", directory]);
    }
  }
}

async function resolveParent(path: string): Promise<string> {
  return join(await realpath(dirname(path)).catch(() => dirname(path)), basename(path));
}

/** The program gets `descriptors` as 3, 4 and so on. */
async function run(program: string, args: readonly string[], descriptors: readonly number[] = []): Promise<void> {
  let stderr = "";
  try {
    const child = spawn(program, ["--no-mtab", ...args], {
      stdio: ["ignore", "ignore", "pipe", ...descriptors],
      // With the newer system calls, which util-linux prefers since 2.39, an option can have only 256 bytes.
      env: { ...process.env, LIBMOUNT_FORCE_MOUNT2: "always" },
      timeout: commandMaxMs,
    });
    child.stderr?.on("data", (chunk: Buffer) => (stderr += chunk.toString()));
    await once(child, "close");
    if (child.exitCode !== 0) throw new Error(`it ended with ${child.exitCode ?? child.signalCode}`);
  } catch (error) {
    const reason = stderr.trim() || messageOf(error);
    throw new HeadpondError("internal", `${program} failed: ${reason}`, {
      cause: error,
    });
  }
}
