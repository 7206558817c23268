/** Shared code of the systems in a shaped network: hosts, the timed section, and the kernel's counters. */

import { createHash } from "node:crypto";
import { createReadStream, readFileSync } from "node:fs";
import { ShapedNetwork } from "../../src/testing/processes/shaped-network.ts";
import type { ShapedCase, ShapedResult } from "./shaped-case.ts";
import { touchMemory } from "./touch-memory.ts";

/** Begins with the part that is timed. */
export class Timed {
  readonly #network: ShapedNetwork;
  readonly #given: ShapedCase;
  readonly #began = { ms: Date.now(), stat: machineTicks(), origin: 0, cross: 0, into: [0] };

  static async start(network: ShapedNetwork, given: ShapedCase): Promise<Timed> {
    await touchMemory(given.nodes * given.fileBytes);
    return new Timed(network, given);
  }

  private constructor(network: ShapedNetwork, given: ShapedCase) {
    this.#network = network;
    this.#given = given;
    this.#began.origin = network.sentBytes("origin");
    this.#began.cross = this.#crossBytes();
    this.#began.into = this.#intoRegions();
  }

  get beganMs(): number {
    return this.#began.ms;
  }

  get links(): Pick<ShapedResult, "originLinkBytes" | "crossRegionBytes" | "intoRegionBytes" | "busy"> {
    const now = machineTicks();
    const busy = (now.busy - this.#began.stat.busy) / (now.all - this.#began.stat.all);
    return {
      originLinkBytes: this.#network.sentBytes("origin") - this.#began.origin,
      crossRegionBytes: this.#crossBytes() - this.#began.cross,
      intoRegionBytes: this.#intoRegions().map((bytes, at) => bytes - (this.#began.into[at] ?? 0)),
      busy,
    };
  }

  #crossBytes(): number {
    return linkedRegions(this.#given).reduce((bytes, region) => bytes + this.#network.regionBytes(region).in, 0);
  }

  #intoRegions(): number[] {
    return linkedRegions(this.#given).map((region) => this.#network.regionPayload(region).in);
  }
}

export function nodesOf(given: ShapedCase): { readonly bytesPerSecond: number; readonly region: number }[] {
  const { nodes, nodeBytesPerSecond, slowBytesPerSecond, regions = 1, together } = given;
  return Array.from({ length: nodes }, (_, index) => ({
    bytesPerSecond: index === nodes - 1 ? (slowBytesPerSecond ?? nodeBytesPerSecond) : nodeBytesPerSecond,
    region: Math.floor((index * regions) / nodes) + (together === true ? 1 : 0),
  }));
}

/** All regions with nodes, except the origin's. */
function linkedRegions(given: ShapedCase): number[] {
  return [...new Set(nodesOf(given).map(({ region }) => region))].filter((region) => region > 0);
}

export function layOut(given: ShapedCase): { readonly network: ShapedNetwork; readonly names: readonly string[] } {
  const { originBytesPerSecond, regionLinkBytesPerSecond } = given;
  const nodes = nodesOf(given).map((node, index) => ({ name: `n${index + 1}`, ...node }));
  const network = ShapedNetwork.create({
    hosts: [{ name: "origin", bytesPerSecond: originBytesPerSecond }, ...nodes],
    ...(regionLinkBytesPerSecond === undefined ? {} : { regionLinkBytesPerSecond }),
  });
  return { network, names: nodes.map(({ name }) => name) };
}

export async function digestOf(file: string): Promise<string> {
  const hash = createHash("sha256");
  for await (const chunk of createReadStream(file)) hash.update(chunk as Buffer);
  return hash.digest("hex");
}

/** Ticks of all CPUs since boot. Waiting for a disk does not count as busy. */
function machineTicks(): { readonly busy: number; readonly all: number } {
  const [first = ""] = readFileSync("/proc/stat", "utf8").split("\n");
  const ticks = first.trim().split(/\s+/).slice(1, 9).map(Number);
  const all = ticks.reduce((sum, value) => sum + value, 0);
  return { busy: all - (ticks[3] ?? 0) - (ticks[4] ?? 0), all };
}
