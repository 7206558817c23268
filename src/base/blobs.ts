/** Blobs that one worker per region reads in order, and the indexes of archives (docs/formats/layers.md). */

import { Count, oneOf, type Static, Type } from "./schema.ts";
import { GiB } from "./units.ts";

export const archiveLimits = {
  /** In one layer, including those outside the model's directory. */
  entriesMax: 500_000,
  /** In the model's directory, of one layer and of the whole model. */
  modelEntriesMax: 20_000,
  /** Directories outside the model's that its links lead to. */
  linkedDirectoriesMax: 16,
  pathBytesMax: 1024,
  pathDepthMax: 16,
  unpackedBytesMax: 8192 * GiB,
  /** A layer may unpack to this multiple of its size, plus `expansionBytes`. Weights expand by less than 2. */
  expansionMax: 100,
  expansionBytes: 2 * GiB,
} as const;

const Sha256 = Type.String({ pattern: "^[0-9a-f]{64}$" });

/** The digest and the size are those of the stored bytes. */
export const StoredBlob = Type.Object({ sha256: Sha256, sizeBytes: Count, compression: oneOf("none", "gzip", "zstd") });
export type StoredBlob = Static<typeof StoredBlob>;

/** Where a file starts in the unpacked bytes of a blob. Without `blob`, the file is a blob itself, named by its etag. */
export type BlobPart = { readonly blob?: StoredBlob; readonly offset: number };

const Directory = Type.String({ maxLength: archiveLimits.pathBytesMax });

export const IndexOrder = Type.Object({
  /** The part of a tar archive that is wanted, `""` for all of it. Absent: the blob is a single file. */
  directory: Type.Optional(Directory),
  /** Further parts. If this is given, even as an empty list, the answer may cover the whole archive. */
  linked: Type.Optional(Type.Array(Directory, { maxItems: archiveLimits.linkedDirectoriesMax })),
});
export type IndexOrder = Static<typeof IndexOrder>;

/** `path` is relative to the archive's root, and has no empty, `.` or `..` names. */
export const ArchiveEntry = Type.Union([
  Type.Object({
    kind: Type.Literal("file"),
    path: Type.String(),
    offset: Count,
    sizeBytes: Count,
    sha256: Type.Optional(Sha256),
  }),
  Type.Object({ kind: oneOf("symlink", "hardlink"), path: Type.String(), target: Type.String() }),
  Type.Object({ kind: oneOf("directory", "other"), path: Type.String() }),
]);
export type ArchiveEntry = Static<typeof ArchiveEntry>;

/** `isWhole`: it has every entry of its archive, and so serves all orders. */
export type ArchiveIndex = { readonly entries: ArchiveEntry[]; readonly isWhole: boolean };

export function unpackedBytesMaxOf({ sizeBytes, compression }: StoredBlob): number {
  const { unpackedBytesMax, expansionMax, expansionBytes } = archiveLimits;
  return Math.min(unpackedBytesMax, compression === "none" ? sizeBytes : sizeBytes * expansionMax + expansionBytes);
}

/** The blob that has a part of `file`. */
export function blobOf({ blob }: BlobPart, file: { readonly etag: string; readonly sizeBytes: number }): StoredBlob {
  return blob ?? { sha256: file.etag, sizeBytes: file.sizeBytes, compression: "none" };
}

/** The etag of the file that starts at `offset` in the unpacked bytes. */
export function etagAt({ sha256, compression, sizeBytes }: StoredBlob, offset: number): string {
  return compression === "none" && offset === 0 ? sha256 : [sha256, compression, sizeBytes, offset].join(".");
}

export function blobName({ sha256 }: Pick<StoredBlob, "sha256">): string {
  return `layer sha256:${sha256.slice(0, 12)}`;
}
