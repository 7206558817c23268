/**
 * Contract of a worker's data port. It serves two protocols, distinguished by the first bytes of a connection: framed
 * RPC for small reads and leases (this service), and HTTP/1.1 for bulk data.
 *
 * - `GET|HEAD /v1/files/<fileVersionId>` with `Range`: verified bytes for readers, with `ETag: "<fileVersionId>"`.
 *   `404`: unknown version. `410`: its content is gone. `429` with `Retry-After`: busy. A request with the
 *   header `x-headpond-digest` gets the `DigestState` of the worker's copy in that header (docs/formats/blocks.md).
 * - `GET /v1/blocks/<fileVersionId>/<blockIndex>?workers=<version>&by=<workerId>`, for peers: streams the unverified
 *   block as it arrives. The checksum follows the bytes, or is in the header `x-headpond-xxh64` if it is already
 *   known (docs/formats/blocks.md). `409`: this worker neither has the
 *   block nor owns it under that worker list. `429` with `details.giver`: request it from that worker with `held=1`.
 *   Every refusal carries `x-headpond-workers`, the version of the list used. The request header
 *   `x-headpond-descriptor` (JSON, base64url) describes the version for a worker that cannot reach a master.
 * - `POST /v1/groups`, for peers: many complete small files in one response (docs/formats/blocks.md).
 * - `GET /v1/holdings/<fileVersionId>`: the bitmap of cached blocks.
 * - `GET /v1/digests/<fileVersionId>`, for peers: the result of the file's digest check (docs/formats/blocks.md).
 * - `GET /v1/blobs?request=<JSON>`, for peers and masters: bytes or the index of a blob (docs/formats/layers.md).
 * - `GET /v1/bench?bytes=<n>`, for peers: that many zeros, to measure the link.
 * - `HEAD /v1/alive`: liveness probe, `204`. With `awaits=<fileVersionId>`, the response has `x-headpond-awaits` while
 *   the worker is fetching blocks of that file, or writing it.
 * - `PUT /v1/objects/<mountId>?key=<key>&ifAbsent=<bool>`: writes the body atomically to the under store and returns `{
 *   sizeBytes, etag, modifiedMs, digest?, crc32? }`. The optional `x-headpond-sha256` must match the body. With
 *   `file=<fileVersionId>`, which the writer is about to complete, the worker caches the bytes as that version,
 *   unless `cache=false`.
 * - `PUT /v1/objects/<mountId>/staged?key=<key>&file=<fileVersionId>&handle=<handle>`: stages the body in the under store
 *   for `commitWrite`. The response also has a `receipt`, and its `etag` is empty.
 * - `POST /v1/copies/<fileVersionId>`, from the worker that receives a write: store a replica. `GET` streams the bytes
 *   received so far to further replicas (docs/formats/copies.md).
 *
 * Further parameters of `/v1/blocks`:
 * - `after=<workerId>,...`: higher-ranked owners that the peer could not reach.
 * - `held=1`: serve the block only if it is present.
 * - `passes=1`: the peer follows redirects and relays the block to others.
 * - `slow=0`: the peer would fetch the block itself if it were redirected to its own id.
 * - `urgency=<n>`: priority (`base/urgency.ts`).
 * - `run=<n>`, `waiting=<domain>,...`, `together=<domain>,...`, `cluster=<id>`: see the constants below.
 *
 * Errors are `ErrorDocument`s with the status from the error table. With access control on, readers and writers present
 * a master's ticket (`x-headpond-ticket`, tickets.ts); all other routes are for cluster nodes only.
 */

import { holderLengthMax, LeaseKind, LeaseStatus, leaseDurationMaxMs } from "../base/models/leases.ts";
import { FileSelection } from "../base/models/selection-schema.ts";
import { readerIdLengthMax } from "../base/reader-id.ts";
import {
  Appended,
  Count,
  FileVersionIdSchema,
  MountIdSchema,
  PathSchema,
  type Static,
  Type,
  WorkerIdSchema,
} from "../base/schema.ts";
import {
  addressed,
  DiskProbeReply,
  DiskProbeRequest,
  InspectRequest,
  LinkProbeRequest,
  OriginProbeReply,
  OriginProbeRequest,
  Throughput,
  WorkerFacts,
} from "./bench-schemas.ts";
import { LogLevelChange, LogLevelStatus, NodeReport } from "./diagnostics-schemas.ts";
import { bytes, notOverHttp, service, stream, unary } from "./method.ts";

/** Whether a worker's copy of a file has matched the file's digest. */
export type DigestState = "verified" | "pending";

/** Receives what a client needs to continue a whole read elsewhere without skipping the digest check. */
export type DigestCheck = {
  /**
   * Called before the first byte, and awaited. After `verified`, every byte of the response comes from a copy that has
   * matched. `isInProcess`: after `pending`, `block` will be called.
   */
  begin(state: DigestState, isInProcess?: boolean): Promise<void> | undefined;
  /** The xxh64 of a whole block, before bytes of it are sent. */
  block(index: number, checksum: Uint8Array): void;
};

export const digestStateHeader = "x-headpond-digest";
/** The reader that a request belongs to (`base/reader-id.ts`). Sent for files with a digest. Absent: the client's host. */
export const readerHeader = "x-headpond-reader";
export const awaitsHeader = "x-headpond-awaits";
/** The id of the worker that answers a liveness probe, URL-encoded. Another worker may have had its address before. */
export const answeredByHeader = "x-headpond-worker";
export const checksumHeader = "x-headpond-xxh64";
/** The header says that the checksum follows the bytes. Workers of 0.13.0 do that only if the parameter asks for it. */
export const tailParameter = "tail";
export const tailHeader = "x-headpond-tail";
export const tailBytes = 8;
/** Number of consecutive blocks requested (parameter) and sent (header), each followed by its checksum. */
export const runParameter = "run";
/** The xxh64 of the first block, from a cluster that has received other bytes for it. */
export const expectedParameter = "expected";
export const runHeader = "x-headpond-run";
/** For a peer in another region: the regions waiting for the block, its own first. None may be the source. */
export const waitingParameter = "waiting";
/** With `waiting`: the regions that load the file together. This worker may not know of the load yet. */
export const togetherParameter = "together";
/** The cluster that the version id comes from. A worker of another, such as a restored one, responds with `404`. */
export const clusterParameter = "cluster";
/** The path at which the requester reads the content. That of a ticket overrides it. */
export const pathParameter = "path";
/** A longer path is left out, so that tickets and request lines keep to their limits. */
const namedPathLengthMax = 1536;

export function pathQuery(path: string | undefined): { readonly path?: string } {
  return path !== undefined && new URLSearchParams({ path }).toString().length <= namedPathLengthMax ? { path } : {};
}

/** Encoded blocks (docs/formats/encoded-blocks.md): the formats that the requester accepts, and the one in the response. */
export const encodingsParameter = "encodings";
export const encodingHeader = "x-headpond-encoding";
/** The base files that the requester has, and for a client the read ticket of each. Both are separated by commas. */
export const basesParameter = "bases";
export const baseTicketsHeader = "x-headpond-base-tickets";
export const workersHeader = "x-headpond-workers";
export const descriptorHeader = "x-headpond-descriptor";

/** Larger reads go over HTTP. */
export const smallReadBytesMax = 1024 * 1024;

/** The worker that the request is meant for, and the secret that the lease's holder chose. */
const LeaseKey = Type.Object({ worker: WorkerIdSchema, key: Type.String({ minLength: 16, maxLength: 256 }) });
const leaseTerms = {
  kind: LeaseKind,
  durationMs: Type.Integer({ minimum: 1, maximum: leaseDurationMaxMs }),
  holder: Type.String({ maxLength: holderLengthMax }),
  ticket: Type.Optional(Type.String({ maxLength: 4096 })),
  /** For whom a cluster node acts. A client's are in its ticket. */
  owner: Type.Optional(Type.String({ maxLength: 1024 })),
  team: Type.Optional(Type.String({ minLength: 1, maxLength: 1024 })),
  /** The holder does not survive a reboot, so the reply waits for no sync. */
  endsWithBoot: Type.Optional(Type.Boolean()),
};

/** What `run` has asked for, before any master has resolved it. */
const AskedStart = Type.Object({
  /** A digest of the caller's token and Hub token. It is as secret as a lease's key. */
  caller: Type.String({ minLength: 64, maxLength: 64 }),
  model: Type.String({ maxLength: 8192 }),
  selection: Type.Optional(FileSelection),
});
export type AskedStart = Static<typeof AskedStart>;

export const workerService = service("headpond.worker", 1, {
  /** Verified bytes, at most `smallReadBytesMax`, fewer only at the end of the file. */
  read: unary(
    notOverHttp,
    Type.Object({
      id: FileVersionIdSchema,
      position: Count,
      length: Type.Integer({ minimum: 0, maximum: smallReadBytesMax }),
      /** Required with access control on (tickets.ts). */
      ticket: Type.Optional(Type.String({ maxLength: 4096 })),
      /** As `readerHeader`. */
      reader: Type.Optional(Type.String({ maxLength: readerIdLengthMax })),
      /** As `clusterParameter`. */
      cluster: Type.Optional(Type.String({ maxLength: 64 })),
      /** As `pathParameter`. */
      path: Type.Optional(Type.String({ maxLength: namedPathLengthMax })),
    }),
    Type.Object({ bytes: bytes(smallReadBytesMax) }),
  ),
  /** Evicts these versions, unless they are pinned or open. */
  free: unary(
    notOverHttp,
    Type.Object({ ids: Type.Array(FileVersionIdSchema, { maxItems: 10_000 }) }),
    Type.Object({ bytes: Count }),
  ),
  /** Checks every block of these versions (default: all), and drops and refetches damaged ones. */
  verify: unary(
    notOverHttp,
    Type.Object({ ids: Type.Optional(Type.Array(FileVersionIdSchema, { maxItems: 10_000 })) }),
    Type.Object({ blocks: Count, bytes: Count, damaged: Count }),
  ),
  /** Durably leases an exported model directory (docs/formats/leases.md). Idempotent. Throws `not-found`. */
  acquireLease: unary(
    notOverHttp,
    Type.Object({
      ...LeaseKey.properties,
      path: PathSchema,
      directory: Type.String({ maxLength: 4096 }),
      ...leaseTerms,
    }),
    LeaseStatus,
  ),
  /**
   * Like `acquireLease`, for a `ModelStatus.version` and `subset`, which the worker exports if necessary. Throws
   * `not-found` unless they are READY there.
   */
  leaseVersion: unary(
    notOverHttp,
    Type.Object({
      ...LeaseKey.properties,
      path: PathSchema,
      version: Type.String({ pattern: "^[0-9a-f]{40}$" }),
      subset: Type.Optional(Type.String({ pattern: "^[0-9a-f]{1,64}$" })),
      ...leaseTerms,
      /** Lets the caller use `leaseWithoutMasters` later. */
      start: Appended(AskedStart),
    }),
    LeaseStatus,
  ),
  /**
   * A renewed lease on the version that the worker last knew under a name. Throws `unavailable` while the worker has a
   * leader, `denied` if the caller needs a ticket and has no earlier start, and `not-found`.
   */
  leaseWithoutMasters: unary(
    notOverHttp,
    Type.Object({
      key: LeaseKey.properties.key,
      durationMs: leaseTerms.durationMs,
      holder: leaseTerms.holder,
      start: AskedStart,
    }),
    LeaseStatus,
  ),
  /**
   * Answers when the model's directories differ from those of `tag`, or after a few seconds. The empty tag stands for
   * none. Needs the ticket of a lease.
   */
  awaitExport: unary(
    notOverHttp,
    Type.Object({
      worker: LeaseKey.properties.worker,
      path: PathSchema,
      tag: Type.String({ maxLength: 64 }),
      ticket: Type.Optional(Type.String({ maxLength: 4096 })),
      /** The wanted `ModelStatus.version` and `subset`. The reply has their directory, if there is one. */
      version: Type.Optional(Type.String({ maxLength: 64 })),
      subset: Type.Optional(Type.String({ maxLength: 64 })),
      /** Exports this commit too, although the model may have moved on. */
      commit: Type.Optional(Type.String({ pattern: "^[0-9a-f]{40}$" })),
    }),
    Type.Object({ tag: Type.String(), directory: Type.Optional(Type.String()) }),
  ),
  /** Throws `not-found` if the lease has ended. */
  renewLease: unary(notOverHttp, LeaseKey, Type.Object({})),
  /** Succeeds if the lease has ended. */
  releaseLease: unary(notOverHttp, LeaseKey, Type.Object({})),
  /** The lease stays listed, but protects no file until it is acquired again. Succeeds if it has ended. */
  makeLeaseEvictable: unary(notOverHttp, LeaseKey, Type.Object({})),
  /**
   * For the leader: stages the content `id` in the under store of a mount, for an archive. Reports its progress twice a
   * second. The last item has the receipt.
   */
  stageCopy: stream(
    notOverHttp,
    Type.Object({
      id: FileVersionIdSchema,
      sizeBytes: Count,
      sha256: Type.String({ maxLength: 64 }),
      mountId: MountIdSchema,
      key: Type.String({ maxLength: 4096 }),
      handle: Type.String({ maxLength: 4096 }),
    }),
    Type.Object({ sentBytes: Count, receipt: Type.Optional(Type.String()) }),
  ),
  // Measurements for `headpond bench`. A worker runs one at a time, and refuses others with `overloaded`.
  benchInspect: unary(notOverHttp, InspectRequest, WorkerFacts),
  benchDisks: unary(notOverHttp, DiskProbeRequest, DiskProbeReply),
  benchLink: unary(notOverHttp, LinkProbeRequest, Throughput),
  benchOrigin: unary(notOverHttp, OriginProbeRequest, OriginProbeReply),
  // For `headpond logs level` and `headpond report`.
  logLevel: unary(notOverHttp, Type.Object(addressed), LogLevelStatus),
  setLogLevel: unary(notOverHttp, Type.Object({ ...addressed, ...LogLevelChange.properties }), LogLevelStatus),
  nodeReport: unary(notOverHttp, Type.Object(addressed), NodeReport),
});
export type WorkerMethods = typeof workerService.methods;
