/** Writes a response of encoded blocks. An I/O thread sends each block, and wait frames fill the pauses. */

import { encodingName, waitFrame } from "../../base/codec/frames.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import { encodingHeader, runHeader } from "../../rpc/worker-service.ts";
import type { PeerBandwidth, Sending } from "../peers/bandwidth.ts";
import type { StoredFrames } from "./frame-store.ts";
import type { Deadlines } from "./limits.ts";
import type { EncodingMetrics } from "./metrics.ts";

export type FrameSending = Deadlines & {
  /** Absent: the main thread sends all bytes. */
  readonly sender: FileSender | undefined;
  readonly bandwidth: PeerBandwidth;
  readonly metrics: EncodingMetrics;
};

type Request = {
  readonly blockCount: number;
  readonly sending: Sending;
  /** Aborted when the requester disconnects. */
  readonly signal: AbortSignal;
  /** Counts bytes on the wire. */
  readonly onSent: (bytes: number) => void;
};

export class FrameResponse {
  readonly #deps: FrameSending;
  readonly #response: HttpResponse;
  readonly #request: Request;
  #waitFrames: Promise<unknown> | undefined;

  constructor(dependencies: FrameSending, response: HttpResponse, request: Request) {
    this.#deps = dependencies;
    this.#response = response;
    this.#request = request;
  }

  /** Sends wait frames while `work` makes progress, because the receiver would give up on a silent sender. */
  async during<T>(work: Promise<T>, hasProgress: () => boolean = () => true): Promise<T> {
    const { clock, limits } = this.#deps;
    const show = (): void => {
      timer = clock.timer(limits.waitFrameMs, show);
      if (!hasProgress()) return;
      this.#begin();
      // The next block finds out that the receiver is gone.
      this.#waitFrames = this.#response.write(waitFrame()).catch(() => {});
    };
    let timer = clock.timer(limits.waitFrameMs, show);
    try {
      return await work;
    } finally {
      timer.clear();
    }
  }

  async send({ body, lengthBytes }: StoredFrames, plainBytes: number): Promise<void> {
    const { sender, bandwidth, metrics } = this.#deps;
    await this.#waitFrames;
    this.#begin();
    await bandwidth.send(this.#request.sending, this.#request, (options) =>
      this.#response.sendChunk(sender, body, lengthBytes, options),
    );
    metrics.transferred("sent", lengthBytes, plainBytes);
  }

  /** The head goes with the first frame, so that an earlier error can set the status. */
  #begin(): void {
    const { blockCount } = this.#request;
    if (this.#response.headSent) return;
    const run = blockCount > 1 ? { [runHeader]: blockCount } : {};
    this.#response.head(200, { "content-type": "application/octet-stream", [encodingHeader]: encodingName, ...run });
  }
}
