import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { HttpServer } from "../io/http/server.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { gatewayMetrics } from "./measured.ts";

test("a gateway counts each outcome from 0, including a failure after the headers", async (t) => {
  const [metrics, clock] = [new Metrics(), new NodeClock()];
  const handler = gatewayMetrics(metrics, clock)("s3", async ({ path }, response) => {
    if (path === "/away") throw new HeadpondError("unavailable", "no leader");
    if (path !== "/broken") return response.empty(path === "/absent" ? 404 : 200);
    response.head(200, { "content-length": 10 });
    throw new HeadpondError("under-store", "the origin failed");
  });
  const server = new HttpServer({ handler, clock, logger: silentLogger });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  t.after(() => server.close());
  const counts = async () =>
    [...(await metrics.text()).matchAll(/^headpond_gateway_requests_total\{.*"read",result="(\w+)"\} (\d+)/gm)].map(
      ([, result, count]) => `${result} ${count}`,
    );
  assert.deepEqual(await counts(), ["ok 0", "client_error 0", "unavailable 0", "server_error 0", "aborted 0"]);
  for (const path of ["/", "/", "/absent", "/away", "/broken"])
    await fetch(`http://127.0.0.1:${port}${path}`)
      .then((response) => response.text())
      .catch(() => {});
  assert.deepEqual(await counts(), ["ok 2", "client_error 1", "unavailable 1", "server_error 1", "aborted 0"]);
  assert.match(await metrics.text(), /first_byte_seconds_count\{gateway="s3",operation="read"\} 5/);
});
