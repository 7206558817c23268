import assert from "node:assert/strict";
import { test } from "node:test";
import type { HeadpondClient } from "../../client/connect.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger as logger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { PodMirrors } from "./pod-mirrors.ts";

test("requests to a pod's mirror are counted and admitted like those to a gateway", async (t) => {
  const clock = new NodeClock();
  const metrics = new Metrics();
  const node = { identify: async () => ({ isOn: false }) } as unknown as HeadpondClient;
  const unused = (): never => assert.fail("not needed");
  const volumes = { ofPod: () => [] };
  const mirrors = new PodMirrors({ volumes, node, connectAs: unused, worker: unused, clock, logger, metrics });
  const server = new HttpServer({ clock, logger, handler: mirrors.handle });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  t.after(() => server.close(0));

  const response = await fetch(`http://127.0.0.1:${port}/pods/unknown/api/models/acme/sql`);
  assert.match(await response.text(), /no model volume/);
  const text = await metrics.text();
  assert.match(text, /_requests_total\{gateway="pod-mirror",operation="read",result="client_error"\} 1$/m);
  assert.match(text, /^headpond_csi_mirror_leases_total\{result="failed"\} 0$/m);

  // Without access control, a pod's id is no credential.
  const foreign = { headers: { origin: "http://site.example" } };
  const refused = await fetch(`http://127.0.0.1:${port}/pods/unknown/api/models/acme/sql`, foreign);
  assert.match(await refused.text(), /cluster\.open/);
});
