/**
 * Fetches the small files of a load in groups, so that hundreds share one master request, one peer request and one disk
 * flush. Each comes from its usual source: its owner, a holder, or the under store.
 *
 * Best effort. A file that does not arrive stays missing, and fetcher.ts then fetches it alone and reports any error.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, MountId, WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { loadPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { commitTogether, type SmallContent } from "../cache/packed-files.ts";
import type { Allowances } from "../egress/allowances.ts";
import type { EgressMeter } from "../egress/meter.ts";
import { admitRead, ReadAdmission } from "../egress/read-admission.ts";
import type { OriginShares } from "../origin/shares.ts";
import type { Members } from "../peers/members.ts";
import type { CrossRegionSources } from "./cross-region-sources.ts";
import type { GroupRequest } from "./peer-client.ts";

export type GroupFetchDependencies = {
  readonly members: Members;
  readonly logger: Logger;
  readonly peers: {
    readGroup(request: GroupRequest, signal: AbortSignal): Promise<readonly SmallContent<CachedFile>[]>;
  };
  readonly origin: {
    readonly underStore: (mountId: MountId) => Promise<UnderStore>;
    readonly shares: Pick<OriginShares, "of">;
    readonly onBytes: (fill: { readonly file: CachedFile }, bytes: number) => void;
    readonly onSilent?: (fill: { readonly file: CachedFile }, error: HeadpondError) => void;
    readonly clock: Clock;
    readonly limits: { readonly stallTimeoutMs: number; readonly silenceNamedMs: number };
  };
  /** The holders of these versions; undefined if no master answers. */
  readonly holders: (
    ids: readonly FileVersionId[],
  ) => Promise<ReadonlyMap<FileVersionId, readonly WorkerId[]> | undefined>;
  readonly outside: Pick<CrossRegionSources, "isCheap" | "readerOf">;
  readonly egress: Pick<EgressMeter, "begin" | "moved">;
  readonly allowances: Pick<Allowances, "concerns" | "enter">;
  readonly placeOf: (mountId: MountId) => PriceLocation;
  readonly comesAlone: (file: CachedFile) => boolean;
  readonly onBlock: (source: "origin" | "peer" | "region", file: CachedFile) => void;
  /** A file has arrived without its known checksum. */
  readonly onDamaged: (source: "origin" | "peer") => void;
  /** Ends everything. */
  readonly signal: AbortSignal;
};

const block = 0 as BlockIndex;

export class GroupFetch {
  readonly #deps: GroupFetchDependencies;
  readonly #inFlight = new Map<CachedFile, Promise<void>>();
  /** The files in flight that come from other egress domains. */
  readonly #fromElsewhere = new Set<CachedFile>();

  constructor(dependencies: GroupFetchDependencies) {
    this.#deps = dependencies;
  }

  /** Settles when the file has arrived, or its group has failed; undefined if it is in no group. Never rejects. */
  inFlight(file: CachedFile): Promise<void> | undefined {
    return this.#inFlight.has(file) ? this.#settled([file]) : undefined;
  }

  /** Resolves when the files that a group can fetch are cached and durable. Never rejects. */
  async fetch(files: readonly CachedFile[]): Promise<void> {
    const { members } = this.#deps;
    const own: CachedFile[] = [];
    const others = new Map<WorkerId, CachedFile[]>();
    for (const file of this.#missing(files)) {
      const owner = this.#owner(file);
      if (owner === members.self) own.push(file);
      else appendTo(others, owner, file);
    }
    this.#begin(own, () => this.#fromStores(own));
    for (const [worker, theirs] of others) this.#begin(theirs, () => this.#fromPeer(worker, theirs, false));
    await this.#settled(files);
  }

  /** The same for a peer, limited to files that this worker owns. `isElsewhere`: the peer is in another region. */
  async fetchOwned(files: readonly CachedFile[], isElsewhere = false): Promise<void> {
    // Do not wait for files from peers: they may be waiting for this worker.
    const ours = files.filter((file) => this.#owner(file) === this.#deps.members.self);
    const own = this.#missing(ours);
    this.#begin(own, () => this.#fromStores(own, isElsewhere));
    await this.#settled(ours, isElsewhere);
  }

  /** The first worker in the file's rendezvous order that is not known to be dead. */
  #owner(file: CachedFile): WorkerId {
    const { members } = this.#deps;
    const order = members.order(file.id, block);
    return order.find((worker) => worker === members.self || !members.isSuspected(worker)) ?? members.self;
  }

  #missing(files: readonly CachedFile[]): CachedFile[] {
    const { comesAlone } = this.#deps;
    return files.filter(
      (file) => file.isSmall && !file.has(block) && !file.isStale && !this.#inFlight.has(file) && !comesAlone(file),
    );
  }

  async #settled(files: readonly CachedFile[], isElsewhere = false): Promise<void> {
    for (;;) {
      const awaited = files.filter((file) => !isElsewhere || !this.#fromElsewhere.has(file));
      const works = new Set(awaited.flatMap((file) => this.#inFlight.get(file) ?? []));
      if (works.size === 0) return;
      await Promise.all(works);
    }
  }

  #begin(files: readonly CachedFile[], fetchAll: () => Promise<void>): void {
    if (files.length === 0 || this.#deps.signal.aborted) return;
    const { logger } = this.#deps;
    for (const file of files) file.protect();
    const work = fetchAll()
      .catch((error: unknown) => {
        logger.debug("files did not come together: each comes by itself", {
          files: files.length,
          error: String(error),
        });
      })
      .finally(() => {
        for (const file of files) {
          // Another domain may have been asked for some of them.
          if (this.#inFlight.get(file) === work) this.#inFlight.delete(file);
          file.unprotect();
        }
      });
    for (const file of files) this.#inFlight.set(file, work);
  }

  /**
   * Fetches from holders, from the region that reads for all, or from the under store. `isElsewhere`: on behalf of
   * another region, which may be that one.
   */
  async #fromStores(files: readonly CachedFile[], isElsewhere = false): Promise<void> {
    const { members, holders } = this.#deps;
    const held = await holders(files.map(({ id }) => id));
    if (held === undefined) return;
    const fromHolders = new Map<WorkerId, CachedFile[]>();
    const fromMounts = new Map<MountId, CachedFile[]>();
    const fromElsewhere = new Map<WorkerId, CachedFile[]>();
    for (const file of files) {
      const all = held.get(file.id) ?? [];
      const others = all.filter((id) => id !== members.self && members.isInDomain(id));
      const holder = others.find((id) => !members.isSuspected(id));
      const upstream = others.length > 0 || isElsewhere ? undefined : this.#upstreamElsewhere(file, all);
      if (holder !== undefined) appendTo(fromHolders, holder, file);
      else if (upstream !== undefined) appendTo(fromElsewhere, upstream, file);
      else if (others.length === 0) appendTo(fromMounts, file.descriptor.mountId, file);
    }
    for (const [worker, theirs] of fromElsewhere) this.#beginElsewhere(worker, theirs);
    await Promise.all([
      ...Array.from(fromHolders, ([worker, theirs]) => this.#fromPeer(worker, theirs, true)),
      ...Array.from(fromMounts, ([mountId, theirs]) => this.#fromStore(mountId, theirs)),
    ]);
  }

  /** The worker of another region that has or will fetch the file; undefined if it comes from the under store. */
  #upstreamElsewhere(file: CachedFile, holders: readonly WorkerId[]): WorkerId | undefined {
    const { members, outside } = this.#deps;
    const isReachable = (worker: WorkerId): boolean => !members.isSuspected(worker);
    const holder = holders.find((worker) => {
      const domain = members.domainOf(worker);
      return domain !== undefined && domain !== members.domain && isReachable(worker) && outside.isCheap(file, domain);
    });
    if (holder !== undefined) return holder;
    const reader = outside.readerOf(file);
    return reader === members.domain ? undefined : members.orderIn(reader, file.id, block).find(isReachable);
  }

  /** Runs separately, so that waiters for the rest of the group do not wait for another region. */
  #beginElsewhere(worker: WorkerId, files: readonly CachedFile[]): void {
    for (const file of files) this.#fromElsewhere.add(file);
    this.#begin(files, () =>
      this.#fromPeer(worker, files, false).finally(() => {
        for (const file of files) this.#fromElsewhere.delete(file);
      }),
    );
  }

  async #fromStore(mountId: MountId, files: readonly CachedFile[]): Promise<void> {
    const { origin, signal } = this.#deps;
    const share = origin.shares.of(mountId);
    const store = await origin.underStore(mountId);
    const { allowances, placeOf } = this.#deps;
    const isBudgeted = files.some(({ descriptor }) => allowances.concerns(descriptor, placeOf(mountId)));
    // Rate-limited or budgeted files are requested individually, in priority order.
    if (store.readWhole === undefined || share.isLimited || isBudgeted) return;
    using _admission = await this.#admit(files, placeOf(mountId), true);
    const late = new AbortController();
    const timer = origin.clock.timer(store.traits.silenceMsMax ?? origin.limits.stallTimeoutMs, () =>
      late.abort(new HeadpondError("timeout", `${store.uri} returned none of ${files.length} files`)),
    );
    const nameStore = (): void => {
      const [file] = files as readonly [CachedFile];
      const message = `${file.descriptor.path}: ${store.uri} has returned none of ${files.length} files`;
      origin.onSilent?.({ file }, new HeadpondError("under-store", message));
      naming = origin.clock.timer(origin.limits.silenceNamedMs, nameStore);
    };
    let naming = origin.clock.timer(origin.limits.silenceNamedMs, nameStore);
    const end = AbortSignal.any([signal, late.signal]);
    const wanted = files.map(({ descriptor: { key, sizeBytes, etag } }) => ({ key, sizeBytes, etag }));
    const read = await untilAborted(store.readWhole(wanted, end), end).finally(() => {
      timer.clear();
      naming.clear();
    });
    const found: SmallContent<CachedFile>[] = [];
    for (const [at, file] of files.entries()) {
      const bytes = read[at];
      if (bytes === undefined) continue;
      origin.onBytes({ file }, bytes.length);
      found.push({ file, bytes, checksum: xxh64(bytes) });
    }
    await this.#keep(found, "origin");
  }

  async #fromPeer(worker: WorkerId, files: readonly CachedFile[], heldOnly: boolean): Promise<void> {
    const { members, peers, signal } = this.#deps;
    const address = members.address(worker);
    const domain = members.domainOf(worker);
    if (address === undefined || domain === undefined) return;
    const isElsewhere = domain !== members.domain;
    const { allowances } = this.#deps;
    if (isElsewhere && files.some(({ descriptor }) => allowances.concerns(descriptor, domain))) return;
    const waiting = isElsewhere ? { waiting: [members.domain] } : {};
    using admission = isElsewhere ? await this.#admit(files, domain, false) : undefined;
    const counting = admission && { onBytes: (bytes: number) => admission.moved(bytes) };
    const answers = await peers.readGroup({ address, worker, files, heldOnly, ...waiting, ...counting }, signal);
    // Corrupt files are fetched again individually, which also logs the sender.
    await this.#keep(
      answers.filter(({ bytes, checksum }) => Buffer.compare(xxh64(bytes), checksum) === 0),
      isElsewhere ? "region" : "peer",
    );
  }

  /** In the rare group that spans several models, the first is charged for all. */
  #admit(files: readonly CachedFile[], from: PriceLocation, store: boolean): Promise<ReadAdmission> {
    const { signal } = this.#deps;
    const [{ descriptor: file }] = files as readonly [CachedFile];
    const bytes = files.reduce((sum, { descriptor }) => sum + descriptor.sizeBytes, 0);
    return admitRead(this.#deps, { file, from, store, bytes: () => bytes, priority: () => loadPriority(0), signal });
  }

  /** Stores the files, each separately if there are no packs. Files that the disk refuses stay missing. */
  async #keep(arrived: readonly SmallContent<CachedFile>[], source: "origin" | "peer" | "region"): Promise<void> {
    const found = arrived.filter(({ file, checksum }) => file.accepts(block, checksum));
    for (let wrong = arrived.length - found.length; wrong > 0; wrong--)
      this.#deps.onDamaged(source === "origin" ? source : "peer");
    if (found.length === 0) return;
    const stored = new Set(await commitTogether(found));
    const rest = found.filter((content) => !stored.has(content) && !content.file.isGone);
    await Promise.all(rest.map(({ file, bytes, checksum }) => file.commit(block, bytes, checksum).catch(() => {})));
    for (const { file } of found) if (file.has(block)) this.#deps.onBlock(source, file);
  }
}
