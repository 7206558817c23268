/** The data port's treatment of TLS clients without a certificate. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { HttpClient } from "../../io/http/client.ts";
import { silentLogger as logger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { Admission } from "./admission.ts";
import { DataServer } from "./data-server.ts";

test("a read without a certificate is refused if a starting worker learns that access control is off", async (t) => {
  const clock = new NodeClock();
  const authority = await makeAuthority("home", clock.wallMs(), 2);
  const ca = authority.certificate;
  const issued = await issue(authority, { names: ["w1", "127.0.0.1"], use: "master", nowMs: clock.wallMs(), days: 1 });
  const state = {
    isOn: true,
    onChange: () => {},
    /** The first master answers while the request waits. */
    get firstContact(): Promise<void> {
      state.isOn = false;
      return Promise.resolve();
    },
  };
  const files = { serve: t.mock.fn(() => Promise.reject(new Error("the file was served"))) };
  const server = new DataServer({
    ...{ clock, logger, files, workerId: "w1", software: "test", connectionsMax: 4 },
    tls: new MutualTls({ ca, ...issued, clock }),
    admission: new Admission({ clock, state: state as never }),
    isAccessOn: () => state.isOn,
    rpc: Object.fromEntries(Object.keys(workerService.methods).map((name) => [name, assert.fail])),
  } as never);
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  const http = new HttpClient({ clock, clusterTls: MutualTls.trusting({ ca, clock, logger }) });
  t.after(() => Promise.all([http.close(), server.close(0)]));
  const response = await http.request({ method: "GET", url: `http://127.0.0.1:${port}/v1/files/1-1` });
  response.destroy();
  assert.deepEqual([state.isOn, response.status, files.serve.mock.callCount()], [false, 401, 0]);
});
