/** Makes one request for blocks to a worker of another cluster (docs/formats/blocks.md, docs/formats/relay.md). */

import { encodingName } from "../../base/codec/frames.ts";
import { errorFromDocument, HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { KiB } from "../../base/units.ts";
import type { HttpClient, HttpClientRequest } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import {
  basesParameter,
  baseTicketsHeader,
  checksumHeader,
  encodingHeader,
  encodingsParameter,
  expectedParameter,
  runHeader,
  runParameter,
  tailHeader,
  tailParameter,
} from "../../rpc/worker-service.ts";
import type { BlocksBody, BlocksRead } from "../under-store.ts";
import type { RemoteBase } from "./remote-bases.ts";

/** `BlocksRead` in the remote cluster's terms. */
export type RemoteRead = Omit<BlocksRead, "etag" | "blockSizeBytes" | "bases"> & {
  readonly file: FileDescriptor;
  readonly bases: readonly (RemoteBase | undefined)[] | undefined;
};

export type BlockTarget = Pick<BlocksBody, "relay" | "digests"> & {
  /** Up to the version id. */
  readonly url: string;
  readonly query: Readonly<Record<string, string>>;
  readonly request: Omit<HttpClientRequest, "method" | "url">;
  /** Whether the worker serves any block, so that it can be asked for all missing ones. */
  readonly servesRuns: boolean;
};

const errorBytesMax = 64 * KiB;
/** Smaller files are not worth the round trip to an I/O thread. */
const bulkBytesMin = 256 * KiB;

/** Receives at least one block. */
export async function requestBlocks(http: HttpClient, read: RemoteRead, target: BlockTarget): Promise<void> {
  const { file, bases, signal, budget } = read;
  const { relay, digests, servesRuns } = target;
  const { block, from, count, expected } = read.missing();
  const query = new URLSearchParams({ ...target.query, [tailParameter]: "1" });
  if (expected !== undefined) query.set(expectedParameter, Buffer.from(expected).toString("hex"));
  if (from > 0) query.set("from", String(from));
  if (servesRuns && count > 1) query.set(runParameter, String(count));
  if (budget?.priority !== undefined) query.set("urgency", String(budget.priority()));
  if (bases !== undefined) query.set(encodingsParameter, encodingName);
  if (bases !== undefined && bases.length > 0) query.set(basesParameter, bases.map((base) => base?.id).join(","));
  const tickets = bases?.map((base) => base?.ticket) ?? [];
  await read.admit?.(relay);
  const response = await http.request({
    signal,
    onQueued: servesRuns ? read.onWaiting : undefined,
    ...target.request,
    method: "GET",
    url: `${target.url}/${file.id}/${block}?${query}`,
    headers: { ...target.request.headers, ...(tickets.some(Boolean) && { [baseTicketsHeader]: tickets.join(",") }) },
    // Through one address, the I/O threads may have all the connections that a NAT gateway allows.
    isBulk: servesRuns || file.sizeBytes >= bulkBytesMin,
  });
  try {
    if (response.status !== 200) throw await refusal(response);
    response.onLost = read.onUnused;
    const isEncoded = bases !== undefined && response.headers[encodingHeader] === encodingName;
    // Only frames are compared with digests.
    if (digests !== undefined && !isEncoded) throw new HeadpondError("unsupported", "the relay does not encode blocks");
    const run = Math.floor(Number(response.headers[runHeader]));
    const checksums = response.headers[tailHeader] === "xxh64" ? "tail" : { field: checksumHeader };
    await read.receive(response, { isEncoded, checksums, blockCount: run >= 1 ? run : 1, relay, digests });
  } finally {
    response.destroy();
  }
}

/** The position in the file of the first missing byte. */
export function positionOf({ file, missing }: RemoteRead): number {
  const { block, from } = missing();
  return block * file.blockSizeBytes + from;
}

export async function refusal(response: HttpClientResponse): Promise<HeadpondError> {
  const text = await response.text(errorBytesMax);
  try {
    return errorFromDocument(JSON.parse(text));
  } catch {
    return new HeadpondError("unavailable", `HTTP status ${response.status}`);
  }
}
