/**
 * Requests to the worker that reads a blob in order for its region (docs/formats/layers.md). That is the first reachable
 * worker in the blob's rendezvous order, unless one of the next few has the blob from before the worker list changed.
 */

import { Compile } from "typebox/compile";
import { ArchiveEntry, blobName, IndexOrder, StoredBlob } from "../base/blobs.ts";
import { BoundedMap } from "../base/bounded-map.ts";
import { errorFromDocument, HeadpondError, messageOf, throwIfCancelled } from "../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../base/ids.ts";
import { parseJson } from "../base/lenient.ts";
import { ownerOrder } from "../base/rendezvous.ts";
import { Count, MountIdSchema, PathSchema, type Static, Type } from "../base/schema.ts";
import { MiB } from "../base/units.ts";
import type { Clock } from "../io/clock.ts";
import { crc32 } from "../io/hash/hash.ts";
import type { HttpClient } from "../io/http/client.ts";

export const blobsRoute = "blobs";
export const blobChecksumHeader = "x-headpond-crc32";

/** `isVerified`: wait until the whole blob has matched its digest. */
const BlobRange = Type.Object({ position: Count, length: Type.Integer({ minimum: 1 }), isVerified: Type.Boolean() });
export type BlobRange = Static<typeof BlobRange>;

/** With neither `range` nor `index`, it asks whether the worker has the blob. The traffic is charged to the file `path`. */
const BlobRequest = Type.Object({
  mountId: MountIdSchema,
  path: PathSchema,
  blob: StoredBlob,
  range: Type.Optional(BlobRange),
  index: Type.Optional(IndexOrder),
});
export type BlobRequest = Static<typeof BlobRequest>;

/** `receivedBytes` sums stored and unpacked bytes of all attempts. `position` is in the stored blob. `problem` is being retried. */
const BlobWait = Type.Object({
  kind: Type.Literal("wait"),
  receivedBytes: Count,
  position: Count,
  problem: Type.Optional(Type.String()),
});
export type BlobWait = Static<typeof BlobWait>;

const BlobDocument = Type.Union([
  BlobWait,
  // A worker that sends no `isWhole` has ignored `linked`.
  Type.Object({
    kind: Type.Literal("index"),
    entries: Type.Array(ArchiveEntry),
    isWhole: Type.Optional(Type.Boolean()),
  }),
  Type.Object({ kind: Type.Literal("presence"), isPresent: Type.Boolean() }),
  Type.Object({ kind: Type.Literal("failed"), error: Type.Unknown() }),
]);

/** `bytes` are the start of the range. */
export type BlobAnswer = Static<typeof BlobDocument> | { readonly kind: "bytes"; readonly bytes: Uint8Array };

type Owner = { readonly id: WorkerId; readonly data: string };

export type BlobOwnersDependencies = {
  readonly http: HttpClient;
  readonly clock: Clock;
  /** The workers of one region that own blocks. */
  readonly workers: (request: BlobRequest) => readonly Owner[];
  /** If the caller is a worker. It also reads a blob for which it reaches no other. */
  readonly self?: { readonly id: WorkerId; answer(request: BlobRequest, signal: AbortSignal): Promise<BlobAnswer> };
};

const requestCheck = Compile(BlobRequest);
const documentCheck = Compile(BlobDocument);
const candidatesMax = 8;
const rememberedMax = 10_000;
const rememberedMs = 60_000;
/** An owner answers within a second, if only to say how far it is. */
const answerTimeoutMs = 15_000;
const probeTimeoutMs = 3000;
const answerBytesMax = 64 * MiB;
/** A single failure does not make a worker give up an owner, which may have read for hours. */
const attemptsMax = 3;

/** Throws `invalid`. */
export function parseBlobRequest(text: string): BlobRequest {
  const value = parseJson(text);
  if (requestCheck.Check(value)) return value;
  throw new HeadpondError("invalid", "the request for a blob is malformed");
}

export class BlobOwners {
  readonly #deps: BlobOwnersDependencies;
  readonly #owners: BoundedMap<string, Promise<Owner>>;

  constructor(dependencies: BlobOwnersDependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: rememberedMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#owners = new BoundedMap({ entriesMax: rememberedMax, expiry });
  }

  /** Delivers a whole range. Throws like `ask`. */
  async read(
    request: BlobRequest & { readonly range: BlobRange },
    listener: { onChunk(chunk: Uint8Array): void | Promise<void>; onWait(wait: BlobWait): void },
    signal: AbortSignal,
  ): Promise<void> {
    for (let { range } = request; range.length > 0;) {
      const answer = await this.ask({ ...request, range }, signal);
      if (answer.kind === "wait") listener.onWait(answer);
      if (answer.kind !== "bytes") continue;
      const { bytes } = answer;
      await listener.onChunk(bytes);
      range = { ...range, position: range.position + bytes.length, length: range.length - bytes.length };
    }
  }

  /** Throws the owner's error, or `unavailable` if no worker answers. */
  async ask(request: BlobRequest, signal: AbortSignal): Promise<BlobAnswer> {
    const key = `${request.mountId} ${request.blob.sha256}`;
    for (let attempt = 1; ; attempt++) {
      throwIfCancelled(signal);
      const finding = this.#owners.get(key) ?? this.#find(request);
      this.#owners.set(key, finding);
      let answer: BlobAnswer;
      try {
        answer = await this.#send(await finding, request, answerTimeoutMs, signal);
      } catch (error) {
        throwIfCancelled(signal);
        if (this.#owners.get(key) === finding) this.#owners.delete(key);
        if (attempt < attemptsMax) continue;
        throw new HeadpondError("unavailable", `no worker reads ${blobName(request.blob)}: ${messageOf(error)}`, {
          cause: error,
        });
      }
      if (answer.kind === "failed") throw errorFromDocument(answer.error);
      return answer;
    }
  }

  async #find({ mountId, path, blob }: BlobRequest): Promise<Owner> {
    const { workers, self } = this.#deps;
    const probe = { mountId, path, blob };
    const byId = new Map(workers(probe).map((worker) => [worker.id, worker]));
    const order = ownerOrder(blob.sha256 as FileVersionId, 0 as BlockIndex, [...byId.keys()]);
    const candidates = order.slice(0, candidatesMax).flatMap((id) => byId.get(id) ?? []);
    const { signal } = new AbortController();
    const answers = candidates.map((each) => this.#send(each, probe, probeTimeoutMs, signal).catch(() => undefined));
    let first: Owner | undefined;
    for (const [i, candidate] of candidates.entries()) {
      const answer = await answers[i];
      if (answer?.kind !== "presence") continue;
      if (answer.isPresent) return candidate;
      first ??= candidate;
    }
    first ??= self && { id: self.id, data: "" };
    if (first !== undefined) return first;
    throw new HeadpondError(
      "unavailable",
      candidates.length === 0 ? "none is live: start one" : "none answers on its data port",
    );
  }

  async #send({ id, data }: Owner, request: BlobRequest, timeoutMs: number, signal: AbortSignal): Promise<BlobAnswer> {
    const { http, self } = this.#deps;
    if (id === self?.id) return self.answer(request, signal);
    const url = `http://${data}/v1/${blobsRoute}?request=${encodeURIComponent(JSON.stringify(request))}`;
    const response = await http.request({
      method: "GET",
      url,
      signal,
      connectTimeoutMs: probeTimeoutMs,
      idleTimeoutMs: timeoutMs,
    });
    const bytes = await response.bytes(answerBytesMax).finally(() => response.destroy());
    if (response.headers[blobChecksumHeader] === String(crc32(bytes))) {
      if (response.status === 206 && bytes.length > 0 && bytes.length <= (request.range?.length ?? 0))
        return { kind: "bytes", bytes };
      const document: unknown = JSON.parse(bytes.toString());
      if (documentCheck.Check(document)) return document;
    }
    throw new HeadpondError("unavailable", `worker ${id} gave an unusable answer, with status ${response.status}`);
  }
}
