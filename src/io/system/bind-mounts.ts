/** Bind mounts on Linux, through the `mount` and `umount` programs of util-linux. Needs `CAP_SYS_ADMIN`. */

import { execFile } from "node:child_process";
import { readFile, realpath } from "node:fs/promises";
import { promisify } from "node:util";
import { HeadpondError } from "../../base/errors.ts";

/** Time limit of one `mount` or `umount`. */
const commandMaxMs = 30_000;

export interface BindMounts {
  /** The sources of the mounts stacked at `path`, bottom first, each relative to the root of its file system. */
  sourcesAt(path: string): Promise<readonly string[]>;
  /**
   * Mounts `source` privately at `target`, read-only, without devices and set-user-ID. It is writable for a moment, and
   * stays so in the mount namespaces that it propagates to: use `publish` to give it to others.
   */
  bindReadOnly(source: string, target: string): Promise<void>;
  /** Copies the mounts at and below `source` to `target` in one step, with their flags. */
  publish(source: string, target: string): Promise<void>;
  /** Removes all mounts at and below `path`, if any. Open files stay readable. */
  unmount(path: string): Promise<void>;
}

export class LinuxBindMounts implements BindMounts {
  async sourcesAt(path: string): Promise<readonly string[]> {
    const real = await realpath(path).catch(() => path);
    const mounts = parseMountInfo(await readFile("/proc/self/mountinfo", "utf8"));
    return mounts.filter(({ target }) => target === real).map(({ source }) => source);
  }

  async bindReadOnly(source: string, target: string): Promise<void> {
    await run("mount", "--bind", "--make-private", "--options", "ro,nosuid,nodev", "--", source, target);
  }

  async publish(source: string, target: string): Promise<void> {
    await run("mount", "--rbind", "--", source, target);
  }

  async unmount(path: string): Promise<void> {
    // A lazy unmount takes the mounts below along, and cannot fail as busy.
    for (const _ of await this.sourcesAt(path)) await run("umount", "--lazy", "--", path);
  }
}

/** Parses `/proc/PID/mountinfo` (proc_pid_mountinfo(5)), which escapes white space and backslashes in octal. */
export function parseMountInfo(text: string): { readonly source: string; readonly target: string }[] {
  const unescaped = (field: string): string =>
    field.replaceAll(/\\([0-7]{3})/g, (_, octal: string) => String.fromCharCode(Number.parseInt(octal, 8)));
  return text.split("\n").flatMap((line) => {
    const [, , , source, target] = line.split(" ");
    return source === undefined || target === undefined
      ? []
      : [{ source: unescaped(source), target: unescaped(target) }];
  });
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
