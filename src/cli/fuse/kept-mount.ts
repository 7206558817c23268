/** A mount that this process holds: its `Keeper`, and the socket at which commands and the next keeper reach it. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { Keeper } from "../../gateway/fuse/keeper.ts";
import type { ControlMethods, Handover, MountCredentials, None } from "../../gateway/fuse/messages.ts";
import { decodeHeader, headerBytes, type MountRecord } from "../../gateway/fuse/mount-state.ts";
import type { MountDescriptors } from "../../gateway/fuse/served-mount.ts";
import type { Clock } from "../../io/clock.ts";
import { Channel, closeAll, listenOn, type Packet } from "../../io/fuse/channel.ts";
import { LinuxFuseDevice } from "../../io/fuse/device.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import { MemoryFile } from "../../io/fuse/memory-file.ts";
import { abortConnection, detachFileSystem } from "../../io/fuse/mounting.ts";
import type { Logger } from "../../io/logger.ts";
import type { KernelMount } from "../../io/system/mount-table.ts";
import { version } from "../../server/version.ts";
import { callServer, type ServerLink } from "./find-server.ts";
import { type ControlChannel, type Keepers, mountAt } from "./keepers.ts";

export type KeptMountParts = {
  readonly linux: Linux;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly keepers: Keepers;
  readonly credentials: () => MountCredentials;
};

/** A running mount, as its keeper or its server has shared it. The receiver owns the descriptors. */
export type SharedMount = MountDescriptors & { readonly record: MountRecord; readonly hubToken: string | undefined };

export class KeptMount {
  readonly keeper: Keeper;
  /** Resolves when the mount has ended, or was left to another process. */
  readonly ended: Promise<void>;
  readonly #parts: KeptMountParts;
  readonly #device: LinuxFuseDevice;
  readonly #leaving = new AbortController();
  #isClosed = false;

  /** Takes ownership of the descriptors and of the link. */
  constructor(parts: KeptMountParts, { device, file }: MountDescriptors, server: ServerLink) {
    this.#parts = parts;
    this.#device = device;
    this.keeper = new Keeper({ ...parts, device, file, connect: server.connect, version });
    this.ended = this.#run(this.#listenForCommands(), server);
  }

  /** Throws `unavailable` unless a server attaches in time. */
  async whenServed(timeoutMs: number, signal: AbortSignal): Promise<void> {
    const timeout = AbortSignal.timeout(timeoutMs);
    const isServed = Promise.race([this.keeper.served.then(() => true), this.ended.then(() => false)]);
    if (await untilAborted(isServed, signal, timeout).catch(() => signal.throwIfAborted())) return;
    throw new HeadpondError("unavailable", `the mount was not served in time: ${(await this.keeper.status()).reason}`);
  }

  /** Closes this process's descriptors. The mount lives on if its server or another keeper holds it. */
  leave(): void {
    this.#leaving.abort();
  }

  /** Fails all further calls, also in bind mounts. */
  async unmount(): Promise<void> {
    const { directory, device } = this.keeper.record;
    const mount = mountAt(directory);
    try {
      if (mount !== undefined && mount.device === device) await detachFileSystem(this.#parts.linux, mount, true);
    } finally {
      await this.#abort();
    }
  }

  async #run(control: { close(): void }, server: ServerLink): Promise<void> {
    try {
      await this.keeper.run(this.#leaving.signal);
    } finally {
      this.#isClosed = true;
      control.close();
      await server.close();
    }
  }

  /** Without permission to abort it, the connection ends when both the server and the keeper have closed it. */
  async #abort(): Promise<void> {
    const { linux, keepers } = this.#parts;
    const { device } = this.keeper.record;
    // The number of a connection that has ended may belong to another by now.
    const isAlive = !this.#isClosed && !this.#device.hasEnded;
    try {
      if (isAlive && device !== undefined) await abortConnection(linux, device, keepers.directory);
    } finally {
      await this.keeper.detachServer();
      this.leave();
    }
  }

  #hubToken(): string | undefined {
    try {
      return this.#parts.credentials().hubToken;
    } catch {
      // An unreadable token file must not prevent a takeover.
      return undefined;
    }
  }

  #listenForCommands(): { close(): void } {
    const { linux, keepers } = this.#parts;
    const { keeper } = this;
    const channels = new Set<Channel<None, ControlMethods>>();
    const listener = listenOn(linux, keepers.socketOf(keeper.record.device ?? keeper.record.id), (socket) => {
      const channel = new Channel<None, ControlMethods>(linux, socket);
      channels.add(channel);
      void channel.closed.then(() => channels.delete(channel));
      channel.handle({
        status: async () => ({ value: await keeper.status() }),
        share: () => ({ value: { hubToken: this.#hubToken() }, descriptors: keeper.descriptors }),
        retire: () => {
          this.leave();
          return { value: null };
        },
        abort: () => this.#abort().then(() => ({ value: null })),
      });
    });
    return {
      close: () => {
        listener.close();
        for (const channel of channels) channel.close();
      },
    };
  }
}

/** The previous keeper keeps running until `retire`. */
export async function share(linux: Linux, previous: ControlChannel): Promise<SharedMount> {
  return adopt(linux, await previous.call("share", null));
}

/** How long a retired keeper may take to give up its socket. */
const retireMs = 5000;

export async function retire(previous: ControlChannel): Promise<void> {
  // It may exit before its reply is sent.
  await previous.call("retire", null).catch(() => {});
  // It removes its socket before it closes the channel, and could otherwise remove its successor's.
  await untilAborted(previous.closed, AbortSignal.timeout(retireMs)).catch(() => {});
}

/** A worker keeps serving a mount whose keeper has exited. Undefined if it does not have it: then the mount is dead. */
export async function reclaim(
  linux: Linux,
  server: ServerLink,
  { device }: KernelMount,
  signal: AbortSignal,
): Promise<SharedMount | undefined> {
  try {
    const reply = await callServer(linux, server, signal, (channel) => channel.call("reclaim", { device }));
    return adopt(linux, reply);
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return undefined;
    throw error;
  }
}

function adopt(linux: Linux, { value, descriptors }: Required<Packet<Handover>>): SharedMount {
  const [device = -1, memory = -1] = descriptors;
  try {
    const file = new MemoryFile(linux, memory);
    const record = decodeHeader(file.header(headerBytes));
    return { record, device: new LinuxFuseDevice(linux, device), file, hubToken: value?.hubToken };
  } catch (error) {
    closeAll(descriptors);
    throw error;
  }
}
