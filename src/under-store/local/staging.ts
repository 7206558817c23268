/** Staged writes to a `file://` store. A staged object is a hidden file in the deepest directory of its key that exists. */

import { HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { fileSystemEtag, isSameFile } from "../../base/file-system-etag.ts";
import { lastName } from "../../base/path.ts";
import type { Random } from "../../base/random.ts";
import { Slots } from "../../base/slots.ts";
import { closeAfter, type Disk, type DiskFile, unlinkIfThere } from "../../io/disk/disk.ts";
import {
  type CopySource,
  checkNotReserved,
  checkStagedName,
  maybePublished,
  type ObjectStaging,
  type PublishOptions,
  type StagedObject,
  type StageOptions,
  stagedName,
  stagedObjectGone,
} from "../staging.ts";
import { checkFileKey, type ListEntry, type ObjectInfo } from "../under-store.ts";
import { ignoreAbsence } from "./errors.ts";
import { fill } from "./fill.ts";
import { isTemporaryName } from "./listings.ts";
import { checkEtag } from "./reads.ts";
import { LocalRoot, never } from "./root.ts";

type Dependencies = {
  readonly root: LocalRoot;
  readonly disk: Disk;
  readonly random: Random;
  readonly head: (key: string) => Promise<ListEntry | undefined>;
};

/** A copy may hold one of the store's few concurrent calls for minutes, and lookups need the others. */
const copiesAtOnce = 4;

export class LocalStaging implements ObjectStaging {
  readonly stageCopy?: NonNullable<ObjectStaging["stageCopy"]>;
  readonly #copies = new Slots({ name: "copies", limit: copiesAtOnce });
  readonly #root: LocalRoot;
  readonly #disk: Disk;
  readonly #random: Random;
  readonly #head: Dependencies["head"];
  #hasWritten = false;

  constructor({ root, disk, random, head }: Dependencies) {
    this.#root = root;
    this.#disk = disk;
    this.#random = random;
    this.#head = head;
    if (disk.copy === undefined) return;
    this.stageCopy = (key, handle, source, options) =>
      this.#translated(key, () => this.#stageCopy(key, checkStagedName(handle), source, options?.signal));
  }

  begin(key: string): Promise<string> {
    return this.#translated(key, async () => {
      checkNotReserved(key, isTemporaryName);
      await this.#checkWritable(key);
      return stagedName(Array.from({ length: 3 }, () => this.#random.uint32().toString(36).padStart(7, "0")).join("-"));
    });
  }

  stage(key: string, handle: string, options: StageOptions): Promise<StagedObject> {
    return this.#translated(key, () => this.#stage(key, checkStagedName(handle), options));
  }

  publish(key: string, handle: string, options: PublishOptions): Promise<ObjectInfo> {
    return this.#translated(key, () => this.#publish(key, checkStagedName(handle), options));
  }

  discard(key: string, handle: string): Promise<void> {
    return this.#translated(key, async () => {
      // In the direction in which `removeDirectory` moves staged files, so that none slips through.
      for (const directory of await this.#root.existingParents(key, "stop")) {
        await this.#disk.unlink(`${directory}/${checkStagedName(handle)}`).catch(ignoreAbsence);
      }
    });
  }

  /** Masters may see the directory read-only while workers can write. They must know before a body is sent. */
  async #checkWritable(key: string): Promise<void> {
    const [directory = this.#root.path] = await this.#root.existingParents(key);
    if (this.#hasWritten) return;
    const probe = await this.#root.createTemporary(directory).catch(ignoreAbsence);
    if (probe === undefined) return;
    await Promise.all([probe.close(), this.#disk.unlink(probe.path)]);
    this.#hasWritten = true;
  }

  async #stage(key: string, name: string, options: StageOptions): Promise<StagedObject> {
    let file: DiskFile | undefined;
    for (const directory of await this.#root.existingParents(key)) {
      // A directory may have been removed meanwhile.
      file ??= await this.#disk.open(`${directory}/${name}`, "create").catch(ignoreAbsence);
    }
    if (file === undefined)
      throw new HeadpondError("under-store", `${this.#root.uri} is gone: is its file system mounted?`);
    try {
      const stat = await fill(this.#disk, file, key, options);
      await this.#disk.syncDirectory(file.path.slice(0, -name.length - 1) || "/").catch(ignoreAbsence);
      throwIfCancelled(options.signal);
      return { sizeBytes: stat.sizeBytes, receipt: fileSystemEtag(stat, never) };
    } catch (error) {
      await this.discard(key, name).catch(() => {});
      throw error;
    }
  }

  /** Not a hard link, with which an edit of one version would change the other. */
  async #stageCopy(
    key: string,
    name: string,
    source: CopySource,
    signal: AbortSignal | undefined,
  ): Promise<StagedObject> {
    checkFileKey(source.key);
    const from = await this.#root.resolve(source.key);
    const [directory = this.#root.path] = await this.#root.existingParents(key);
    const release = await this.#copies.take({ signal });
    try {
      checkEtag(await this.#disk.stat(from), source.key, source.etag);
      await this.#disk.copy?.(from, `${directory}/${name}`);
      checkEtag(await this.#disk.stat(from), source.key, source.etag);
      await closeAfter(await this.#disk.open(`${directory}/${name}`, "read"), (file) => file.datasync());
      await this.#disk.syncDirectory(directory);
      const stat = await this.#disk.stat(`${directory}/${name}`);
      throwIfCancelled(signal);
      return { sizeBytes: stat.sizeBytes, receipt: fileSystemEtag(stat, never) };
    } catch (error) {
      await this.discard(key, name).catch(() => {});
      throw error;
    } finally {
      release();
    }
  }

  /** A rename or link changes only the change time, which a receipt lacks. So the receipt identifies the file under either name. */
  async #publish(key: string, name: string, { receipt, ifAbsent, ifEtag }: PublishOptions): Promise<ObjectInfo> {
    const staged = await this.#findStaged(key, name);
    const current = await this.#head(key);
    const etag = current?.kind === "file" ? current.info.etag : undefined;
    const stat = staged === undefined ? undefined : await this.#disk.stat(staged);
    const isPublished = current?.kind === "file" && isSameFile(current.info.etag, receipt);
    const info = isPublished ? current.info : stat && this.#root.infoOf(key, stat);
    if (info === undefined || !isSameFile(info.etag, receipt)) throw stagedObjectGone(key);
    if (!isPublished && ifEtag !== undefined && etag !== ifEtag) {
      throw new HeadpondError("version-mismatch", `${key} is ${etag ?? "absent"} in ${this.#root.uri}, not ${ifEtag}`);
    }
    const directory = await this.#root.resolveParent(key, true);
    if (staged !== undefined && !isPublished) return this.moveIntoPlace(staged, directory, info, ifAbsent === true);
    return this.#makeDurable(staged, directory, info);
  }

  /** Gives the complete file at `source` its final name in `directory`. Direct writes end with this step too. */
  async moveIntoPlace(source: string, directory: string, info: ObjectInfo, ifAbsent: boolean): Promise<ObjectInfo> {
    const { key, etag } = info;
    try {
      await this.#disk[ifAbsent ? "link" : "rename"](source, `${directory}/${lastName(key)}`);
    } catch (error) {
      // A network file system can report an error for a repeated request that succeeded the first time.
      const now = await this.#head(key).catch((thrown: unknown) => Promise.reject(maybePublished(key, thrown)));
      if (now?.kind !== "file" || !isSameFile(now.info.etag, etag)) throw error;
    }
    return this.#makeDurable(source, directory, info);
  }

  async #makeDurable(source: string | undefined, directory: string, info: ObjectInfo): Promise<ObjectInfo> {
    try {
      if (source !== undefined) await unlinkIfThere(this.#disk, source);
      await this.#disk.syncDirectory(directory);
    } catch (error) {
      throw maybePublished(info.key, error);
    }
    return this.#root.named(`${directory}/${lastName(info.key)}`, info);
  }

  async #findStaged(key: string, name: string): Promise<string | undefined> {
    for (const directory of await this.#root.existingParents(key)) {
      if ((await this.#root.kindOf(`${directory}/${name}`)) === "file") return `${directory}/${name}`;
    }
    return undefined;
  }

  async #translated<T>(key: string, work: () => Promise<T>): Promise<T> {
    checkFileKey(key);
    try {
      return await work();
    } catch (error) {
      throw this.#root.failure(error, key);
    }
  }
}
