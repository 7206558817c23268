/** Writes small cached files to packs, many with one flush. */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { tooManyOpen } from "./file-handles.ts";
import type { PackMarks } from "./pack-format.ts";
import type { PackPlace } from "./packs.ts";

const onlyBlock = 0 as BlockIndex;
const repackedAtOnce = 512;

/** A cached file, as far as packing concerns it. */
type Packable = {
  readonly descriptor: FileDescriptor;
  readonly directory: CacheDirectory;
  readonly mayEnterPack: boolean;
  readonly isPacked: boolean;
  readonly packMarks: PackMarks;
  checksum(block: BlockIndex): Uint8Array;
  readBlock(block: BlockIndex, buffer: Uint8Array): Promise<Uint8Array>;
  enterPack(place: PackPlace, checksum: Uint8Array): boolean;
  moveToPack(place: PackPlace): Promise<void>;
  unlessDisplaced<T>(work: Promise<T>): Promise<T>;
};

/** The verified content of a small file, with its xxh64. */
export type SmallContent<File> = { readonly file: File; readonly bytes: Uint8Array; readonly checksum: Uint8Array };

/** Stores small files durably in one write. Returns those that were packed; some disks do not support packs. */
export async function commitTogether<Content extends SmallContent<Packable>>(
  found: readonly Content[],
): Promise<readonly Content[]> {
  const byDirectory = Map.groupBy(found, ({ file }) => file.directory);
  const stored = Array.from(byDirectory, async ([directory, contents]) => {
    const fit = contents.filter(({ file }) => file.mayEnterPack);
    const places = await addToPack(directory, fit);
    return fit.filter(({ file, checksum }, i) => {
      const place = places?.[i];
      return place !== undefined && file.enterPack(place, checksum);
    });
  });
  // A directory's first file stands for its group.
  const firsts = Array.from(byDirectory.values(), ([first]) => first?.file);
  return (await Promise.all(stored.map((storing, i) => firsts[i]?.unlessDisplaced(storing) ?? storing))).flat();
}

/** Rewrites packed files under the cluster that their directory now stores for. Throws disk errors. */
export async function repack(files: readonly Packable[]): Promise<void> {
  const packed = files.filter(({ isPacked }) => isPacked);
  for (const [directory, own] of Map.groupBy(packed, (file) => file.directory)) {
    for (let at = 0; at < own.length; at += repackedAtOnce) {
      // Reading drops a file that turns out to be damaged.
      const read = own.slice(at, at + repackedAtOnce).map((file) => contentOf(file).catch(() => undefined));
      const contents = (await Promise.all(read)).filter((content) => content !== undefined);
      if (contents.length === 0) continue;
      const places = await addToPack(directory, contents);
      if (places === undefined)
        throw new HeadpondError("unavailable", `${directory.path} cannot store small files at the moment`);
      await Promise.all(contents.map(({ file }, i) => file.moveToPack(places[i] as PackPlace)));
    }
  }
}

async function contentOf(file: Packable): Promise<SmallContent<Packable>> {
  const checksum = Uint8Array.from(file.checksum(onlyBlock));
  return { file, checksum, bytes: await file.readBlock(onlyBlock, new Uint8Array(file.descriptor.sizeBytes)) };
}

async function addToPack(
  directory: CacheDirectory,
  contents: readonly SmallContent<Packable>[],
): Promise<readonly PackPlace[] | undefined> {
  try {
    return await directory.packs.add(
      contents.map(({ file, bytes, checksum }) => ({
        descriptor: file.descriptor,
        bytes,
        checksum,
        marks: file.packMarks,
      })),
    );
  } catch (error) {
    throw tooManyOpen(directory.path, error) ?? directory.writeFailed(error);
  }
}
