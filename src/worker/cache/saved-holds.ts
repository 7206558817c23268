/**
 * Carries the holds on a directory's files, and so the eviction order, over a restart (docs/formats/block-cache.md).
 * The record is not synced. Without it, each file counts as just used at the path for which it was fetched.
 */

import { Compile } from "typebox/schema";
import { type Path, parsePath } from "../../base/path.ts";
import { Type } from "../../base/schema.ts";
import type { Clock } from "../../io/clock.ts";
import { readTextFile, unlinkIfThere } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { isLeftover } from "./leftovers.ts";
import type { CacheSpace } from "./space.ts";

const SavedHold = Type.Object({
  id: Type.String(),
  path: Type.String(),
  /** Absent while it is in use. */
  usedMs: Type.Optional(Type.Number()),
  isDropped: Type.Optional(Type.Boolean()),
  isUncertain: Type.Optional(Type.Boolean()),
});
const checkRecord = Compile(Type.Object({ format: Type.Literal(1), holds: Type.Array(SavedHold) }));

/** The holds of models come first. */
const holdsMax = 100_000;

export class SavedHolds {
  readonly #space: Pick<CacheSpace, "holds" | "isOfModel">;
  readonly #clock: Clock;
  /** Fixed, so that unchanged holds give the same record. */
  readonly #toWallMs: number;
  /** The digest of each directory's record. */
  readonly #written = new Map<CacheDirectory, string>();

  constructor({ space, clock }: { readonly space: Pick<CacheSpace, "holds" | "isOfModel">; readonly clock: Clock }) {
    this.#space = space;
    this.#clock = clock;
    this.#toWallMs = clock.wallMs() - clock.monotonicMs();
  }

  /** `files` are those of the directory. Small files of no model are left out. Throws disk errors. */
  async save(directory: CacheDirectory, files: readonly CachedFile[]): Promise<void> {
    const { holds } = this.#space;
    const { models = [], others = [] } = Object.groupBy(files, (file) =>
      this.#space.isOfModel(file) || holds.count(file) > 1 ? "models" : "others",
    );
    const saved = [...models, ...others.filter((file) => file.hasDataFile && !isLeftover(file.descriptor))]
      .slice(0, holdsMax)
      .flatMap((file) => holds.of(file))
      .slice(0, holdsMax)
      .map((hold) => ({
        id: hold.file.id,
        path: hold.path,
        usedMs: hold.users > 0 ? undefined : Math.floor(holds.usedMs(hold) + this.#toWallMs),
        isDropped: hold.isDropped || undefined,
        isUncertain: holds.isUncertain(hold.file) || undefined,
      }));
    const bytes = Buffer.from(JSON.stringify({ format: 1, holds: saved }));
    const digest = digestHex("sha1", bytes);
    if (digest === this.#written.get(directory)) return;
    const { disk } = directory;
    const path = pathOf(directory);
    if (saved.length === 0) await unlinkIfThere(disk, path);
    else {
      const file = await disk.open(`${path}.new`, "open-or-create");
      try {
        await file.truncate(0);
        await file.write(bytes, 0);
      } finally {
        await file.close();
      }
      await disk.rename(`${path}.new`, path);
    }
    this.#written.set(directory, digest);
  }

  /** Call after the directory's recovery. Throws if there is no readable record. */
  async restore(directory: CacheDirectory, files: ReadonlyMap<string, CachedFile>): Promise<void> {
    const { holds } = this.#space;
    this.#written.delete(directory);
    for (const file of files.values()) if (file.directory === directory) holds.setUncertain(file, true);
    const record: unknown = JSON.parse(await readTextFile(directory.disk, pathOf(directory)));
    if (!checkRecord.Check(record)) throw new Error(`${pathOf(directory)} has an unknown format`);
    const nowMs = this.#clock.monotonicMs();
    const found = record.holds.flatMap(({ id, path, usedMs = Number.POSITIVE_INFINITY, ...flags }) => {
      const file = files.get(id);
      const atMs = Math.min(nowMs, usedMs - this.#toWallMs);
      return file?.directory === directory ? { file, path: parsePath(path), atMs, ...flags } : [];
    });
    for (const { file, path, atMs, isUncertain = false } of found.sort((a, b) => a.atMs - b.atMs)) {
      holds.use(file, path, atMs);
      holds.setUncertain(file, isUncertain);
    }
    for (const [file, own] of Map.groupBy(found, (each) => each.file)) {
      const paths = new Set<Path>(own.flatMap(({ path, isDropped }) => (isDropped === true ? [] : path)));
      for (const hold of holds.of(file).reverse()) if (!paths.has(hold.path)) holds.drop(hold);
    }
  }
}

function pathOf({ path }: CacheDirectory): string {
  return `${path}/holds.json`;
}
