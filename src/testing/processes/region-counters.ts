/**
 * Kernel counters of the TCP payload that enters each region of a `ShapedNetwork`, by source. Retransmissions count
 * once, and headers not at all. Inside `runInNamespaces` only.
 */

import { spawnSync } from "node:child_process";
import type { ShapedNetwork } from "./shaped-network.ts";

/** A sender: one host (the origin), or all hosts of a region. */
export type CountedSource = { readonly name: string; readonly port: number } & (
  | { readonly host: string }
  | { readonly region: number }
);

/** IP and TCP headers, with the timestamp option. */
const headerBytes = 52;
const table = "table bridge counted";

export class RegionCounters {
  readonly #sources: readonly CountedSource[];
  readonly #regions: readonly number[];

  private constructor(sources: readonly CountedSource[], regions: readonly number[]) {
    this.#sources = sources;
    this.#regions = regions;
  }

  /** Counts from now on what the sources send into these regions; region 0 has no link of its own. */
  static start(network: ShapedNetwork, sources: readonly CountedSource[], regions: readonly number[]): RegionCounters {
    const counters: string[] = [];
    const rules: string[] = [];
    for (const region of regions) {
      for (const [index, source] of sources.entries()) {
        const sender = "host" in source ? network.address(source.host) : network.rangeOf(source.region);
        const name = nameOf(index, region);
        counters.push(`counter ${name} { }`);
        rules.push(
          `iifname "${network.entryOf(region)}" ip saddr ${sender} tcp sport ${source.port} counter name ${name}`,
        );
      }
    }
    const chain = ["chain arriving {", "type filter hook forward priority 10", ...rules, "}"];
    nft(["-f", "-"], [`${table} {`, ...counters, ...chain, "}"].join("\n"));
    return new RegionCounters(sources, regions);
  }

  /** Payload by source and region since the beginning. */
  read(): readonly { readonly from: string; readonly region: number; readonly bytes: number }[] {
    const text = nft(["list", "counters", ...table.split(" ")]);
    return this.#regions.flatMap((region) =>
      this.#sources.map(({ name: from }, index) => {
        const found = new RegExp(`counter ${nameOf(index, region)} \\{\\s*packets (\\d+) bytes (\\d+)`).exec(text);
        if (found === null) throw new Error(`no counter of ${from} into region ${region} in:\n${text}`);
        return { from, region, bytes: Number(found[2]) - Number(found[1]) * headerBytes };
      }),
    );
  }
}

function nameOf(source: number, region: number): string {
  return `from${source}to${region}`;
}

function nft(args: readonly string[], input?: string): string {
  const done = spawnSync("nft", args, { encoding: "utf8", ...(input === undefined ? {} : { input }) });
  if (done.status !== 0) throw new Error(`nft ${args.join(" ")}: ${done.stderr.trim()}`);
  return done.stdout;
}
