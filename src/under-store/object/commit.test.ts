import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { bodyOf } from "../../testing/contracts/under-store.ts";
import { openUnderStore } from "../open.ts";

for (const [what, uri, status, body, options] of [
  ["no ETag", "az://box/p", 201, "", { accountName: "account" }],
  ["no generation", "gs://box/p", 200, '{"name":"p/f"}', {}],
  ["incomplete JSON", "gs://box/p", 200, '{"name":', {}],
] as const) {
  test(`a write that the store confirms with ${what} has an unknown outcome`, async (t) => {
    const server = http.createServer((request, response) => {
      request.resume().on("end", () => response.writeHead(status).end(body));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const store = await openUnderStore(
      uri,
      { endpoint, anonymous: "true", ...options },
      { environment: {}, disk: new NodeDisk(), clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() },
    );
    t.after(() => store.close());
    await assert.rejects(store.write("f", { body: bodyOf("mine") }), { outcome: "unknown" });
  });
}
