/** Finds the keepers on this machine. Each listens on a socket in its user's runtime directory. */

import { lstatSync, mkdirSync, readdirSync, realpathSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, join, resolve } from "node:path";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { ControlMethods, MountStatus, None } from "../../gateway/fuse/messages.ts";
import { Channel, connectSocket } from "../../io/fuse/channel.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import { fileSystemType } from "../../io/fuse/mounting.ts";
import { type KernelMount, kernelMounts } from "../../io/system/mount-table.ts";

export type ControlChannel = Channel<ControlMethods, None>;

/** A mount of Headpond whose keeper does not answer. */
export type OrphanedMount = Pick<MountStatus, "directory" | "source"> & { readonly state: "no-keeper" };

export class Keepers {
  readonly directory: string;
  readonly #linux: Linux;

  constructor(linux: Linux, directory: string | undefined) {
    const uid = process.getuid?.();
    const { XDG_RUNTIME_DIR: runtime } = process.env;
    const usual = runtime ? join(runtime, "headpond") : join(tmpdir(), `headpond-${uid}`);
    this.#linux = linux;
    this.directory = resolve(directory ?? (uid === 0 ? "/run/headpond" : usual));
  }

  /** Throws unless the directory is private: its sockets give away the mounts. */
  prepare(): void {
    mkdirSync(this.directory, { recursive: true, mode: 0o700 });
    const { uid, mode } = lstatSync(this.directory);
    if (uid === process.getuid?.() && (mode & 0o022) === 0) return;
    throw new HeadpondError("denied", `${this.directory} is writable by another user: choose another with --run-dir`);
  }

  /** `name` is the mount's device number, or its id if that is not known. */
  socketOf(name: string): string {
    return join(this.directory, `fuse-${name.replace(":", "-")}.sock`);
  }

  /** Undefined if the mount's keeper is not running. */
  connect({ device }: KernelMount): ControlChannel | undefined {
    return this.#connect(this.socketOf(device));
  }

  /** All mounts with a keeper, and those in this mount namespace without one. */
  async statuses(): Promise<(MountStatus | OrphanedMount)[]> {
    const found = new Map<string, MountStatus | OrphanedMount>(await this.#askAll());
    for (const { type, device, directory, source } of kernelMounts()) {
      const socket = this.socketOf(device);
      if (type === fileSystemType && !found.has(socket)) found.set(socket, { directory, source, state: "no-keeper" });
    }
    return [...found.values()].sort((a, b) => (a.directory < b.directory ? -1 : 1));
  }

  /** The keepers of mounts that were made on this directory. A mount that was detached lives on in its bind mounts. */
  async connectAll(directory: string): Promise<ControlChannel[]> {
    const sockets = [...(await this.#askAll())].filter(([, status]) => status.directory === directory);
    return sockets.flatMap(([socket]) => this.#connect(socket) ?? []);
  }

  /** Removes the socket of a keeper that was killed. */
  forget({ device }: KernelMount): void {
    rmSync(this.socketOf(device), { force: true });
  }

  /** By socket. */
  async #askAll(): Promise<Map<string, MountStatus>> {
    const found = new Map<string, MountStatus>();
    for (const socket of this.#sockets()) {
      const channel = this.#connect(socket);
      const status = await channel?.call("status", null).catch(() => undefined);
      channel?.close();
      if (status !== undefined) found.set(socket, status.value);
    }
    return found;
  }

  #sockets(): string[] {
    try {
      const names = readdirSync(this.directory).filter((name) => /^fuse-.*\.sock$/.test(name));
      return names.map((name) => join(this.directory, name));
    } catch (error) {
      if (errnoOf(error) === "ENOENT") return [];
      throw error;
    }
  }

  #connect(socket: string): ControlChannel | undefined {
    try {
      return new Channel(this.#linux, connectSocket(this.#linux, socket));
    } catch (error) {
      if (errnoOf(error) === "ENOENT" || errnoOf(error) === "ECONNREFUSED") return undefined;
      throw error;
    }
  }
}

/** The mount of Headpond that is visible at this absolute path, if any. */
export function mountAt(directory: string): KernelMount | undefined {
  const top = kernelMounts().findLast((mount) => mount.directory === directory);
  return top?.type === fileSystemType ? top : undefined;
}

/** Resolves links without touching a mount at the path itself, which may hang. */
export function mountPoint(word: string): string {
  try {
    const absolute = resolve(word);
    const path = join(realpathSync(dirname(absolute)), basename(absolute));
    return mountAt(path) === undefined ? realpathSync(path) : path;
  } catch (error) {
    if (errnoOf(error) !== "ENOENT") throw error;
    throw new HeadpondError("not-found", `${word} does not exist: a mount needs an existing directory`);
  }
}
