/** Resolves paths to contents and their holders for readers, gateways and workers. */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type MasterId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import { parsePath } from "../../base/path.ts";
import { notFollowed } from "../../base/symlinks.ts";
import type { Clock } from "../../io/clock.ts";
import { idsDigest } from "../../io/hash/ids-digest.ts";
import { placesMax } from "../../rpc/master/locations.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import { archivedCopyOf, archivePathsOf } from "../models/archived-copy.ts";
import { sourcesFor } from "../models/content-sources.ts";
import type { Manifests } from "../models/manifests.ts";
import type { Revisions } from "../models/revisions.ts";
import { selectedFiles } from "../models/subsets.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { WholeCommits } from "../models/whole-commits.ts";
import type { SharingRule } from "../state/sharing-rule.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { LastHolders } from "../workers/last-holders.ts";
import { namedHolders } from "../workers/named-holders.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

const noMetadata = { attributes: {}, contentVersion: 0 };

export type DataServiceDependencies = {
  readonly id: MasterId;
  readonly clock: Clock;
  readonly leadership: Leadership;
  readonly files: TreeFiles;
  readonly manifests: Pick<Manifests, "answer" | "compareBriefly">;
  readonly sharing: Pick<SharingRule, "audienceOf">;
  readonly whole: Pick<WholeCommits, "linksIn">;
  readonly revisions: Revisions;
  readonly blockMap: BlockMap;
  readonly registry: WorkerRegistry;
  readonly orders: Pick<WorkerOrders, "publishedVersion" | "settled">;
  readonly lastHolders: Pick<LastHolders, "of">;
  readonly known: Pick<KnownWorkers, "missing">;
};

export class DataService {
  readonly #deps: DataServiceDependencies;
  readonly #startedMs: number;
  readonly #listTags = new WeakMap<object, string>();
  #answers = 0;

  constructor(dependencies: DataServiceDependencies) {
    this.#deps = dependencies;
    this.#startedMs = dependencies.clock.wallMs();
  }

  async open(request: Request<"open">): Promise<Reply<"open">> {
    const { leadership } = this.#deps;
    const path = parsePath(request.path);
    await leadership.barrier(request);
    const read = leadership.readInfo(request);
    const relaxed = read !== undefined;
    const status = relaxed ? leadership.namespace.stat(path) : await leadership.statFresh(path);
    if (status.kind === "directory") throw new HeadpondError("is-a-directory", `${path} is a directory`);
    if (status.linkTarget !== undefined) throw notFollowed(path);
    const file = await this.#deps.files.describeOpened(status, relaxed);
    // A direct write (`create`, then `complete`) has made the inode, but the file has no content yet.
    if (file === undefined) throw new HeadpondError("not-found", `${path} does not exist yet: it is being written`);
    if (!relaxed && leadership.leads && !this.#isThere(file)) await this.#refuseLost(file);
    // `describeOpened` may have described a newer content.
    const described = status.etag === file.etag ? status : leadership.namespace.get(status.inodeId);
    const reply = this.opened(file, request, read);
    if (described?.etag === file.etag) {
      reply.metadata = { attributes: described.attributes, contentVersion: described.contentVersion };
    }
    return reply;
  }

  /** Whether the under store, an archive or the live workers have the content. */
  #isThere(file: FileDescriptor): boolean {
    const { files, blockMap } = this.#deps;
    const { inodeId, contentVersion, sizeBytes, blockSizeBytes } = file;
    if (sizeBytes === 0 || !files.isInWorkerStorage(file)) return true;
    if (blockMap.cachedBytes(inodeId, contentVersion, sizeBytes, blockSizeBytes) === sizeBytes) return true;
    return archivedCopyOf(this.#deps.leadership, file) !== undefined;
  }

  /** A new leader first gives the workers time to register. */
  async #refuseLost(file: FileDescriptor): Promise<void> {
    const { orders, lastHolders, known } = this.#deps;
    await orders.settled;
    const { leadership } = this.#deps;
    await Promise.allSettled(archivePathsOf(leadership, file).map(async (path) => leadership.statFresh(path)));
    if (this.#isThere(file)) return;
    const had = lastHolders.of(file.id);
    const away = had.length > 0 ? had : known.missing();
    const who = had.length > 0 ? `${had.join(", ")} had it last` : `missing workers: ${away.join(", ") || "unknown"}`;
    throw new HeadpondError(
      "unavailable",
      `${file.path} is stored only on workers that are offline; ${who}: it can be read when one of them is started again with its disks`,
      { details: { workers: away.join(",") } },
    );
  }

  /** The response to `open`. */
  opened(
    file: FileDescriptor,
    request: Request<"open">,
    read = this.#deps.leadership.readInfo(request),
  ): Reply<"open"> {
    const { workersTag, ...workers } = this.workers(request);
    const reply = { file, holders: this.#holders(file), workers, workersTag, metadata: noMetadata };
    return read === undefined ? reply : { ...reply, read };
  }

  async describe(request: Request<"describe">): Promise<Reply<"describe">> {
    await this.#deps.leadership.barrier(request);
    const read = this.#deps.leadership.readInfo(request);
    const { namespace } = this.#deps.leadership;
    const { id, path, allPlaces } = request;
    const all = namespace.places(id, Number.POSITIVE_INFINITY);
    const sources =
      path === undefined
        ? undefined
        : sourcesFor(this.#deps, { id, path: parsePath(path) }, all).slice(0, placesMax + 1);
    const file = sources?.[0] ?? namespace.describe(id);
    const places = (allPlaces === true ? all : all.slice(0, placesMax + 1)).filter(({ mountId, key, etag }) => {
      return mountId !== file.mountId || key !== file.key || etag !== file.etag;
    });
    const archived = archivedCopyOf(this.#deps.leadership, file);
    if (archived !== undefined) places.push(archived);
    if (archived !== undefined && file === sources?.[0]) sources.push(archived);
    const reply = {
      file,
      holders: this.#holders(file),
      ...(places.length === 0 ? {} : { places }),
      ...(sources && { sources }),
    };
    return read === undefined ? reply : { ...reply, read };
  }

  async holders(request: Request<"holders">): Promise<Reply<"holders">> {
    await this.#deps.leadership.barrier(request);
    const read = this.#deps.leadership.readInfo(request);
    const held = request.ids.flatMap((id) => {
      const workers = this.#holders(parseFileVersionId(id));
      return workers.length === 0 ? [] : [{ id, workers }];
    });
    return read === undefined ? { held } : { held, read };
  }

  async manifestEntries({ ids, waits, suspect, paths }: Request<"manifestEntries">): Promise<Reply<"manifestEntries">> {
    const parsed = paths?.map((path) => parsePath(path));
    const answers = ids.map((id, at) => this.#deps.manifests.answer(id, parsed?.[at], waits, suspect));
    return { answers: await Promise.all(answers) };
  }

  async checkManifest(request: Request<"checkManifest">, { signal }: RequestContext): Promise<Reply<"checkManifest">> {
    const path = parsePath(request.path);
    if (request.onlyLinks === true) return { links: await this.#deps.whole.linksIn(path, signal) };
    const { defect: reason } = await this.#deps.manifests.compareBriefly(path, signal, request.selection);
    return reason === undefined ? {} : { reason };
  }

  async location(request: Request<"location">): Promise<Reply<"location">> {
    const { file, read } = await this.open(request);
    return this.located(file, request, read);
  }

  located(
    file: FileDescriptor,
    request: Request<"location">,
    read = this.#deps.leadership.readInfo(request),
  ): Reply<"location"> {
    const holders: Reply<"location">["holders"] = [];
    this.#deps.blockMap.forEachHolder(file.inodeId, file.contentVersion, (id, coverage) => {
      const worker = this.#deps.registry.get(id);
      if (worker === undefined) return;
      holders.push({
        worker: worker.address,
        blocks: coverage.blocks,
        bytes: coverageBytes(coverage, file.sizeBytes, file.blockSizeBytes),
        complete: coverage.complete,
      });
    });
    return { file, holders, ...(read === undefined ? {} : { read }) };
  }

  /** Omits the list if the client has it already: it can name thousands of workers. */
  workers(request: Request<"workers">): Reply<"workers"> & { readonly workersTag: string } {
    const { id, registry, orders } = this.#deps;
    const workersTag = `${id} ${this.#startedMs} ${registry.listVersion}`;
    // Readers pass this version to workers, which wait until they have received it. The list itself may be newer.
    const version = orders.publishedVersion;
    return { version, workers: request.workersTag === workersTag ? [] : [...registry.list.workers], workersTag };
  }

  async revision(request: Request<"revision">, context: RequestContext): Promise<Reply<"revision">> {
    const path = parsePath(request.path);
    const listed = await this.#deps.revisions.find(path, request.revision, context.signal, { isReader: true });
    // Equal versions share their ids, but not their paths.
    const tag = this.#listTags.getOrInsertComputed(listed.files, () =>
      idsDigest(listed.files.map(({ file }) => `${file.id} ${file.mountId} ${file.path}`)),
    );
    const found = { ...listed, separation: tag };
    const isKnown = found.commit === request.known && request.separation === tag;
    // An earlier commit may have lost files that no engine needs.
    if (isKnown && found.current) return { ...found, files: [], unchanged: true };
    const selection = normalizeSelection(request.selection);
    if (selection === undefined) return found;
    const selected = new Set(
      selectedFiles({ path: found.path, files: found.files.map(({ file }) => file) }, selection),
    );
    return { ...found, files: found.files.filter(({ file }) => selected.has(file)) };
  }

  #holders({ inodeId, contentVersion }: Pick<FileDescriptor, "inodeId" | "contentVersion">): WorkerId[] {
    const { blockMap, registry } = this.#deps;
    const domainOf = (worker: WorkerId): string | undefined => {
      const place = registry.get(worker)?.address.place;
      return place === undefined ? undefined : registry.domains.of(place);
    };
    return [...namedHolders(blockMap.holders(inodeId, contentVersion), domainOf, this.#answers++)];
  }
}
