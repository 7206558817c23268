import assert from "node:assert/strict";
import { test } from "node:test";
import { HttpServer } from "../io/http/server.ts";
import { LocalRule } from "../io/local-rule.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { WorkerAdmin } from "./admin.ts";
import type { WorkerReport } from "./status.ts";

test("a full cache makes a worker ready only after its first attachment, and not without a drive or with an expired certificate", async (context) => {
  const report = { capacityBytes: 1, files: 1, problems: ["/a hangs"], masters: [] } as unknown as WorkerReport;
  const certificate: { expired?: string } = {};
  const binding = { isBound: false };
  const cache = { hasUsableDrive: true };
  const admin = new WorkerAdmin({
    local: new LocalRule(),
    metrics: new Metrics(),
    status: { report: () => report, expiredCertificate: () => certificate.expired },
    cache,
    binding,
    access: { isOn: false, firstContact: undefined },
  });
  const server = new HttpServer({
    clock: new NodeClock(),
    logger: silentLogger,
    handler: (request, response) => admin.serve(request, response),
  });
  context.after(() => server.close(0));
  const url = `http://127.0.0.1:${(await server.listen({ host: "127.0.0.1", port: 0 })).port}/readyz`;
  assert.match(await (await fetch(url)).text(), /has not attached to any master since it started/);
  binding.isBound = true;
  assert.equal(await (await fetch(url)).text(), "ready\n");
  cache.hasUsableDrive = false;
  assert.equal(await (await fetch(url)).text(), "no cache directory is in service: /a hangs\n");
  certificate.expired = "the TLS certificate expired";
  const response = await fetch(url);
  assert.deepEqual([response.status, await response.text()], [503, "the TLS certificate expired\n"]);
});
