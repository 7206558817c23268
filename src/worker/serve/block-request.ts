/** Parses another worker's or cluster's request for blocks, which `fetch/peer-client.ts` writes. */

import { encodingName } from "../../base/codec/frames.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type BlockIndex, type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { type Priority, readerPriority } from "../../base/urgency.ts";
import { baseFilesMax } from "../../base/worker-messages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import {
  basesParameter,
  encodingsParameter,
  runParameter,
  togetherParameter,
  waitingParameter,
} from "../../rpc/worker-service.ts";
import type { Bases } from "../encoding/base-matcher.ts";

export type BlockRequest = {
  readonly block: BlockIndex;
  readonly by: WorkerId | undefined;
  readonly skipped: ReadonlySet<WorkerId>;
  readonly heldOnly: boolean;
  /** The requester follows redirects, and other requesters may be redirected to it. */
  readonly passesOn: boolean;
  /** The requester receives blocks much more slowly than other workers. */
  readonly isSlow: boolean;
  readonly workersVersion: number;
  readonly priority: Priority;
  /** The requester already has the bytes before this offset. */
  readonly from: number;
  /** The block's claimant, as far as the requester knows. */
  readonly claimant: WorkerId | undefined;
  /** Number of consecutive blocks requested, starting with this one. */
  readonly run: number;
  /** Set by a requester in another region: the regions that wait for the block, its own first. */
  readonly waiting: readonly string[] | undefined;
  /** The regions that load the file concurrently. */
  readonly together: readonly string[];
  /** Set if the requester accepts the block encoded: the base files that it has. */
  readonly bases: Bases<FileVersionId> | undefined;
};

const runBlocksMax = 64;
/** Regions that may wait for one block. */
const waitingMax = 256;

export function parseBlockRequest({ query }: Pick<HttpRequest, "query">, blockText: string): BlockRequest {
  const workersVersion = Number(query.get("workers") ?? 0);
  const priority = Number(query.get("urgency") ?? readerPriority);
  const block = parseBlockIndex(blockText);
  if (!Number.isSafeInteger(workersVersion) || workersVersion < 0) {
    throw new HeadpondError("invalid", "the workers parameter is not a valid list version");
  }
  const from = Number(query.get("from") ?? 0);
  if (!Number.isSafeInteger(from) || from < 0)
    throw new HeadpondError("invalid", "the from parameter is not a valid block offset");
  const after = (query.get("after") ?? "").slice(0, 8192);
  return {
    block,
    by: (query.get("by") ?? undefined) as WorkerId | undefined,
    skipped: new Set(after.split(",").filter((text) => text !== "") as WorkerId[]),
    heldOnly: query.get("held") === "1",
    passesOn: query.get("passes") === "1",
    // Only a requester that says so can take over a fetch.
    isSlow: query.get("slow") !== "0",
    workersVersion,
    priority: Number.isFinite(priority) && priority >= 0 ? priority : readerPriority,
    from,
    run: Math.min(runBlocksMax, Number(query.get(runParameter) ?? 1)),
    claimant: (query.get("claimant")?.slice(0, 128) ?? undefined) as WorkerId | undefined,
    waiting: namesIn(query.get(waitingParameter)),
    together: namesIn(query.get(togetherParameter)) ?? [],
    bases: namesIn(query.get(encodingsParameter))?.includes(encodingName) ? parseBases(query) : undefined,
  };
}

export function parseBlockIndex(text: string): BlockIndex {
  if (/^[0-9]{1,9}$/.test(text)) return Number(text) as BlockIndex;
  throw new HeadpondError("invalid", `not a block index: ${JSON.stringify(text.slice(0, 32))}`);
}

/** An empty entry keeps the positions of the others. */
function parseBases(query: URLSearchParams): Bases<FileVersionId> {
  const names = query.get(basesParameter)?.split(",", baseFilesMax) ?? [];
  return names.map((name) => (name === "" ? undefined : parseFileVersionId(name).id));
}

function namesIn(text: string | null): readonly string[] | undefined {
  return text?.split(",", waitingMax).filter((name) => name !== "");
}
