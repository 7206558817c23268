/** The files that the integrity checker reads and writes. Together they are more than twice as large as a cache. */

import type { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { bucketWithoutDigests } from "./bucket-origin.ts";

export type CheckedFile = {
  /** Its index in `catalog`, and the file number in its content. */
  readonly id: number;
  readonly path: string;
  /** `origin`: replaced in its bucket or on the Hub, behind Headpond's back. The others are Headpond's two write paths. */
  readonly writtenBy: "origin" | "staged" | "direct";
  /** The model that it is part of, unless that is too large to load. */
  readonly model?: string;
  /** Every version is at least this large. */
  readonly bytesMin: number;
  readonly bytesMax: number;
};

export const cacheBytes = 24 * MiB;
export const hubRepository = "hub/e";
export const workerStorageMount = "/runs";

/** Packed with others, one block, and two blocks. */
const tiny = { bytesMin: 200, bytesMax: 40 * KiB };
const small = { bytesMin: 100 * KiB, bytesMax: 600 * KiB };
const large = { bytesMin: 4 * MiB + 1, bytesMax: 5 * MiB };

const models = ["signed/a", "signed/b", "signed/c", hubRepository, `${bucketWithoutDigests}/d`].map(
  (name) => `/models/${name}`,
);

export const catalog: readonly CheckedFile[] = [
  ...models.flatMap((model) =>
    [
      { path: `${model}/tokenizer.model`, ...tiny },
      { path: `${model}/adapter.bin`, ...small },
      { path: `${model}/weights.bin`, ...large },
    ].map((file) => ({ ...file, model, writtenBy: "origin" as const })),
  ),
  {
    path: "/models/signed/huge/weights.bin",
    writtenBy: "origin",
    bytesMin: cacheBytes + 1,
    bytesMax: cacheBytes + MiB,
  },
  { path: `${workerStorageMount}/state`, writtenBy: "staged", bytesMin: 200, bytesMax: 300 * KiB },
  { path: "/disk/latest", writtenBy: "staged", ...tiny },
  { path: "/disk/checkpoint", writtenBy: "staged", bytesMin: 3 * MiB, bytesMax: 5 * MiB },
  { path: "/direct/latest", writtenBy: "direct", ...tiny },
  { path: "/direct/checkpoint", writtenBy: "direct", bytesMin: 3 * MiB, bytesMax: 5 * MiB },
].map((file, id) => ({ id, ...file }) as CheckedFile);

export function hasDigest(file: number): boolean {
  return catalog[file]?.path.startsWith(`/models/${bucketWithoutDigests}/`) === false;
}

/** Larger files are picked less often, so that no one of them takes most of the time. */
export function pickFile(random: Random, among: readonly CheckedFile[]): CheckedFile {
  for (;;) {
    const file = random.pick(among);
    if (random.chance((2 * MiB) / file.bytesMax)) return file;
  }
}

/** Half of all versions have the same size, so that a size cannot tell them apart. */
export function pickSize(random: Random, { bytesMin, bytesMax }: CheckedFile): number {
  return random.chance(0.5) ? Math.floor((bytesMin + bytesMax) / 2) : random.between(bytesMin, bytesMax);
}
