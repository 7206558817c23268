/** The worker's status and metrics, as callers with different permissions see them. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { isWithin, type Path } from "../base/path.ts";
import { HttpServer } from "../io/http/server.ts";
import { LocalRule } from "../io/local-rule.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { WorkerAdmin } from "./admin.ts";
import type { WorkerReport } from "./status.ts";

test("only a caller that may read everything sees the names of other models", async (context) => {
  const metrics = new Metrics();
  metrics.counter("headpond_worker_origin_bytes_total", "Bytes.", ["mount"])(1, { mount: "/merger" });
  const shown = ["/own/a", "/merger/b"].map((path) => ({ path, commit: "c", directory: `/cache/files${path}` }));
  const report = { capacityBytes: 0, problems: ["damaged block of /merger/b"], shown } as unknown as WorkerReport;
  const admin = new WorkerAdmin({
    local: new LocalRule(),
    metrics,
    status: { report: () => report, expiredCertificate: () => undefined },
    cache: { hasUsableDrive: true },
    binding: { isBound: true },
    access: { isOn: true, firstContact: undefined },
    // The header names the directory that the caller may read.
    callerOf: async ({ headers }) => ({
      mayDo: (_right, path) => isWithin(path, headers["x-reads"] as Path),
      requireMember: () => {},
    }),
  });
  const server = new HttpServer({
    clock: new NodeClock(),
    logger: silentLogger,
    handler: (request, response) => admin.serve(request, response),
  });
  context.after(() => server.close(0));
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  const get = async (route: string, reads: string): Promise<string> =>
    (await fetch(`http://127.0.0.1:${port}${route}`, { headers: { "x-reads": reads } })).text();
  for (const route of ["/v1/status", "/metrics"]) assert.match(await get(route, "/"), /merger/, route);
  for (const route of ["/v1/status", "/metrics", "/readyz"])
    assert.doesNotMatch(await get(route, "/own"), /merger/, route);
  assert.match(await get("/v1/status", "/own"), /"\/own\/a"/);
});
