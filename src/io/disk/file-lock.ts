/**
 * An exclusive file lock that the kernel releases when the holder dies. Node has no flock(2), so it combines two locks.
 *
 * An abstract unix socket named after the file's device and inode (Linux) needs nothing installed, but covers only one
 * network namespace, not two containers that share a volume. A flock(2), taken by the `flock` command on an inherited
 * descriptor, belongs to the open file and so outlives that command. It reaches as far as the file system's locks do,
 * but needs util-linux or busybox.
 *
 * Without the command, holders in other network namespaces go unnoticed. With neither mechanism it throws
 * `unsupported`.
 */

import { type SpawnSyncReturns, spawnSync } from "node:child_process";
import fs from "node:fs";
import net from "node:net";
import { HeadpondError } from "../../base/errors.ts";
import type { DiskLock } from "./disk.ts";

/** `flock -n` returns at once, unless the file system hangs. */
const flockTimeoutMs = 5000;
/** Exit status of `flock -n` if another process holds the lock. */
const flockHeldStatus = 1;

export async function takeFileLock(path: string, mode: number): Promise<DiskLock | undefined> {
  const descriptor = fs.openSync(path, fs.constants.O_RDWR | fs.constants.O_CREAT, mode);
  let socket: net.Server | undefined;
  try {
    const hasSockets = process.platform === "linux";
    if (hasSockets) {
      const { dev, ino } = fs.fstatSync(descriptor);
      socket = await holdName(`\0headpond-lock-${dev}-${ino}`);
      if (socket === undefined) {
        fs.closeSync(descriptor);
        return undefined;
      }
    }
    const flock = runFlock(descriptor);
    if (flock === "held") {
      socket?.close();
      fs.closeSync(descriptor);
      return undefined;
    }
    if (flock === "missing" && !hasSockets) {
      throw new HeadpondError("unsupported", `${path}: cannot be locked: the command "flock" is not installed`);
    }
  } catch (error) {
    socket?.close();
    fs.closeSync(descriptor);
    throw error;
  }
  let held = true;
  return {
    release: async () => {
      if (!held) return;
      held = false;
      fs.closeSync(descriptor);
      await new Promise<void>((resolve) => (socket === undefined ? resolve() : socket.close(() => resolve())));
    },
  };
}

/** Undefined if another process has bound the name. */
function holdName(name: string): Promise<net.Server | undefined> {
  return new Promise((resolve, reject) => {
    const server = net.createServer((socket) => socket.destroy());
    server.once("error", (error: NodeJS.ErrnoException) =>
      error.code === "EADDRINUSE" ? resolve(undefined) : reject(error),
    );
    server.listen({ path: name, exclusive: true }, () => {
      server.unref();
      resolve(server);
    });
  });
}

function runFlock(descriptor: number): "taken" | "held" | "missing" {
  const result: SpawnSyncReturns<Buffer> = spawnSync("flock", ["-x", "-n", "3"], {
    stdio: ["ignore", "ignore", "ignore", descriptor],
    timeout: flockTimeoutMs,
  });
  if ((result.error as NodeJS.ErrnoException | undefined)?.code === "ENOENT") return "missing";
  if (result.error !== undefined) throw result.error;
  if (result.status === 0) return "taken";
  if (result.status === flockHeldStatus) return "held";
  throw new HeadpondError("internal", `flock ended with status ${result.status} and signal ${result.signal}`);
}
