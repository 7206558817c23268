/**
 * The FUSE mounts of lazy volumes. The node's keeper makes and holds them, in a directory that it shares with the
 * driver (docs/formats/csi.md). Only making one needs the keeper: the mount table says which exist, and a forced
 * unmount ends one.
 */

import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { Channel, connectSocket } from "../../io/fuse/channel.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import { detachFileSystem } from "../../io/fuse/mounting.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { BindMounts } from "../../io/system/bind-mounts.ts";

export type LazyMountRequest = {
  /** An empty directory in `keeperPaths.mounts`. */
  readonly name: string;
  /** The model as the pod's author wrote it. */
  readonly source: string;
  /** The pod's token for a gated model, which a new leader must get again. */
  readonly hubToken: string | undefined;
  readonly view: {
    readonly path: Path;
    readonly commit: string;
    readonly selection?: FileSelection;
    /** `namespace/name`. */
    readonly pod?: string;
  };
};

/** From the driver to the keeper. `mount` returns once the worker serves the mount. */
export type NodeKeeperMethods = { readonly mount: { readonly takes: LazyMountRequest; readonly gives: null } };

/** Relative to the keeper's directory. */
export const keeperPaths = { socket: "keeper.sock", mounts: "mounts" } as const;

type Dependencies = {
  readonly linux: Linux;
  /** Creates directories that only root can enter. */
  readonly disk: Disk;
  readonly mounts: Pick<BindMounts, "at">;
  /** The keeper's directory. */
  readonly directory: string;
};

/** Each volume's mount is named after its target path, so that it can be removed without the volume's record. */
export class LazyMounts {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Replaces the volume's earlier mount, if any, and returns the directory of the new one. */
  async create(target: string, request: Omit<LazyMountRequest, "name">, signal: AbortSignal): Promise<string> {
    const directory = this.#directoryOf(target);
    const channel = this.#connect();
    try {
      await this.remove(target);
      await this.#deps.disk.makeDirectory(directory);
      await untilAborted(channel.call("mount", { ...request, name: nameOf(target) }), signal);
      return directory;
    } finally {
      channel.close();
    }
  }

  /** Undefined if the volume has no mount. The keeper removes one that has died. */
  async deviceOf(target: string): Promise<string | undefined> {
    return (await this.#deps.mounts.at(this.#directoryOf(target))).at(-1)?.device;
  }

  /** Fails all further calls in the mount, so that its keeper and the worker release it. */
  async remove(target: string): Promise<void> {
    const { linux, disk, mounts } = this.#deps;
    const directory = this.#directoryOf(target);
    for (const mount of await mounts.at(directory)) await detachFileSystem(linux, mount, true);
    await disk.removeDirectory(directory).catch((error: unknown) => {
      if (errnoOf(error) !== "ENOENT") throw error;
    });
  }

  #directoryOf(target: string): string {
    return `${this.#deps.directory}/${keeperPaths.mounts}/${nameOf(target)}`;
  }

  #connect(): Channel<NodeKeeperMethods, Record<never, never>> {
    const { linux, directory } = this.#deps;
    try {
      return new Channel(linux, connectSocket(linux, `${directory}/${keeperPaths.socket}`));
    } catch (cause) {
      const message = `the keeper of lazy volumes is not running on this node (${errnoOf(cause)}): check its pod`;
      throw new HeadpondError("unavailable", message, { cause });
    }
  }
}

function nameOf(target: string): string {
  return digestHex("sha256", target).slice(0, 24);
}
