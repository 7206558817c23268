/**
 * Reports a digest mismatch to the other workers of the region (`POST /v1/digests`, docs/formats/blocks.md). They may
 * have copied the damaged block, and a reader that received it may continue there. Delivery is best effort.
 */

import { Compile } from "typebox/schema";
import { HeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { readerIdLengthMax } from "../../base/reader-id.ts";
import { Count, Type } from "../../base/schema.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import { expectedParameter } from "../../rpc/worker-service.ts";
import type { Members } from "../peers/members.ts";
import type { ReceiptRow } from "./served-bytes.ts";
import type { WrongBlock } from "./wrong-blocks.ts";

/** Readers that do not fit into a notice are left out. */
const noticeBytesMax = 4 * MiB;
const requestsAtOnce = 16;
const requestTimeoutMs = 3000;

/** The unverified bytes that each reader has received from the sender. */
export type MismatchNotice = readonly { readonly reader: string; readonly blocks: readonly ReceiptRow[] }[];

const noticeSchema = Type.Array(
  Type.Object({
    reader: Type.String({ maxLength: 2 * readerIdLengthMax }),
    blocks: Type.Array(Type.Tuple([Count, Type.String({ maxLength: 16 }), Count, Count])),
  }),
);

type Peers = { readonly members: Members; readonly http: Pick<HttpClient, "request"> };

/** Never rejects. */
export function sendMismatchNotice(peers: Peers, id: FileVersionId, notice: MismatchNotice): Promise<void> {
  let bytes = 2;
  const rows = notice.map((row) => JSON.stringify(row));
  const body = Buffer.from(`[${rows.filter((row) => (bytes += Buffer.byteLength(row) + 1) <= noticeBytesMax).join()}]`);
  return postToPeers(peers, id, body);
}

/**  Never rejects. */
export function sendWrongBlock(peers: Peers, { id, block, expected }: WrongBlock): Promise<void> {
  return postToPeers(peers, `${id}?block=${block}&${expectedParameter}=${expected}`, Buffer.from("[]"));
}

async function postToPeers({ members, http }: Peers, target: string, body: Buffer): Promise<void> {
  const addresses = [...members.peers()].flatMap((peer) => members.address(peer) ?? []);
  await forEachConcurrently(addresses, requestsAtOnce, async (address) => {
    const timeouts = { connectTimeoutMs: requestTimeoutMs, idleTimeoutMs: requestTimeoutMs };
    await http
      .request({ method: "POST", url: `http://${address}/v1/digests/${target}`, body, ...timeouts })
      .then((response) => response.destroy())
      .catch(() => {});
  });
}

/** Throws `invalid`. */
export async function readMismatchNotice(request: HttpRequest): Promise<MismatchNotice> {
  const notice = await request.json(noticeBytesMax);
  if (Compile(noticeSchema).Check(notice)) return notice;
  throw new HeadpondError("invalid", "a mismatch notice must be a list of readers with their blocks");
}
