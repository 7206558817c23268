/** An HTTP proxy in front of an object store on loopback. All uploads share one limited link, as to a distant bucket. */

import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

export type SlowStore = AsyncDisposable & {
  readonly endpoint: string;
  /** Bytes of request bodies that have passed. */
  readonly uploadedBytes: number;
};

export type SlowStoreOptions = {
  readonly endpoint: string;
  readonly bytesPerSecond: number;
  /** Called before a request is passed on, which waits for the result. */
  readonly onRequest?: (method: string, url: URL) => void | Promise<void>;
};

/** The link may catch up on this much idle time, which makes up for late timers. */
const burstMs = 20;

export async function startSlowStore({ endpoint, bytesPerSecond, onRequest }: SlowStoreOptions): Promise<SlowStore> {
  const { hostname: host, port } = new URL(endpoint);
  const agent = new http.Agent({ keepAlive: true });
  let uploadedBytes = 0;
  let busyUntilMs = 0;
  async function* limited(body: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
    for await (const chunk of body) {
      busyUntilMs = Math.max(busyUntilMs, performance.now() - burstMs) + (chunk.length / bytesPerSecond) * 1000;
      const waitMs = busyUntilMs - performance.now();
      if (waitMs > 0) await sleep(waitMs);
      uploadedBytes += chunk.length;
      yield chunk;
    }
  }
  const pass = async (request: http.IncomingMessage, response: http.ServerResponse): Promise<void> => {
    const { method = "", url: path = "", headers } = request;
    await onRequest?.(method, new URL(path, endpoint));
    // The signature covers the `host` header, so it stays the proxy's.
    const onward = http.request({ host, port, method, path, headers, agent });
    const [[reply]] = (await Promise.all([once(onward, "response"), pipeline(request, limited, onward)])) as [
      [http.IncomingMessage],
      unknown,
    ];
    await pipeline(reply, response.writeHead(reply.statusCode ?? 502, reply.headers));
  };
  const server = http.createServer({ requestTimeout: 0 }, (request, response) => {
    pass(request, response).catch(() => response.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    get uploadedBytes() {
      return uploadedBytes;
    },
    [Symbol.asyncDispose]: async () => {
      server.close();
      server.closeAllConnections();
      agent.destroy();
    },
  };
}
