/** One case of the distribution benchmark: its topology, system and result. */

import { MiB } from "../../src/base/units.ts";
import type { ConnectionPace } from "../../src/testing/processes/shaped-origin.ts";

/** `chain`: plain relays, one behind the other. `super-seeding`: BitTorrent in the mode that saves the origin's traffic. */
export type ShapedSystem = "headpond" | "chain" | "direct" | "bittorrent" | "super-seeding";

/**
 * How the unrequested new file appears: in the origin, or written through the first node. `hook`: the origin notifies.
 */
export type Publisher = "origin" | "hook" | "worker";

const publishers: Readonly<Record<Publisher, string>> = {
  origin: "it appears there (sync=1s)",
  hook: "it appears there, and a webhook says so (sync=1h)",
  worker: "written through a node",
};

export type ShapedCase = {
  readonly system: ShapedSystem;
  readonly nodes: number;
  readonly nodeBytesPerSecond: number;
  readonly originBytesPerSecond: number;
  /** The origin's throughput limit per connection. */
  readonly connection?: ConnectionPace;
  readonly fileBytes: number;
  /** The rate of the last node's link, if it differs from the others. */
  readonly slowBytesPerSecond?: number;
  /** The number of regions. The origin is in the first. */
  readonly regions?: number;
  readonly regionLinkBytesPerSecond?: number;
  /** The origin is outside all regions and costs as much as a region, so regions fetch blocks from each other. */
  readonly together?: boolean;
  /** How long the last region is partitioned, once the origin has sent half of the bytes. */
  readonly cutSeconds?: number;
  /** Size of a warm-up file that the workers load first, to exclude JIT compilation. */
  readonly warmBytes?: number;
  /** One node is killed when half of the bytes have left the origin, and comes back two seconds later. */
  readonly kill?: boolean;
  /** Concurrent readers per node, which read the file from their worker without a load. */
  readonly readers?: number;
  /** Nothing is loaded by hand: the file is published under a replica target of all nodes. */
  readonly publisher?: Publisher;
  /** The writer's rate limit, which stands in for a slow under store. */
  readonly writerBytesPerSecond?: number;
};

export type ShapedResult = {
  /** From the start until a node had everything, in the order of the nodes; null: it was killed, or it is the slow one. */
  readonly seconds: readonly (number | null)[];
  /** The payload that the origin says it sent. */
  readonly originBytes: number;
  /** Bytes on the origin's link, including headers and acknowledgements. */
  readonly originLinkBytes: number;
  /** Over the links between regions, both directions. */
  readonly crossRegionBytes: number;
  /** Payload into each region that has a link. */
  readonly intoRegionBytes: readonly number[];
  /** CPU time of each node's process in the timed section; empty if not measured. */
  readonly cpuSeconds: readonly number[];
  /** Resident memory of each node's process at the end. */
  readonly memoryBytes?: readonly number[];
  /** Share of the machine's CPU time that was not idle in the timed part. */
  readonly busy: number;
  /** Until a load of a published file began. */
  readonly noticedSeconds?: number;
  /** Copies whose SHA-256 is not the origin's. */
  readonly wrong: readonly string[];
};

/** The least time in which the nodes that count can have the file. */
export function boundSeconds(given: ShapedCase): number {
  const { nodes, fileBytes, originBytesPerSecond: origin, nodeBytesPerSecond: link, regionLinkBytesPerSecond } = given;
  const fast = given.slowBytesPerSecond === undefined ? nodes : nodes - 1;
  return Math.max(
    fileBytes / origin,
    fileBytes / link,
    (fast * fileBytes) / (origin + fast * link),
    regionLinkBytesPerSecond === undefined ? 0 : fileBytes / regionLinkBytesPerSecond,
  );
}

export function describeCase(given: ShapedCase): string {
  const {
    nodes,
    regions,
    together,
    cutSeconds,
    readers,
    kill,
    publisher,
    writerBytesPerSecond,
    connection,
    warmBytes,
    slowBytesPerSecond,
    regionLinkBytesPerSecond,
  } = given;
  const rate = (bytes: number): string => `${bytes / 1e6} MB/s`;
  return [
    `${nodes} nodes x ${rate(given.nodeBytesPerSecond)}, origin ${rate(given.originBytesPerSecond)}, ${Math.round(given.fileBytes / MiB)} MiB`,
    ...(connection === undefined
      ? []
      : [`${rate(connection.bytesPerSecond)} a connection, which begins after ${connection.firstByteMs} ms`]),
    ...(regions === undefined ? [] : [`${regions} regions, link ${rate(regionLinkBytesPerSecond ?? 0)}`]),
    ...(together === true ? ["which take blocks from each other"] : []),
    ...(cutSeconds === undefined ? [] : [`one region cut off at half time for ${cutSeconds} s`]),
    ...(slowBytesPerSecond === undefined ? [] : [`one node ${rate(slowBytesPerSecond)}`]),
    ...(kill === true ? ["one node killed at half time, back after 2 s"] : []),
    ...(warmBytes === undefined || !["headpond", "chain"].includes(given.system)
      ? []
      : [`after another file of ${warmBytes / MiB} MiB`]),
    ...(publisher === undefined ? [] : [publishers[publisher]]),
    ...(writerBytesPerSecond === undefined ? [] : [`at ${rate(writerBytesPerSecond)}`]),
    ...(readers === undefined ? [] : [`nothing loaded, readers on each host: ${readers}`]),
  ].join(", ");
}
