/** SDK methods that open and write files, and the list of workers that they use. */

import type { WorkerAddress } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { isHeadpondError, isOutage } from "../../base/errors.ts";
import { type FileDescriptor, isRenumbered } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { WorkerList } from "../../base/worker-messages.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { FileLocation } from "../../rpc/master/locations.ts";
import { masterService } from "../../rpc/master-service.ts";
import { HeadpondFile } from "../file.ts";
import { type FileLocations, FileSource } from "../file-source.ts";
import type { CallOptions } from "../master-calls.ts";
import { probe, type ReadCurrentOptions, readCurrent } from "../read-current.ts";
import { type ReadOptions, readFields, reportReadInfo } from "../read-options.ts";
import { chooseWorkers } from "../worker-choice.ts";
import { WorkerHealth } from "../worker-health.ts";
import type { WriteBody, WriteOptions, WriterParts, WrittenFile } from "../write-request.ts";
import { type CopiedFile, copyInStore, writeFile } from "../writer.ts";
import { type ClientCore, isMarkedImmutable, type Opened } from "./core.ts";
import { NamespaceApi } from "./namespace.ts";

const methods = masterService.methods;

/** Options of `open`. */
type OpenOptions = ReadOptions & {
  /**
   * For a caller that cannot open the path again later: make sure that the store still has the version, if it is not
   * cached. A small file is fetched, and a large one is synced.
   * @internal
   */
  readonly probe?: boolean;
};

/** The last worker list received from a master, with that master's tag for it. */
type KnownWorkers = { readonly list: WorkerList; readonly tag?: string | undefined };

/** Timeout of auxiliary requests, whose failure does not stop the main operation. */
const locateTimeoutMs = 3000;

/** The methods of `HeadpondClient` that read and write file contents. */
export abstract class FilesApi extends NamespaceApi {
  readonly #core: ClientCore;
  readonly #health: WorkerHealth;
  #workers: KnownWorkers = { list: { version: 0, workers: [] } };

  /** @internal */
  constructor(core: ClientCore) {
    super(core);
    this.#core = core;
    this.#health = new WorkerHealth(core.parts);
  }

  /**
   * Opens the current version of a file. The result keeps reading that version if the path is replaced later. Throws
   * `not-found`, `is-a-directory`, or `invalid` for a symbolic link (see `followLinks`).
   *
   * @example
   * await using file = await client.open("/models/acme/tiny/model.safetensors");
   * for await (const chunk of file.stream()) use(chunk);
   */
  async open(path: string, options: OpenOptions = {}): Promise<HeadpondFile> {
    if (options.probe !== true) return (await this.#openCurrent(path, options)).file;
    const { clock } = this.#core.parts;
    const read = async (): Promise<HeadpondFile> => {
      const { file, isSettled } = await this.#openCurrent(path, options);
      if (isSettled) return file;
      // The first block of a large file would be fetched twice if the cache had no space for it.
      if (file.sizeBytes > file.descriptor.blockSizeBytes) {
        await this.#resync(path);
        return (await this.#openCurrent(path, options)).file;
      }
      await probe(file, clock, options.signal);
      return file;
    };
    return readCurrent(read, { clock, signal: options.signal });
  }

  /** `isSettled`: its first read will not find the version replaced, because it is cached or cannot change. */
  async #openCurrent(path: string, options: ReadOptions): Promise<{ file: HeadpondFile; isSettled: boolean }> {
    const leased = options.consistency === undefined ? this.#core.leased : undefined;
    const {
      file,
      holders,
      workers,
      ticket,
      metadata,
      isImmutable = false,
    } = leased?.get(path) ??
    (await this.#core.lastKnown<Opened>({
      key: `open ${path}`,
      subject: path,
      ask: () =>
        leased === undefined
          ? this.#open(path, options, undefined).then(({ value }) => value)
          : leased.fill(path, (holder) => this.#open(path, options, holder)),
      staysValid: isMarkedImmutable,
    }));
    const opened = this.#file(file, { holders, workers: workers.workers, ticket }, metadata);
    return { file: opened, isSettled: isImmutable || holders.length > 0 };
  }

  /**
   * Opens a file, passes it to `use` and closes it. If its version is replaced and no longer available, `use` is called
   * again with the new one, unless `hasSent` returns true.
   *
   * @example
   * const config = await client.withFile("/models/acme/tiny/config.json", (file) =>
   *   file.read({ position: 0, length: file.sizeBytes }),
   * );
   */
  withFile<T>(
    path: string,
    use: (file: HeadpondFile) => Promise<T>,
    options: ReadOptions & Pick<ReadCurrentOptions, "hasSent"> = {},
  ): Promise<T> {
    const read = async (): Promise<T> => {
      await using file = await this.open(path, options);
      return await use(file);
    };
    return readCurrent(read, { ...options, clock: this.#core.parts.clock });
  }

  async #open(path: string, options: ReadOptions, leaseHolder: string | undefined) {
    const known = this.#workers;
    const request = { path, ...readFields(options), ...defined({ workersTag: known.tag, leaseHolder }) };
    const { workersTag, leaseMs, ...reply } = reportReadInfo(
      await this.#core.read(methods.open, request, options),
      options,
    );
    const value: Opened = { ...reply, workers: this.#learn(known, reply.workers, workersTag) };
    return { value, leaseMs };
  }

  /**
   * Opens a known file version, e.g. from `revision`. Contacts no master as long as a worker can serve it.
   *
   * @example
   * const { files } = await client.revision("/models/acme/tiny");
   * const opened = files.map(({ file }) => client.openVersion(file));
   */
  openVersion(file: FileDescriptor): HeadpondFile {
    return this.#file(file, { holders: [], workers: this.#workers.list.workers });
  }

  /**
   * Returns the live workers that cache any block of this file version. Throws `not-found` if the masters no longer
   * know the version.
   *
   * @example
   * const workers = await client.holders(file.descriptor.id);
   */
  async holders(id: FileVersionId, options: CallOptions = {}): Promise<readonly WorkerId[]> {
    const reply = await this.#core.lastKnown({
      key: `describe ${id}`,
      subject: `the location of ${id}`,
      ask: () => this.#core.read(methods.describe, { id }, options),
      // Only a hint: a read tries other workers too.
      staysValid: () => true,
    });
    return reply.holders;
  }

  /**
   * Writes a file. The content is invisible until one atomic commit, which evaluates the conditions; of concurrent
   * writes, the last commit wins. A failed write never takes effect, unless its error has `outcome: "unknown"`. Throws
   * `no-mount` if the path is not below a mount, `read-only`, and `no-space`.
   *
   * @example
   * await client.write("/models/acme/new/config.json", Buffer.from("{}"));
   */
  write(path: string, body: WriteBody, options: WriteOptions = {}): Promise<WrittenFile> {
    return writeFile(this.#writerParts(), path, body, options);
  }

  /**
   * Like `write`, with the bytes of a file that the under store copies itself.
   * @internal
   */
  copyInStore(path: string, source: CopiedFile, options: WriteOptions): Promise<WrittenFile> {
    return copyInStore(this.#writerParts(), path, source, options);
  }

  /**
   * Identifies a file's object in its under store.
   * @internal
   */
  storedObject(path: string, options: CallOptions): Promise<{ etag: string; sha256?: string; storeDigest?: string }> {
    return this.#core.masters.call(methods.storedObject, { path }, { ...options, readOnly: true });
  }

  #writerParts(): WriterParts {
    const { masters, dataPort, clock, logger } = this.#core.parts;
    const parts = { masters, dataPort, clock, logger, session: this.#core.session, health: this.#health };
    return { ...parts, workers: (...given) => this.#workersFor(...given) };
  }

  /**
   * Returns a file's current version, and how much of it each worker caches.
   *
   * @example
   * const { holders } = await client.location("/models/acme/tiny/model.safetensors");
   */
  async location(path: string, options: ReadOptions & { readonly etag?: string } = {}): Promise<FileLocation> {
    return reportReadInfo(
      await this.#core.read(
        methods.location,
        { path, ...readFields(options), ...defined({ etag: options.etag }) },
        options,
      ),
      options,
    );
  }

  /**
   * Lists the live workers with their addresses and locations.
   *
   * @example
   * const { workers } = await client.workers();
   */
  async workers(options: CallOptions = {}): Promise<WorkerList> {
    const known = this.#workers;
    const { workersTag, ...list } = await this.#core.read(methods.workers, defined({ workersTag: known.tag }), options);
    return this.#learn(known, list, workersTag);
  }

  #file(file: FileDescriptor, locations: FileLocations, metadata?: HeadpondFile["metadata"]): HeadpondFile {
    const { dataPort, clock, place, preferredWorker } = this.#core.parts;
    const source = new FileSource({
      file,
      locations,
      locate: (signal) => this.#locate(file, signal),
      gone: () => this.#resync(file.path),
      dataPort,
      health: this.#health,
      clock,
      place,
      preferred: preferredWorker,
    });
    return new HeadpondFile(source, metadata);
  }

  /** The file may have changed in its under store: makes the masters sync it now instead of at the next interval. */
  async #resync(path: string): Promise<void> {
    using timeout = timeoutSignal(this.#core.parts.clock, locateTimeoutMs);
    const { signal } = timeout;
    try {
      for await (const _ of this.sync(path, { timeoutMs: locateTimeoutMs, signal, isAutomatic: true }));
    } catch (error) {
      this.#core.parts.logger.debug("failed to sync a changed file", { path, error });
    }
  }

  async #locate(file: FileDescriptor, signal: AbortSignal | undefined): Promise<FileLocations> {
    const options = { timeoutMs: locateTimeoutMs, ...defined({ signal }) };
    const { id, path } = file;
    try {
      const [{ holders, ticket }, { workers }] = await Promise.all([
        this.#core.read(methods.describe, { id, path }, options),
        this.workers(options),
      ]);
      return { holders, workers, ticket };
    } catch (error) {
      // The file may have the same bytes under another id. Its former one may be another team's now.
      if (!isHeadpondError(error, "not-found", "denied")) throw error;
      const { value: now } = await this.#open(path, options, undefined).catch((failure: unknown) => {
        throw isOutage(failure) ? failure : error;
      });
      if (!isRenumbered(file, now.file)) throw error;
      return { file: now.file, holders: now.holders, workers: now.workers.workers, ticket: now.ticket };
    }
  }

  async #workersFor(
    file: FileVersionId,
    holders: readonly WorkerId[],
    signal: AbortSignal | undefined,
  ): Promise<readonly WorkerAddress[]> {
    const { workers } = await this.workers(defined({ signal }));
    return chooseWorkers({
      file,
      holders,
      workers,
      place: this.#core.parts.place,
      preferred: this.#core.parts.preferredWorker?.id,
      isAvoided: (worker) => this.#health.isAvoided(worker),
    });
  }

  /** `known` is the list whose tag was in the request. If it is still current, the master omits the workers. */
  #learn(known: KnownWorkers, list: WorkerList, tag: string | undefined): WorkerList {
    const isKnown = tag !== undefined && tag === known.tag;
    this.#workers = { list: isKnown ? { ...list, workers: known.list.workers } : list, tag };
    return this.#workers.list;
  }
}
