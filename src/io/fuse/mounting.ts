/** Attaches and detaches FUSE file systems: with mount(2) where that is permitted, else through `fusermount3`. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { constants } from "node:os";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { KernelMount } from "../system/mount-table.ts";
import { closeAll, socketPair } from "./channel.ts";
import { errnoName, type Linux } from "./linux.ts";

export type MountRequest = {
  readonly directory: string;
  readonly source: string;
  readonly isWritable: boolean;
  /** Default: only with mount(2). */
  readonly allowsOthers: boolean | undefined;
};

export const fileSystemType = "fuse.headpond";

const { EPERM, EBUSY } = constants.errno;
const readOnlyFlag = 1;
/** MS_NOSUID | MS_NODEV | MS_NOATIME. */
const mountFlags = 2 | 4 | 1024;
/** MNT_FORCE, which aborts the connection, and MNT_DETACH. */
const forceFlags = 1 | 2;
const noFollow = 8;
const controlDirectory = "/sys/fs/fuse/connections";

/** Returns the descriptor of the connection. The kernel then waits for the reply to INIT. */
export async function attachFileSystem(
  linux: Linux,
  request: MountRequest,
): Promise<{ readonly descriptor: number; readonly method: "mount" | "fusermount3" }> {
  const { directory, source, isWritable, allowsOthers } = request;
  const descriptor = openDevice();
  const owner = `user_id=${process.getuid?.()},group_id=${process.getgid?.()}`;
  const data = `fd=${descriptor},rootmode=40000,${owner},default_permissions${allowsOthers === false ? "" : ",allow_other"}`;
  const result = linux.mount(source, directory, fileSystemType, mountFlags | (isWritable ? 0 : readOnlyFlag), data);
  if (result === 0) return { descriptor, method: "mount" };
  fs.closeSync(descriptor);
  if (result === -EPERM) return { descriptor: await attachByHelper(linux, request), method: "fusermount3" };
  throw new HeadpondError("invalid", `cannot mount on ${directory}: ${errnoName(result)}`);
}

/** With `isForced`, calls on open files fail, also in bind mounts. Without it, throws `overloaded` if one is open. */
export async function detachFileSystem(linux: Linux, mount: KernelMount, isForced: boolean): Promise<void> {
  const { directory } = mount;
  const result = await linux.unmount(directory, noFollow | (isForced ? forceFlags : 0));
  if (result === 0) return;
  let reason = errnoName(result);
  if (result === -EPERM) {
    if (isForced) abortThrough(controlDirectory, mount.device);
    const { code, message } = await runHelper(["-u", ...(isForced ? ["-z"] : []), "--", directory]);
    if (code === 0) return;
    reason = message;
  }
  if (result === -EBUSY || reason.includes("busy")) {
    throw new HeadpondError("overloaded", `${directory} is in use: stop the programs that use it, or add --force`);
  }
  throw new HeadpondError("denied", `cannot unmount ${directory}: ${reason}`);
}

/** False without permission. It has no effect before INIT was answered. */
export function setReadAhead(device: string, kibibytes: number): boolean {
  return tryWrite(`/sys/class/bdi/${device}/read_ahead_kb`, String(kibibytes));
}

/** A thread's name, and what the signals that wait for its system call mean. Undefined if it is not visible. */
export function describeThread(id: number):
  | {
      readonly name: string;
      readonly process: number;
      readonly isDying: boolean;
      readonly isExiting: boolean;
      readonly isAskedToStop: boolean;
    }
  | undefined {
  try {
    const status = fs.readFileSync(`/proc/${id}/status`, "utf8");
    const masks = Array.from(status.matchAll(/^(?:SigPnd|ShdPnd):\s*(\w+)$/gm), ([, mask]) => BigInt(`0x${mask}`));
    const isPending = (signal: NodeJS.Signals): boolean =>
      masks.some((mask) => ((mask >> BigInt(constants.signals[signal] - 1)) & 1n) === 1n);
    return {
      name: /^Name:\s*(.*)$/m.exec(status)?.[1] ?? "",
      process: Number(/^Tgid:\s*(\d+)$/m.exec(status)?.[1] ?? id),
      // The kernel turns every fatal signal into a pending SIGKILL.
      isDying: isPending("SIGKILL"),
      // A thread that exits gives up its table of descriptors before it closes them.
      isExiting: /^FDSize:\s*0$/m.test(status),
      isAskedToStop: (["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM"] as const).some(isPending),
    };
  } catch {
    return undefined;
  }
}

/**
 * Fails all calls on a live connection, in every mount and process that holds it. Where `fusectl` is not mounted,
 * root mounts it for a moment in `scratchDirectory`. Without permission it does nothing.
 */
export async function abortConnection(linux: Linux, device: string, scratchDirectory: string): Promise<void> {
  if (abortThrough(controlDirectory, device)) return;
  const directory = fs.mkdtempSync(`${scratchDirectory}/fusectl-`);
  if (linux.mount("fusectl", directory, "fusectl", 0, "") === 0) {
    abortThrough(directory, device);
    await linux.unmount(directory, noFollow | forceFlags);
  }
  fs.rmdirSync(directory);
}

function abortThrough(control: string, device: string): boolean {
  return tryWrite(`${control}/${device.split(":")[1]}/abort`, "1");
}

function tryWrite(path: string, text: string): boolean {
  try {
    fs.writeFileSync(path, text, { flag: "r+" });
    return true;
  } catch {
    return false;
  }
}

function openDevice(): number {
  try {
    return fs.openSync("/dev/fuse", "r+");
  } catch (error) {
    const remedy =
      errnoOf(error) === "EACCES"
        ? "give it mode 0666, or run as root"
        : "load the fuse module, or give the container the device (--device /dev/fuse --cap-add SYS_ADMIN)";
    throw new HeadpondError("unsupported", `cannot open /dev/fuse (${errnoOf(error)}): ${remedy}`, { cause: error });
  }
}

/** `fusermount3` mounts, and sends the descriptor through the socket that `_FUSE_COMMFD` names. */
async function attachByHelper(linux: Linux, request: MountRequest): Promise<number> {
  const options = [
    request.isWritable ? "rw" : "ro",
    "noatime,default_permissions,subtype=headpond",
    `fsname=${request.source.replaceAll(/[\\,]/g, "\\$&")}`,
    ...(request.allowsOthers === true ? ["allow_other"] : []),
  ];
  const pair = socketPair(linux);
  try {
    const { message } = await runHelper(["-o", options.join(","), "--", request.directory], pair[1]);
    const received: number[] = [];
    linux.receive(pair[0], Buffer.alloc(8), received);
    if (received[0] !== undefined) return received[0];
    throw new HeadpondError("denied", `cannot mount on ${request.directory}: ${message}`);
  } finally {
    closeAll(pair);
  }
}

async function runHelper(args: readonly string[], socket?: number): Promise<{ code: unknown; message: string }> {
  const child = spawn("fusermount3", args, {
    stdio: ["ignore", "ignore", "pipe", socket ?? "ignore"],
    env: { PATH: process.env["PATH"], LC_ALL: "C", _FUSE_COMMFD: "3" },
  });
  let message = "";
  child.stderr?.on("data", (chunk: Buffer) => (message += chunk.toString()));
  try {
    const [code] = (await once(child, "close")) as unknown[];
    return { code, message: message.trim() };
  } catch (error) {
    const remedy = "install the package fuse3, or run as root";
    throw new HeadpondError("unsupported", `mounting without root needs fusermount3: ${remedy}`, { cause: error });
  }
}
