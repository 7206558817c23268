/**
 * Says why a worker must keep its copy of a file version. A worker has one pin bit per version, which stands for all of
 * these reasons. This only reads state; reconciler.ts sends the orders.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { ProtectedBy } from "../../base/models/model-status.ts";
import { copiesOf, isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { Terms } from "../state/term.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { lifeOf, type VersionKey } from "./dead-versions.ts";
import { LaterPins } from "./later-pins.ts";
import { type Copies, chooseReplicas } from "./replica-choice.ts";

/** Whether each reason sets the bit. The others leave it as it is. */
export const setsPin = {
  /** A user has pinned a file with this content. */
  pin: true,
  /** A policy or an alias retains it on this worker. */
  policy: true,
  /** It is a replica of a `workers://` file. */
  replica: true,
  /** It is another copy of such a file, whose replicas are not confirmed or whose worker is draining. */
  "spare-replica": false,
  /** It is overwritten, and an archive still lacks it. */
  archive: false,
  /** Its write may still be committed. */
  write: false,
  /** It is overwritten, and belongs to a stored revision in a pinned directory or in `workers://` storage. */
  revision: false,
  /** It is pinned, but this worker has cached it only to send it to another region. */
  relayed: false,
  /** A new leader has not evaluated the policies yet, or the search for a pin is under way. */
  unknown: false,
} as const;

export type Reason = keyof typeof setsPin;
/** The copies for which a reason does not count, because they are beyond the quota of every team that gives it. */
export type OverQuota = Readonly<Record<"pin" | "policy", ReadonlyMap<FileVersionId, ReadonlySet<WorkerId>>>>;
type ReasonOn = (worker: WorkerId) => Reason | undefined;

/** An order to unpin a replica counts as lost after this time. */
const releaseTimeoutMs = 60_000;
const copiesRememberedMax = 1_000_000;

export type ProtectionDependencies = {
  readonly namespace: Namespace;
  readonly terms: Terms;
  readonly leadership: Pick<Leadership, "mountById">;
  readonly blockMap: Pick<BlockMap, "forEachHolder" | "isPinned" | "isComplete" | "onChange">;
  readonly registry: Pick<WorkerRegistry, "get">;
  readonly held: Pick<RetainedVersions, "has" | "isRetainedOn" | "isKnown">;
  readonly orders: Pick<WorkerOrders, "isSettled">;
  /** No worker was lost recently, and the leader is not new. */
  readonly isSteady: () => boolean;
  readonly clock: Clock;
};

export class Protection {
  readonly laterPins: () => LaterPins;
  readonly #deps: ProtectionDependencies;
  readonly #quotas: () => { over: OverQuota };
  /** Copies that are reported as pinned, while an order to unpin them is on its way. */
  readonly #released: BoundedMap<string, true>;
  readonly #relayed = new BoundedMap<string, true>({ entriesMax: copiesRememberedMax });

  constructor(dependencies: ProtectionDependencies) {
    const { blockMap, clock } = dependencies;
    this.#deps = dependencies;
    this.laterPins = dependencies.terms.local(() => new LaterPins(dependencies.namespace));
    this.#quotas = dependencies.terms.local(() => ({ over: { pin: new Map(), policy: new Map() } }));
    const expiry = { afterMs: releaseTimeoutMs, nowMs: () => clock.monotonicMs() };
    this.#released = new BoundedMap({ entriesMax: copiesRememberedMax, expiry });
    blockMap.onChange(({ worker, version: { id, inodeId, contentVersion }, wasPinned }) => {
      if (wasPinned && !blockMap.isPinned(worker, inodeId, contentVersion)) this.#released.delete(`${worker} ${id}`);
    });
  }

  /** The strongest reason on each worker. The result is valid until the state changes. */
  reasonFor(version: VersionKey): ReasonOn {
    const { namespace, registry, held } = this.#deps;
    const life = lifeOf(version, namespace);
    if (life !== "readable") return () => (life === "dead" ? undefined : "write");
    const file = namespace.current(version.id);
    const isRetainedOn = (id: WorkerId): boolean => {
      const worker = held.has(version.id) ? registry.get(id) : undefined;
      return (
        worker !== undefined &&
        held.isRetainedOn(version.id, { id, place: worker.address.place, labels: worker.labels })
      );
    };
    const isPinned = file !== undefined && (file.pinned || this.laterPins().has(version.id));
    let searched: ReturnType<LaterPins["search"]> | undefined;
    let otherwise: ReasonOn | undefined;
    const { over } = this.#quotas();
    return (worker) => {
      const isPinOver = over.pin.get(version.id)?.has(worker) === true;
      if (isPinned && !isPinOver && !this.#relayed.has(`${worker} ${version.id}`)) return "pin";
      if (isRetainedOn(worker) && over.policy.get(version.id)?.has(worker) !== true) return "policy";
      otherwise ??= this.#storageReason(version, file, over.pin.get(version.id));
      if (isPinOver) return otherwise(worker);
      const reason = otherwise(worker) ?? (isPinned ? "relayed" : undefined);
      if (reason !== undefined || file === undefined) return reason;
      // Only a copy that would lose its pin is worth the search. Its bit may not be reported yet.
      if (this.pinBit(worker, version) !== true && !this.laterPins().wasNoted(version.id)) return undefined;
      searched ??= this.laterPins().search(version.id);
      return searched === "none" ? undefined : searched;
    };
  }

  /** Like `reasonFor`, in the words of `headpond models`, and only where the copy cannot be evicted. */
  shownFor(version: VersionKey): (worker: WorkerId) => ProtectedBy | undefined {
    const reasonOn = this.reasonFor(version);
    return (worker) => {
      const reason = reasonOn(worker);
      if (reason === undefined || !(setsPin[reason] || this.pinBit(worker, version) === true)) return undefined;
      if (reason === "replica" || reason === "spare-replica" || reason === "archive") return "replica";
      return reason === "policy" ? reason : "pin";
    };
  }

  /** Returns the versions whose reasons may have changed. */
  setOverQuota(over: OverQuota): FileVersionId[] {
    const before = this.#quotas().over;
    this.#quotas().over = over;
    return (["pin", "policy"] as const).flatMap((reason) =>
      [...new Set([...before[reason].keys(), ...over[reason].keys()])].filter((id) => {
        const [was, is] = [before[reason].get(id), over[reason].get(id)];
        return was?.size !== is?.size || [...(is ?? [])].some((worker) => was?.has(worker) !== true);
      }),
    );
  }

  /** Called with each order to load. `isRelayed`: the worker is the load's entry worker, and not one of its targets. */
  onLoad(worker: WorkerId, files: readonly VersionKey[], isRelayed: boolean): void {
    for (const { id } of files) {
      if (isRelayed) this.#relayed.set(`${worker} ${id}`, true);
      else this.#relayed.delete(`${worker} ${id}`);
    }
  }

  /** `file` is undefined if the version is overwritten. `overQuota`: the workers on which its pins do not count. */
  #storageReason(version: VersionKey, file: FileDescriptor | undefined, overQuota?: ReadonlySet<WorkerId>): ReasonOn {
    const { namespace, leadership, held } = this.#deps;
    if (file === undefined && namespace.archives.copyOf(version.id) !== undefined) return () => "archive";
    const place = file ?? namespace.places(version.id, 1)[0];
    const isStored = place !== undefined && isWorkerStorage(leadership.mountById(place.mountId));
    const asReplica = file !== undefined && isStored ? this.#asReplica(file) : undefined;
    return (worker) => {
      const isRevision = file === undefined && (isStored || (place?.pinned === true && !overQuota?.has(worker)));
      const ifPinned = held.isKnown ? (isRevision ? "revision" : undefined) : "unknown";
      return asReplica?.(worker) ?? (ifPinned && this.pinBit(worker, version) !== false ? ifPinned : undefined);
    };
  }

  /** Undefined if it is not known: only complete files report it. */
  pinBit(worker: WorkerId, { id, inodeId, contentVersion }: VersionKey): boolean | undefined {
    const { blockMap, registry } = this.#deps;
    if (blockMap.isPinned(worker, inodeId, contentVersion)) {
      return this.#released.has(`${worker} ${id}`) ? undefined : true;
    }
    const isReported = registry.get(worker) !== undefined && blockMap.isComplete(worker, inodeId, contentVersion);
    return isReported ? false : undefined;
  }

  /** Called with each order to unpin, so that the copy no longer counts as a replica. */
  onRelease(worker: WorkerId, version: VersionKey): void {
    if (this.pinBit(worker, version) === true) this.#released.set(`${worker} ${version.id}`, true);
  }

  copiesOf(version: VersionKey): Copies {
    const { blockMap, registry } = this.#deps;
    const pinned: WorkerId[] = [];
    const cached: WorkerId[] = [];
    const draining: WorkerId[] = [];
    blockMap.forEachHolder(version.inodeId, version.contentVersion, (id, { complete }) => {
      const worker = complete ? registry.get(id) : undefined;
      if (worker?.state === "draining") draining.push(id);
      else if (worker !== undefined) (this.pinBit(id, version) === true ? pinned : cached).push(id);
    });
    return { pinned, cached, draining };
  }

  #asReplica(file: FileDescriptor): ReasonOn {
    const { namespace, leadership, registry, orders, isSteady } = this.#deps;
    const mount = leadership.mountById(file.mountId);
    // Until the workers have registered, every file seems to lack replicas.
    if (mount === undefined || !orders.isSettled) return () => "spare-replica";
    const copies = this.copiesOf(file);
    const { replicas, areConfirmed } = chooseReplicas(file.id, copies, {
      wanted: Math.max(copiesOf(mount), namespace.find(file.path)?.replicas?.min ?? 0),
      isSteady: isSteady(),
      isConnected: (worker) => registry.get(worker)?.sink !== undefined,
    });
    return (worker) => {
      if (replicas.has(worker)) return "replica";
      const isDrainingReplica = copies.draining.includes(worker) && this.pinBit(worker, file) === true;
      return areConfirmed && !isDrainingReplica ? undefined : "spare-replica";
    };
  }
}
