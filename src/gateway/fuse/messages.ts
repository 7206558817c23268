/** The calls between the processes of a mount (docs/formats/fuse.md). Fields may be added; none is removed or changed. */

import type { WorkerId } from "../../base/ids.ts";
import type { Channel } from "../../io/fuse/channel.ts";
import type { MountRecord, MountView } from "./mount-state.ts";
import type { Problem, ThreadInfo } from "./session.ts";

/** The identity of a mount. It is never stored in the mount's state. */
export type MountCredentials = {
  readonly token?: string | undefined;
  readonly hubToken?: string | undefined;
};

/** Files with changes that only this mount has. `closedFiles` of them are being published in the background. */
export type Unpublished = { readonly files: number; readonly closedFiles: number; readonly bytes: number };

export type ServerStatus = {
  /** Absent if the server runs in the keeper's process. */
  readonly worker?: WorkerId;
  readonly pid: number;
  readonly version: string;
  readonly openFiles: { readonly passthrough: number; readonly cached: number };
  /** Writable mounts only. */
  readonly unpublished?: Unpublished;
  /** The first few files whose publish failed after their last close, or with `EIO`. */
  readonly lost?: readonly Problem[];
  readonly waitingRequests: number;
  /** The request that has waited longest, if it is slow. */
  readonly slowest?: Problem;
  /** The latest errors, oldest first. */
  readonly problems: readonly Problem[];
};

export type MountStatus = Pick<
  MountRecord,
  "directory" | "source" | "view" | "options" | "method" | "readAheadBytes"
> & {
  /** `paused`: no server is attached, and calls wait. `failing`: they have waited for the timeout, and now fail. */
  readonly state: "serving" | "paused" | "failing";
  /** Why it is not serving. */
  readonly reason?: string;
  readonly passthrough: boolean;
  /** Why passthrough is off, or why it last failed for a file. */
  readonly passthroughProblem?: string;
  readonly keeper: { readonly pid: number; readonly version: string };
  readonly server?: ServerStatus;
  /** What the last server of a writable mount has left, while it has none. */
  readonly unserved?: { readonly unpublishedFiles: number; readonly lost: readonly Problem[] };
};

/** The credentials that a keeper without its own needs to continue a mount. */
export type Handover = Pick<MountCredentials, "hubToken"> | null;

type Call<Takes, Gives = null> = { readonly takes: Takes; readonly gives: Gives };

/** From a keeper to a server. "The mount's descriptors" are the FUSE device and the memory file, in this order. */
export type ServerMethods = {
  /** Checks a mount before it is made, and fixes what it shows. */
  readonly prepare: Call<
    MountCredentials & {
      readonly directory: string;
      readonly source: string;
      readonly live: boolean;
      readonly writable?: boolean;
    },
    MountView
  >;
  /** Takes the mount's descriptors, and serves it until its connection ends, even if this channel closes. */
  readonly attach: Call<MountCredentials>;
  /** Gives the descriptors of the mount with this device number, whose keeper has died. */
  readonly reclaim: Call<{ readonly device: string }, Handover>;
  readonly credentials: Call<MountCredentials>;
  readonly status: Call<null, ServerStatus>;
  /** Stops serving, and closes the descriptors. */
  readonly detach: Call<null>;
};

/** Calls from a server to the keeper. */
export type KeeperMethods = {
  /** Takes a descriptor, and gives its backing id, or null if the kernel refuses it. */
  readonly openBacking: Call<null, number | null>;
  readonly closeBacking: Call<number>;
  readonly expire: Call<{ readonly parent: number; readonly name: string }>;
  /** Discards the cached pages and attributes of a node. */
  readonly invalidate: Call<number>;
  /** Takes a memory file, and puts its bytes into the node's page cache. */
  readonly store: Call<{ readonly node: number; readonly position: number; readonly lengthBytes: number }>;
  readonly describeThread: Call<number, ThreadInfo | null>;
  /** Whether a thread has a descriptor that can write this file. */
  readonly hasOpen: Call<{ readonly thread: number; readonly ino: number; readonly name: string }, boolean>;
};

/** Calls from a command to a keeper. */
export type ControlMethods = {
  readonly status: Call<null, MountStatus>;
  /** Gives the mount's descriptors. */
  readonly share: Call<null, Handover>;
  /** The keeper exits and leaves the mount to the caller. */
  readonly retire: Call<null>;
  /** The keeper and its server close the connection. */
  readonly abort: Call<null>;
};

export type None = Record<never, Call<never>>;
export type ChannelToServer = Channel<ServerMethods, KeeperMethods>;
export type ChannelToKeeper = Channel<KeeperMethods, ServerMethods>;
