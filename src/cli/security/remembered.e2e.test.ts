/** Nodes that cannot know the cluster's security settings fail closed. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { mkdir, rename } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { HttpClient } from "../../io/http/client.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { temporaryDirectory } from "../../testing/fixtures/temporary-directory.ts";
import { runCli } from "../../testing/processes/cluster.ts";
import { freePorts, startConfiguredRole } from "../../testing/processes/role-process.ts";

test("with TLS, a worker without a master serves no client, and a restored master needs its certificate", async (t) => {
  const directory = temporaryDirectory("remembered");
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 5);
  const identity = async (use: "master" | "client") => {
    const { certificate, key } = await issue(authority, { names: ["127.0.0.1"], use, nowMs, days: 5 });
    return { ca: authority.certificate, certificate, key };
  };
  const tls = await identity("master");
  const [rpc, http, data, admin] = (await freePorts(4)).map((port) => `127.0.0.1:${port}`);
  const start = async (role: "master" | "worker", config: object) => {
    const started = await startConfiguredRole(role, role, directory, config);
    t.after(() => started.process.stop("SIGKILL"));
    return started.process;
  };
  const masterIn = (name: string) => ({ master: { dir: join(directory, name), rpc, http } });
  const dirs = [{ path: join(directory, "cache"), capacity: "1GiB" }];
  const workerConfig = { tls, worker: { masters: [rpc], advertise: "127.0.0.1", dirs, data, http: admin } };
  const ok = async (...words: readonly string[]): Promise<string> => {
    const { code, stdout, stderr } = await runCli(words, directory);
    assert.equal(code, 0, stderr);
    return stdout;
  };
  const clock = new NodeClock();
  const guest = new HttpClient({ clock, clusterTls: new MutualTls({ ...(await identity("client")), clock }) });
  t.after(() => guest.close());
  const askWorker = async () =>
    (await guest.request({ method: "GET", url: `http://${data}/v1/holdings/1-1` })).text(1000);

  const master = await start("master", { ...masterIn("master"), tls });
  const worker = await start("worker", workerConfig);
  // A worker listens before it has attached.
  while (/has not reached a master/.test(await askWorker())) await clock.sleep(100, t.signal);
  await ok("journal", "backup", "backup", "--config", "master.yaml", "--masters", rpc ?? "");
  const records = ["access.json", "tls.json"].map((name) => join(directory, "cache", name));
  // In one step: the worker would put its records back during a recursive removal, which then fails.
  await rename(join(directory, "cache"), join(directory, "removed"));
  while (!records.every((path) => existsSync(path))) await clock.sleep(100, t.signal);
  await worker.stop();
  await master.stop();
  await start("worker", workerConfig);
  assert.match(await askWorker(), /has not reached a master/);

  assert.match(await ok("journal", "restore", "backup", "--dir", "restored"), /warning: the former cluster used TLS/);
  await ok("journal", "restore", "master", "--force-new-cluster", "--dir", "forced");
  await mkdir(join(directory, "store"));
  const store = `file://${join(directory, "store")}`;
  await ok("journal", "restore", "backup", "--store", store);
  await ok("journal", "restore", store, "--dir", "from-store");
  for (const name of ["restored", "forced", "from-store"])
    await assert.rejects(start("master", masterIn(name)), /has used TLS/);
  const journal = { type: "zookeeper", zookeeper: { servers: [rpc], store } };
  await assert.rejects(start("master", { ...masterIn("shared"), journal }), /has used TLS/);
  await start("master", { ...masterIn("restored"), tls: { mode: "off" } });
});
