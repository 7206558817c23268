/** An I/O thread operation that downloads from a cluster node and discards the bytes, to measure a link. */

import { HeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import type { Operation } from "../io-threads.ts";
import { NodeClock } from "../node-clock.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import type { TlsOptions } from "../tls/options.ts";
import { HttpClient } from "./client.ts";

const readBytes = 512 * KiB;
const timeoutMs = 10_000;

export type DrainRequest = {
  readonly url: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly tls: TlsOptions | undefined;
  /** The download is cut off this long after the response head. */
  readonly durationMs: number;
};

/** Returns the bytes received and the time since the response head. Throws `unsupported` for a `404`. */
export const drainUrl: Operation<DrainRequest, { bytes: number; seconds: number }> = {
  name: "drain-url",
  async run({ url, headers, tls, durationMs }, { signal }) {
    const clock = new NodeClock();
    const http = new HttpClient({ clock, headers, clusterTls: tls && new MutualTls({ ...tls, clock }) });
    try {
      const timeouts = { connectTimeoutMs: timeoutMs, idleTimeoutMs: timeoutMs };
      const response = await http.request({ method: "GET", url, signal, ...timeouts });
      if (response.status !== 200) {
        const code = response.status === 404 ? "unsupported" : "unavailable";
        throw new HeadpondError(code, `${new URL(url).host} responded with status ${response.status}`);
      }
      const beganMs = clock.monotonicMs();
      const buffer = Buffer.allocUnsafeSlow(readBytes);
      let bytes = 0;
      for (let count = 1; count > 0 && clock.monotonicMs() - beganMs < durationMs; bytes += count) {
        count = await response.readSome(buffer);
      }
      const seconds = (clock.monotonicMs() - beganMs) / 1000;
      response.destroy();
      return { bytes, seconds };
    } finally {
      await http.close();
    }
  },
};
