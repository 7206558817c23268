/**
 * Receives a block from a peer's response directly into its fill buffer. The caller provides the buffer and verifies.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { tailBytes } from "../../rpc/worker-service.ts";
import type { Fill } from "../fill/fill.ts";

export type ReceiveOptions = {
  /** The checksum of the whole block follows its last byte. */
  readonly hasTail: boolean;
  /** Called for each piece, after it is in the block. */
  readonly onBytes: (bytes: number) => void;
};

/**
 * Takes what is missing of the block from the body, and no more: what follows is left for the next call. Resolves with the checksum behind
 * it; undefined: there is none. Throws `corrupt` if the body ends before that, or what reading the body throws; the bytes that have come stay in the block.
 */
export async function receiveBlock(
  response: Pick<HttpClientResponse, "readInto">,
  fill: Pick<Fill, "room" | "append" | "block" | "filledBytes" | "length">,
  { hasTail, onBytes }: ReceiveOptions,
): Promise<Uint8Array | undefined> {
  await response.readInto((await fill.room()) ?? nowhere, (bytes) => {
    fill.append(bytes);
    onBytes(bytes.length);
  });
  if (fill.filledBytes !== fill.length) {
    throw new HeadpondError("corrupt", `${fill.filledBytes} of ${fill.length} bytes of block ${fill.block} came`);
  }
  if (!hasTail) return undefined;
  const checksum = new Uint8Array(tailBytes);
  if ((await response.readInto(checksum)) === tailBytes) return checksum;
  throw new HeadpondError("corrupt", `block ${fill.block} came without all of its checksum`);
}

const nowhere = new Uint8Array(0);
