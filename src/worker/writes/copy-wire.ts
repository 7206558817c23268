/**
 * `POST /v1/copies/<fileVersionId>`: the worker that a file is written through offers it to another one that is to keep it, too, and says at the
 * end what the under store has. docs/formats/copies.md.
 */

import type { Static } from "typebox";
import { Compile } from "typebox/schema";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Count, MountIdSchema, TimeMs, Type, WorkerIdSchema } from "../../base/schema.ts";
import type { WrittenFile } from "../cache/written-file.ts";

/** Checksums of as many blocks as a file may have, and signs of life for days. */
export const copyBodyBytesMax = 16 * 1024 * 1024;

export const CopyOffer = Type.Object({
  /** Files of one directory are kept together. */
  path: Type.String({ minLength: 1, maxLength: 4096 }),
  sizeBytes: Count,
  /** Who has its bytes, or gets them before: whom to ask first comes first, whom it is written through last. */
  from: Type.Array(WorkerIdSchema, { minItems: 1, maxItems: 64 }),
  /** It will be nowhere else: who takes it answers with `keptStatus` when all of it is durable there, and does not let go of it. */
  keep: Type.Optional(Type.Boolean()),
});
export type CopyOffer = Static<typeof CopyOffer>;

/** The answer of who keeps a file. */
export const keptStatus = 201;

/** The under store has all of it, or the worker that it is written through. */
export const CopyConfirmation = Type.Object({
  mountId: MountIdSchema,
  key: Type.String(),
  etag: Type.String(),
  sha256: Type.String({ pattern: "^[0-9a-f]{64}$" }),
  /** The xxh64 of its blocks, 8 bytes each, base64. */
  checksums: Type.String(),
  /** Of a file that is to be kept. */
  modifiedMs: Type.Optional(TimeMs),
});
export type CopyConfirmation = Static<typeof CopyConfirmation>;

/** What masters will say of a file that is nowhere else, once it is complete. */
export function keptDescriptor(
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

/** One document a line; empty lines are signs of life. */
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
  throw new HeadpondError("invalid", "this is no offer of a file that is being written");
}

export function parseCopyConfirmation(document: unknown): CopyConfirmation {
  if (confirmation.Check(document)) return document;
  throw new HeadpondError("invalid", "nobody says that the under store has the file");
}

function parseLine(line: string): unknown {
  try {
    return JSON.parse(line);
  } catch (error) {
    throw new HeadpondError("invalid", "a line of an offer is not JSON", { cause: error });
  }
}
