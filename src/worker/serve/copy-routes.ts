/**
 * `/v1/copies/<fileVersionId>`, between workers: `POST` offers a file that is being written, and `GET` streams it while
 * it arrives (docs/formats/copies.md).
 */

import { HeadpondError } from "../../base/errors.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import {
  copyBodyBytesMax,
  copyLines,
  parseCopyConfirmation,
  parseCopyOffer,
  pinnedStatus,
} from "../writes/copy-wire.ts";
import type { OfferedCopies } from "../writes/offered-copies.ts";

export type CopyRoutesDependencies = {
  readonly cache: Pick<BlockCache, "staging">;
  readonly copies: Pick<OfferedCopies, "take" | "keep">;
  readonly pool: BufferPool;
  readonly onSent: (bytes: number) => void;
};

export class CopyRoutes {
  readonly #deps: CopyRoutesDependencies;

  constructor(dependencies: CopyRoutesDependencies) {
    this.#deps = dependencies;
  }

  /** Responds when the under store has the file, when a `workers://` file is complete here, or on refusal. */
  async take(request: HttpRequest, response: HttpResponse, idText: string): Promise<void> {
    const { id } = parseFileVersionId(idText);
    const lines = copyLines(request.stream(copyBodyBytesMax));
    const offer = parseCopyOffer((await lines.next()).value);
    const confirmation = lines.next().then(({ value }) => parseCopyConfirmation(value));
    // A refused offer never awaits the confirmation.
    confirmation.catch(() => {});
    if (offer.keep === true) {
      await this.#deps.copies.keep(id, offer, confirmation, request.signal);
      response.empty(pinnedStatus);
      return;
    }
    await this.#deps.copies.take(id, offer, confirmation);
    response.empty(204);
  }

  /** Streams from offset `from`. The body is cut short if no more bytes will arrive. */
  async give(request: HttpRequest, response: HttpResponse, idText: string): Promise<void> {
    const { cache, pool, onSent } = this.#deps;
    const { id } = parseFileVersionId(idText);
    const position = Number(request.query.get("from") ?? 0);
    const file = cache.staging.arriving(id);
    if (file === undefined) throw new HeadpondError("not-found", `${id} is not being written here`);
    const { sizeBytes } = file;
    if (!Number.isSafeInteger(position) || position < 0 || position > sizeBytes) {
      throw new HeadpondError("invalid", `${id} has ${sizeBytes} bytes`);
    }
    const bytes = file.follow();
    try {
      response.head(200, { "content-type": "application/octet-stream", "content-length": sizeBytes - position });
      response.flushHead();
      for (let at = position; at < sizeBytes;) {
        const arrived = await untilAborted(bytes.arrived(at), request.signal);
        await response.pump(bytes, at, arrived - at, pool);
        onSent(arrived - at);
        at = arrived;
      }
      response.end();
    } finally {
      await bytes.close();
    }
  }
}
