/** Messages of `POST /v1/copies/<fileVersionId>`, which starts and confirms one copy (docs/formats/copies.md). */

import type { Static } from "typebox";
import { Compile } from "typebox/schema";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Count, MountIdSchema, TimeMs, Type, WorkerIdSchema } from "../../base/schema.ts";
import type { WrittenFile } from "../cache/written-file.ts";

/** Enough for the checksums of the largest file, and for days of heartbeats. */
export const copyBodyBytesMax = 16 * 1024 * 1024;

export const CopyOffer = Type.Object({
  /** Lets the target put the files of one directory on one disk. */
  path: Type.String({ minLength: 1, maxLength: 4096 }),
  sizeBytes: Count,
  /** Workers to pull from, in order of preference. The writer's worker is last. */
  from: Type.Array(WorkerIdSchema, { minItems: 1, maxItems: 64 }),
  /** A `workers://` replica: the target responds with `pinnedStatus` when its copy is durable and pinned. */
  keep: Type.Optional(Type.Boolean()),
});
export type CopyOffer = Static<typeof CopyOffer>;

export const pinnedStatus = 201;

/** Sent when the writer's worker, and the under store if there is one, have the whole file. */
export const CopyConfirmation = Type.Object({
  mountId: MountIdSchema,
  key: Type.String(),
  etag: Type.String(),
  sha256: Type.String({ pattern: "^[0-9a-f]{64}$" }),
  /** The xxh64 of its blocks, 8 bytes each, base64. */
  checksums: Type.String(),
  /** Only for `workers://` replicas. */
  modifiedMs: Type.Optional(TimeMs),
});
export type CopyConfirmation = Static<typeof CopyConfirmation>;

/** The descriptor that a `workers://` file will have after its commit. */
export function replicaDescriptor(
  { id, sizeBytes, blockSizeBytes }: Pick<WrittenFile, "id" | "sizeBytes" | "blockSizeBytes">,
  path: string,
  { sha256, modifiedMs, ...content }: Omit<CopyConfirmation, "checksums">,
): FileDescriptor {
  const digest = { algorithm: "sha256", value: sha256 } as const;
  const file = { ...parseFileVersionId(id), path: path as Path, sizeBytes, blockSizeBytes };
  return { ...file, ...content, modifiedMs: modifiedMs ?? 0, digest, pinned: true };
}

const offer = Compile(CopyOffer);
const confirmation = Compile(CopyConfirmation);

/** One document a line; empty lines are heartbeats. */
export function copyLine(document: CopyOffer | CopyConfirmation | undefined): Uint8Array {
  return Buffer.from(document === undefined ? "\n" : `${JSON.stringify(document)}\n`);
}

export async function* copyLines(body: AsyncIterable<Uint8Array>): AsyncGenerator<unknown, void, undefined> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const bytes of body) {
    const lines = (text + decoder.decode(bytes, { stream: true })).split("\n");
    text = lines.pop() ?? "";
    for (const line of lines) if (line !== "") yield parseLine(line);
  }
}

export function parseCopyOffer(document: unknown): CopyOffer {
  if (offer.Check(document)) return document;
  throw new HeadpondError("invalid", "the first line of a copy request is not a valid offer");
}

export function parseCopyConfirmation(document: unknown): CopyConfirmation {
  if (confirmation.Check(document)) return document;
  throw new HeadpondError("invalid", "the copy request ended without a confirmation");
}

function parseLine(line: string): unknown {
  try {
    return JSON.parse(line);
  } catch (error) {
    throw new HeadpondError("invalid", "a line of a copy request is not JSON", { cause: error });
  }
}
