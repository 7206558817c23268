/** The fake Hugging Face Hub, reachable from the pods of the test cluster. It runs in the test's process. */

import net from "node:net";
import { Transform } from "node:stream";
import { type FakeHub, startFakeHub } from "../hub/fake-hub.ts";
import type { TestCluster } from "./cluster.ts";

export class ClusterHub {
  /** Its `endpoint` is an address inside the cluster. */
  readonly hub: FakeHub;
  /** Bytes that the CDN, which serves the large files, has sent. */
  cdnBytes = 0;
  /** Limits each connection. Changes apply at once. */
  bytesPerSecond = Number.POSITIVE_INFINITY;
  readonly #servers: net.Server[] = [];
  readonly #sockets = new Set<net.Socket>();

  private constructor(hub: FakeHub) {
    this.hub = hub;
  }

  static async start(cluster: TestCluster): Promise<ClusterHub> {
    const started = new ClusterHub(await startFakeHub());
    started.hub.xet = false;
    for (const origin of ["endpoint", "cdnOrigin"] as const) {
      const port = Number(new URL(started.hub[origin]).port);
      const { server, address } = await cluster.listen();
      started.#servers.push(server);
      server.on("connection", (client) => started.#relay(client, port, origin === "cdnOrigin"));
      Object.defineProperty(started.hub, origin, { value: `http://${address}` });
    }
    return started;
  }

  async close(): Promise<void> {
    for (const server of this.#servers) server.close();
    for (const socket of this.#sockets) socket.destroy();
    await this.hub.close();
  }

  #relay(client: net.Socket, port: number, isCdn: boolean): void {
    const upstream = net.connect(port, "127.0.0.1");
    this.#sockets.add(client);
    client.once("close", () => {
      this.#sockets.delete(client);
      upstream.destroy();
    });
    for (const socket of [client, upstream]) socket.on("error", () => client.destroy());
    const meter = new Transform({
      transform: (bytes: Buffer, _encoding, done) => {
        if (isCdn) this.cdnBytes += bytes.length;
        const delayMs = (bytes.length / this.bytesPerSecond) * 1000;
        if (delayMs === 0) done(null, bytes);
        else setTimeout(() => done(null, bytes), delayMs);
      },
    });
    client.pipe(upstream).pipe(meter).pipe(client);
  }
}
