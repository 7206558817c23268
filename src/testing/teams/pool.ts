/** The few files from which both teams make their versions. All weights have one size, so any digest fits any of them. */

import { digestHex } from "../../io/hash/hash.ts";
import { safetensors } from "../fixtures/weight-files.ts";

/** Part of every path, bucket and private file of team B. */
export const secret = "zebra";
export const weightsOfB = ["common", `${secret}-1`, `${secret}-2`] as const;
export const weightsOfA = ["common", "tuned"] as const;
export const shardNames = ["model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors"] as const;

export type Weights = (typeof weightsOfA | typeof weightsOfB)[number] | "public";
export type Shards = readonly [Weights, Weights];
export type Files = ReadonlyMap<string, Buffer>;

export class Pool {
  readonly #tensorBytes: number;
  readonly #made = new Map<Weights, Buffer>();

  constructor(tensorBytes: number) {
    this.#tensorBytes = tensorBytes;
  }

  /** The tensor repeats the name, so that any part of it can be recognized. */
  bytesOf(name: Weights): Buffer {
    return this.#made.getOrInsertComputed(name, () => {
      const bytes = safetensors([this.#tensorBytes]);
      return bytes.fill(`${name} `, bytes.length - this.#tensorBytes);
    });
  }

  sha256Of(name: Weights): string {
    return digestHex("sha256", this.bytesOf(name));
  }

  /** Only the configuration is the version's own. */
  filesOf(version: string, shards: Shards): Files {
    const index = { weight_map: { first: shardNames[0], second: shardNames[1] } };
    return new Map([
      [shardNames[0], this.bytesOf(shards[0])],
      [shardNames[1], this.bytesOf(shards[1])],
      ["model.safetensors.index.json", Buffer.from(JSON.stringify(index))],
      ["config.json", Buffer.from(JSON.stringify({ version }))],
    ]);
  }
}
