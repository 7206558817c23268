/**
 * Wire format of `/v1/claims/<fileVersionId>`: reports to a coordinator, its replies, and the claims that neighbours
 * relay (docs/formats/claims.md).
 */

import type { Static } from "typebox";
import { Compile } from "typebox/schema";
import { BlockBitmap } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { Count, Type, WorkerIdSchema } from "../../base/schema.ts";
import type { ClaimReport, ClaimUpdate } from "./report.ts";
import type { RingPlan } from "./route.ts";

/** Blocks named in one report. */
export const listedMax = 1024;
const participantsMax = 16_384;
export const claimBodyBytesMax = 4 * 1024 * 1024;

const BlockList = Type.Array(Count, { maxItems: listedMax });
const windowSize = {
  claims: Type.Integer({ minimum: 1, maximum: 1_000_000 }),
  run: Type.Integer({ minimum: 1, maximum: 64 }),
  files: Type.Optional(Type.Integer({ minimum: 1, maximum: 64 })),
};

export const ClaimRequest = Type.Object({
  by: WorkerIdSchema,
  /** Version of the worker list under which the recipient is the coordinator. */
  workers: Count,
  /** Better coordinators that could not be reached. */
  skipped: Type.Array(WorkerIdSchema, { maxItems: 64 }),
  /** The table whose claims are known up to `claimsVersion`, and the version of everything. */
  table: Type.String({ maxLength: 128 }),
  claimsVersion: Count,
  version: Count,
  /** Drawn at random when the load begins there, and counted from 1. */
  session: Type.String({ minLength: 1, maxLength: 64 }),
  sequence: Count,
  /** When it was made, by a clock of the worker's that only runs forwards. */
  madeMs: Type.Number({ minimum: 0 }),
  /** `BlockBitmap.toBytes`, base64. */
  have: Type.String({ maxLength: 1024 * 1024 }),
  reading: BlockList,
  /** Participants of the previous table, as far as known. */
  peers: Type.Optional(Type.Array(WorkerIdSchema, { maxItems: participantsMax })),
  arriving: Type.Array(Type.Tuple([Count, Count]), { maxItems: listedMax }),
  lost: Type.Array(Type.Tuple([Count, WorkerIdSchema]), { maxItems: listedMax }),
  wanted: BlockList,
  /** The same for other regions. */
  wantedElsewhere: Type.Optional(BlockList),
  done: Type.Boolean(),
  /** A query that creates no table: `404` if the file is not being loaded. */
  asks: Type.Optional(Type.Boolean()),
  leaves: Type.Optional(Type.Boolean()),
  /** The sender's `Schedule`. */
  queue: Type.Optional(Type.Object({ before: Count, after: Count, share: Type.Optional(Count) })),
  window: Type.Optional(Type.Object(windowSize)),
  expects: Type.Optional(Count),
  alone: Type.Optional(Type.Union([Type.Literal("asks"), Type.Literal("reads")])),
  /** Without it, a coordinator of 0.13.0 repeats a ring that the sender knows. */
  keepsRing: Type.Optional(Type.Boolean()),
  /** How long the response may wait for an update. */
  waitMs: Type.Integer({ minimum: 0, maximum: 10_000 }),
});
export type ClaimRequest = Static<typeof ClaimRequest>;

export const ClaimReply = Type.Object({
  table: Type.String({ minLength: 1, maxLength: 128 }),
  version: Count,
  claimsVersion: Count,
  /** Runs of blocks: first, how many, and whose, as an index into `workers`. */
  claims: Type.Array(Type.Tuple([Count, Count, Count])),
  workers: Type.Array(WorkerIdSchema),
  /** Claimed blocks that must not be read from the origin yet. */
  waits: BlockList,
  /** The ring has not changed since this version, so `ring`, `feeders`, `outside` and `tail` are left empty. */
  ringSince: Type.Optional(Count),
  ring: Type.Array(WorkerIdSchema),
  rings: Type.Integer({ minimum: 1 }),
  /** The claimants, if there are several rings. */
  feeders: Type.Optional(Type.Array(WorkerIdSchema)),
  /** Participants that are in no ring. */
  outside: Type.Array(WorkerIdSchema),
  /** Those of them that joined late and feed each other, in this order. */
  tail: Type.Optional(Type.Array(WorkerIdSchema)),
  pacer: Type.Optional(Type.Object({ worker: WorkerIdSchema, ...windowSize })),
  /** Number of consecutive blocks with one claimant that are fetched as a run. Absent: each is fetched alone. */
  run: Type.Optional(Type.Integer({ minimum: 1 })),
  /** With several rings: the workers that were expected have joined, although there may be no claim yet. */
  settled: Type.Optional(Type.Boolean()),
  /** The only participant may choose its blocks by itself. */
  alone: Type.Optional(Type.Boolean()),
  /** Blocks that it has chosen are still arriving. */
  headStart: Type.Optional(Type.Boolean()),
  /** The minimum delay before the next report. */
  gapMs: Count,
});
export type ClaimReply = Static<typeof ClaimReply>;

/** Asks a neighbour for the claims that its session has learnt after the first `since` blocks. */
export type RelayRequest = { readonly session: string; readonly since: number };

const RelayReply = Type.Object({
  session: Type.String({ maxLength: 64 }),
  /** `since` of the next request. */
  next: Count,
  /** Runs of blocks: first, how many, and whose. */
  claims: Type.Array(Type.Tuple([Count, Type.Integer({ minimum: 1, maximum: listedMax }), WorkerIdSchema]), {
    maxItems: listedMax,
  }),
});
export type RelayReply = Static<typeof RelayReply>;

const noRing: RingPlan = { ring: [], rings: 1 };

const request = Compile(ClaimRequest);
const reply = Compile(ClaimReply);
const relayReply = Compile(RelayReply);

export function parseClaimRequest(document: unknown): ClaimRequest {
  if (request.Check(document)) return document;
  throw new HeadpondError("invalid", "the body is not a valid claim report");
}

/** Throws `corrupt`. */
export function parseClaimReply(document: unknown, blockCount: number): ClaimReply {
  if (!reply.Check(document)) throw new HeadpondError("corrupt", "a coordinator sent an invalid claim reply");
  for (const [first, count, index] of document.claims) {
    if (first + count > blockCount || document.workers[index] === undefined) {
      throw new HeadpondError(
        "corrupt",
        `a coordinator reported an invalid block range: ${first} + ${count} of ${blockCount}`,
      );
    }
  }
  return document;
}

export function parseRelayRequest(query: Pick<URLSearchParams, "get">): RelayRequest {
  const since = query.get("since") ?? "0";
  if (/^[0-9]{1,9}$/.test(since)) return { session: query.get("session") ?? "", since: Number(since) };
  throw new HeadpondError("invalid", "the since parameter is not a number of blocks");
}

/** Throws `corrupt`. */
export function parseRelayReply(document: unknown, blockCount: number): RelayReply {
  const isValid = relayReply.Check(document) && document.claims.every(([first, count]) => first + count <= blockCount);
  if (isValid) return document;
  throw new HeadpondError("corrupt", "a neighbour relayed invalid claims");
}

export function reportOf(asked: ClaimRequest, table: string, blockCount: number): ClaimReport {
  return {
    worker: asked.by,
    session: asked.session,
    sequence: asked.sequence,
    madeMs: asked.madeMs,
    have: BlockBitmap.fromBytes(Buffer.from(asked.have, "base64"), blockCount),
    reading: asked.reading,
    knows: asked.table === table ? asked.claimsVersion : 0,
    arriving: asked.arriving,
    lost: asked.lost,
    wanted: asked.wanted,
    wantedElsewhere: asked.wantedElsewhere ?? [],
    done: asked.done,
    asks: asked.asks === true,
    leaves: asked.leaves === true,
    succeeds: asked.table !== "" && asked.table !== table,
    peers: asked.peers ?? [],
    queue: asked.queue,
    window: asked.window,
    expects: asked.expects,
    alone: asked.alone,
  };
}

/** `ringSince`: the version at which the ring last changed, if the requester knows that ring. */
export function replyOf(table: string, update: ClaimUpdate, gapMs: number, ringSince?: number): ClaimReply {
  const { ring, feeders, tail } = ringSince === undefined ? update.plan : noRing;
  const workers = [...new Set(update.claims.map(([, , claimant]) => claimant))];
  return {
    table,
    version: update.version,
    claimsVersion: update.claimsVersion,
    claims: update.claims.map(([first, count, claimant]) => [first, count, workers.indexOf(claimant)]),
    workers,
    waits: update.waits.slice(0, listedMax),
    ring: ring as WorkerId[],
    rings: update.plan.rings,
    outside: ringSince === undefined ? [...update.outside] : [],
    ...(ringSince === undefined ? {} : { ringSince }),
    ...(feeders === undefined ? {} : { feeders: [...feeders] }),
    ...(tail === undefined ? {} : { tail: [...tail] }),
    ...(update.pacer === undefined ? {} : { pacer: update.pacer }),
    ...(update.runBlocks > 1 ? { run: update.runBlocks } : {}),
    ...(update.isSettled === true ? { settled: true } : {}),
    ...(update.isAlone === true ? { alone: true } : {}),
    ...(update.hasHeadStart === true ? { headStart: true } : {}),
    gapMs,
  };
}

/** `known` stands in for a ring that the reply leaves out. */
export function updateOf(reply: ClaimReply, known: Pick<ClaimUpdate, "plan" | "outside">): ClaimUpdate {
  const hasRing = reply.ringSince === undefined;
  const { version, claimsVersion, claims, workers, waits, ring, rings, feeders, outside, run, tail, pacer } = reply;
  return {
    version,
    claimsVersion,
    claims: claims.map(([first, count, index]) => [first, count, workers[index] as (typeof workers)[number]]),
    waits,
    plan: hasRing ? { ring, rings, feeders, tail } : known.plan,
    outside: hasRing ? outside : known.outside,
    runBlocks: run ?? 1,
    pacer,
    isSettled: reply.settled,
    isAlone: reply.alone,
    hasHeadStart: reply.headStart,
  };
}
