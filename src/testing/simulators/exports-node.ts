/** One life of the simulated worker of exports-simulator.ts: the real cache and exports, on drives that misbehave. */

import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { ModelCatalogue } from "../../base/models/catalogue.ts";
import type { Path } from "../../base/path.ts";
import type { Random } from "../../base/random.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import type { Boot } from "../../io/system/boot.ts";
import type { BlockCache } from "../../worker/cache/block-cache.ts";
import type { CacheDirectory } from "../../worker/cache/cache-directory.ts";
import type { CachedFile } from "../../worker/cache/cached-file.ts";
import { LoadSpace } from "../../worker/cache/load-space.ts";
import { type ModelFiles, modelFilesLimits } from "../../worker/files/model-files.ts";
import { describeFile } from "../fixtures/descriptors.ts";
import { ManualClock } from "../memory/manual-clock.ts";
import { diskError } from "../memory/memory-disk-tree.ts";
import { fileSystemOf, type MemoryLinks } from "../memory/memory-links.ts";

export type Product = { readonly BlockCache: typeof BlockCache; readonly ModelFiles: typeof ModelFiles };
export type Version = {
  readonly path: Path;
  readonly version: string;
  readonly files: ReadonlyMap<string, FileDescriptor>;
};

/** What outlives the process. */
export type Machine = {
  readonly product: Product;
  readonly disk: MemoryLinks;
  readonly drives: readonly string[];
  readonly random: Random;
  /** By drive: the wall time until which it answers nothing, or refuses all changes. */
  readonly hungUntilMs: Map<string, number>;
  readonly brokenUntilMs: Map<string, number>;
  readonly versions: Version[];
  /** By model: what its alias `prod` means. */
  readonly aliases: Map<Path, Version>;
  mastersAwayUntilMs: number;
  boot: Boot;
  /** Called after each change that a program could see. */
  readonly onChange: () => void;
};

const blockBytes = 4096;
/** Four versions. */
export const driveBytes = 20 * blockBytes;
export const limits = { ...modelFilesLimits, compareMs: 10_000, replacedKeptMs: 20_000, settledFirst: 1 };

/** `shared`: the files whose content it has in common with another version. */
export function makeVersion(path: Path, number: number, shared: Version["files"] = new Map()): Version {
  const sizes = { "1.bin": 2 * blockBytes, "2.bin": 2 * blockBytes, "config.json": 100 };
  const files = Object.entries(sizes).map(([name, sizeBytes], i) => {
    const file = shared.get(name) ?? describeFile(10 * number + i + 1, sizeBytes, blockBytes);
    return [name, { ...file, path: `${path}/${name}` as Path }] as const;
  });
  return { path, version: String(number).padStart(40, "0"), files: new Map(files) };
}

export function contentOf({ id, sizeBytes }: FileDescriptor): Buffer {
  return Buffer.alloc(sizeBytes, `${id} `);
}

export class ExportsNode {
  readonly clock: ManualClock;
  readonly #machine: Machine;
  readonly #counters: ReadonlyMap<string, { completed: number; inFlight: number }>;
  #parts: { readonly cache: BlockCache; readonly files: ModelFiles } | undefined;

  /** To kill it, stop advancing its clock. */
  constructor(machine: Machine, wallMs: number) {
    this.#machine = machine;
    this.#counters = new Map(machine.drives.map((drive) => [drive, { completed: 0, inFlight: 0 }]));
    this.clock = new ManualClock({ wallMs });
  }

  get cache(): BlockCache {
    return present(this.#parts, "an open node").cache;
  }

  get files(): ModelFiles {
    return present(this.#parts, "an open node").files;
  }

  async open(): Promise<void> {
    const { product, boot, drives } = this.#machine;
    const disk = this.#throughDrive(this.#machine.disk);
    const common = { clock: this.clock, logger: silentLogger, hubRoot: "/models" as Path };
    await product.BlockCache.open({
      ...common,
      disk,
      boot,
      directories: drives.map((path) => ({ path, capacityBytes: driveBytes })),
      limits: { blockSizeBytesMax: blockBytes },
      buffersWrites: true,
      spareMemoryBytes: () => 2 ** 30,
      openExports: async (cache) => {
        this.#parts = { cache, files: await product.ModelFiles.open({ ...common, cache, links: disk, limits }) };
        return this.files;
      },
    });
    const { cache, files } = this;
    const note = ({ id }: CachedFile): void => {
      files.noteChange();
      files.noteFile(id);
    };
    cache.listen({
      onSynced: note,
      onChange: (file, change) => {
        if ("gone" in change) files.noteGone(file);
        if ("gone" in change || change.complete !== undefined || change.removed !== undefined) note(file);
      },
    });
    files.guardWith({ mayExpose: (file) => isReady(file) && file.isFullyVerified(), verifyWhole: complete });
    files.start(this.#catalogue(), { reported: async () => {}, onShown: () => {} });
  }

  /** `homes`: a drive for each file, in place of the load's own choice. */
  async load({ files }: Version, homes?: ReadonlyMap<string, CacheDirectory>): Promise<void> {
    const space = new LoadSpace(this.cache);
    const kept: CachedFile[] = [];
    try {
      if (homes === undefined) await space.reserve([...files.values()]);
      for (const descriptor of files.values()) {
        const file = await this.cache.open(descriptor, homes?.get(descriptor.id));
        space.keep(file, descriptor);
        kept.push(file);
      }
      for (const file of kept) if (!isReady(file)) await file.unlessDisplaced(complete(file));
    } finally {
      space.release();
    }
  }

  /** As the leader frees a version. */
  async drop({ path, files }: Version): Promise<void> {
    const ids = Array.from(files.values(), ({ id }) => id);
    const held = new Set(this.cache.dropVersion(path, ids).flatMap(({ id, paths }) => (paths.length > 0 ? id : [])));
    await this.cache.free(
      ids.filter((id) => !held.has(id)),
      true,
    );
  }

  /** Stages all weights at once, as `publish` through this worker does. */
  async upload({ files }: Version): Promise<void> {
    const { staging } = this.cache;
    const send = async (descriptor: FileDescriptor): Promise<void> => {
      const { id, path, sizeBytes, mountId, key, etag } = descriptor;
      // `receive` leaves out files as small as these.
      const file = await staging.receiveToKeep(id, path, sizeBytes, "here");
      await file.add(contentOf(descriptor));
      file.confirm({ mountId, key, etag, sha256: "" });
      if (await file.end()) await staging.adopt(descriptor);
      else await staging.discard(file);
    };
    await Promise.allSettled([...files.values()].filter(({ sizeBytes }) => sizeBytes > blockBytes).map(send));
  }

  #catalogue(): ModelCatalogue {
    const { versions, aliases, random } = this.#machine;
    const answer = async <T>(value: T): Promise<T> => {
      await this.clock.sleep(random.between(0, 5));
      if (this.clock.wallMs() < this.#machine.mastersAwayUntilMs) throw new HeadpondError("unavailable", "no master");
      return value;
    };
    const isMeant = (asked: string | undefined, each: Version): boolean =>
      asked === `${each.path}@${each.version}` ||
      (asked === `${each.path}@prod` && aliases.get(each.path) === each) ||
      ((asked ?? each.path) === each.path && versions.findLast(({ path }) => path === each.path) === each);
    const isHere = ({ files }: Version): boolean => [...files.values()].every(({ id }) => isReady(this.cache.get(id)));
    return {
      ready: (asked) => answer(versions.filter((each) => isMeant(asked, each) && isHere(each))),
      files: (_path, version) =>
        answer(Array.from(versions[Number(version)]?.files ?? [], ([name, { id }]) => [name, id] as const)),
      aliases: () =>
        answer(Array.from(aliases, ([path, { version }]) => ({ name: `${path}@prod` as Path, path, commit: version }))),
      main: async () => undefined,
    };
  }

  /** Passes the calls of a disk, or of its file at `path`, through the faults of their drive. */
  #throughDrive<T extends object>(target: T, path?: string): T {
    return new Proxy(target, {
      get: (_, key) => {
        // The kernel would release the lock of a killed process.
        if (key === "lock") return async () => ({ release: async () => {} });
        if (key === "driveCounters") return async (drive: string) => () => this.#counters.get(drive);
        const value: unknown = Reflect.get(target, key, target);
        if (typeof value !== "function") return value;
        return async (...args: readonly string[]) => {
          await this.#request(String(key), path ?? args[0] ?? "");
          const result: unknown = await Reflect.apply(value, target, args);
          if (["rename", "point", "truncate", "punch"].includes(String(key))) this.#machine.onChange();
          return key === "open" ? this.#throughDrive(result as object, args[0]) : result;
        };
      },
    });
  }

  async #request(operation: string, path: string): Promise<void> {
    const { random, hungUntilMs, brokenUntilMs } = this.#machine;
    const drive = fileSystemOf(path);
    const counters = this.#counters.get(drive) ?? { completed: 0, inFlight: 0 };
    const leftMs = (untilMs: Map<string, number>): number => (untilMs.get(drive) ?? 0) - this.clock.wallMs();
    counters.inFlight++;
    if (operation === "datasync" || random.chance(0.03)) await this.clock.sleep(random.pick([1, 1, 10, 100]));
    while (leftMs(hungUntilMs) > 0) await this.clock.sleep(leftMs(hungUntilMs));
    counters.inFlight--;
    counters.completed++;
    if (leftMs(brokenUntilMs) > 0 && /sync|write|unlink|rename/.test(operation))
      throw diskError("EIO", operation, path);
  }
}

function isReady(file: CachedFile | undefined): boolean {
  return file?.isComplete === true && !file.isSuspect && !file.isGone;
}

const completing = new WeakMap<CachedFile, Promise<void>>();

/** Verifies the present blocks and fetches the others, once for all callers. */
function complete(file: CachedFile): Promise<void> {
  const run = async (): Promise<void> => {
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
      const bytes = contentOf(file.descriptor).subarray(block * blockBytes, (block + 1) * blockBytes);
      if (file.has(block)) await file.readBlock(block, Buffer.alloc(blockBytes));
      else await file.commit(block, bytes, xxh64(bytes));
    }
    await file.flush();
  };
  const work = completing.get(file) ?? run().finally(() => completing.delete(file));
  completing.set(file, work);
  return work;
}
