/**
 * Measures the link between two workers over their data ports, with the cluster's TLS and on I/O threads, but without
 * disks and checksums. The sender responds to `GET /v1/bench?bytes=N` with N zeros, within its `worker.peerRate`.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { loadPriority } from "../../base/urgency.ts";
import { type DrainRequest, drainUrl } from "../../io/http/drain-url.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import type { Throughput } from "../../rpc/bench-schemas.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { PeerBandwidth } from "../peers/bandwidth.ts";
import type { Members } from "../peers/members.ts";
import { withScratchFile } from "./scratch-file.ts";

/** Connections of one measurement: two for each I/O thread, within these bounds. */
const streamsMin = 4;
const streamsMax = 32;
/** Bytes for each call to the sending thread. */
const pieceBytes = 8 * MiB;
const priority = (): number => loadPriority(0);

export type LinkProbeDependencies = Pick<DrainRequest, "headers" | "tls"> & {
  readonly cache: Pick<BlockCache, "directories">;
  readonly bandwidth: PeerBandwidth;
  readonly members: Members;
  readonly threads: IoThreads;
  readonly sender: FileSender | undefined;
};

export class LinkProbe {
  readonly #deps: LinkProbeDependencies;
  #sending = 0;

  constructor(dependencies: LinkProbeDependencies) {
    this.#deps = dependencies;
  }

  /** Receives from a worker of this region, over all of its network interfaces. */
  async receive(from: WorkerId, bytesMax: number, durationMs: number, signal: AbortSignal): Promise<Throughput> {
    const { members, threads, headers, tls } = this.#deps;
    if (from === members.self || !members.isInDomain(from)) {
      throw new HeadpondError("invalid", `${from} is not another live worker in the region of ${members.self}`);
    }
    const count = Math.min(streamsMax, Math.max(streamsMin, 2 * threads.countMax));
    const streams = Array.from({ length: count }, (_, i) => {
      const url = `http://${members.blockAddress(from, i as BlockIndex)}/v1/bench?bytes=${Math.floor(bytesMax / count)}`;
      return threads.run(drainUrl, { url, headers, tls, durationMs }, { signal });
    });
    await Promise.allSettled(streams);
    const results = await Promise.all(streams);
    const bytes = results.reduce((sum, each) => sum + each.bytes, 0);
    return { bytes, seconds: Math.max(...results.map(({ seconds }) => seconds)) };
  }

  /** `GET /v1/bench`. The receiver ends the response by closing the connection. */
  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const text = request.query.get("bytes") ?? "";
    if (!/^[0-9]{1,15}$/.test(text)) throw new HeadpondError("invalid", "the bytes parameter is not a byte count");
    if (this.#sending >= 2 * streamsMax) throw new HeadpondError("overloaded", "other link measurements are running");
    this.#sending++;
    try {
      await this.#send(response, Number(text), request.signal);
    } finally {
      this.#sending--;
    }
  }

  async #send(response: HttpResponse, totalBytes: number, signal: AbortSignal): Promise<void> {
    const { cache, sender, bandwidth } = this.#deps;
    const directory = cache.directories.find(({ state }) => state !== "failed");
    if (directory === undefined) throw new HeadpondError("unavailable", "no cache directory is in service");
    // A sparse file takes no disk space, and is sent from the page cache like a cached block.
    await withScratchFile(directory, pieceBytes, {}, async (file) => {
      response.head(200, { "content-type": "application/octet-stream", "content-length": totalBytes });
      const { sending } = bandwidth;
      const pacing = { stepBytes: sending.stepBytes, onSent: (bytes: number) => sending.take(bytes, priority, signal) };
      for (let sent = 0; sent < totalBytes; sent += pieceBytes) {
        const lengthBytes = Math.min(pieceBytes, totalBytes - sent);
        await response.send(sender, { kind: "file", file: file.descriptor ?? file, position: 0, lengthBytes }, pacing);
      }
      response.end();
    });
  }
}
