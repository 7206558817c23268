/** A cluster of 0.11.0 in which a team has given its own weights the digest of a Hub model is upgraded. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { mkdir } from "node:fs/promises";
import { request } from "node:https";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { digestHex } from "../io/hash/hash.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { MappingEngine } from "./integrity/mapping-engine.ts";
import { type TestCluster, withCluster, writeModel } from "./processes/cluster.ts";
import { addAccount } from "./processes/cluster-security.ts";
import { buildRelease, whyNoRelease } from "./processes/earlier-release.ts";
import { polling } from "./until.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 50 });
const commit = "59abf1f3";

test("after an upgrade from 0.11.0, a wrongly merged Hub model starts with the Hub's bytes, and a rightly merged one is not fetched again", {
  skip: whyNoRelease(commit),
  timeout: 300_000,
}, async (context) => {
  let { prefix = [] } = await buildRelease(commit);
  const [original, tuned, common] = [randomBytes(5 * MiB), randomBytes(5 * MiB), randomBytes(5 * MiB)];
  const hub = await startFakeHub();
  context.after(() => hub.close());
  hub.addCommit("org/base", { "config.json": "{}", "model.onnx": { bytes: original, lfs: true } });
  hub.addCommit("org/common", { "config.json": "{}", "model.onnx": { bytes: common, lfs: true } });
  const check = async (cluster: TestCluster): Promise<void> => {
    const { tls, token } = cluster.security?.client ?? assert.fail();
    await using stack = new AsyncDisposableStack();
    const as = (user: string) =>
      stack.use(connect({ masters: [cluster.masterAddress], tls, token: user, raiseFeatureLevel: false }));
    const admin = as(token);
    const at = (name: string): string => join(cluster.directory, name);
    await mkdir(at("store"));
    await admin.mount("/models/a", `file://${at("store")}`);
    for (const name of ["base", "common"])
      await admin.mount(`/models/org/${name}`, `hf://org/${name}`, {
        readOnly: true,
        options: { endpoint: hub.endpoint },
      });
    const account = await addAccount(admin, "a", { "/models/a": "admin" });
    const [a, b] = [as(account.token), as((await addAccount(admin, "b", { "/models/org": "load" })).token)];
    for (const [name, bytes] of Object.entries({ tuned, common })) {
      await writeModel(at(name), { "config.json": "{}", "model.onnx": bytes });
      await a.publish(at(name), `a/${name}`);
    }
    const { http } = await admin.serverInfo();
    const call = async (method: string, body: object) => {
      const headers = { authorization: `Bearer ${account.token}`, "content-type": "application/json" };
      const options = { method: "POST", headers, ca: tls.ca, servername: tls.serverName, agent: false };
      const [response] = await once(
        request(`https://${http}/api/v1/rpc/${method}`, options).end(JSON.stringify(body)),
        "response",
      );
      const reply = (await json(response)) as { inodeId: number; contentVersion: number };
      assert.equal(response.statusCode, 200, JSON.stringify(reply));
      return reply;
    };
    const { path, etag, sizeBytes, modifiedMs } = await a.stat("/models/a/tuned/v1/model.onnx");
    const { inodeId, contentVersion } = await call("create", { path, forWriting: true });
    const digest = { algorithm: "sha256", value: digestHex("sha256", original) };
    await call("complete", { inodeId, contentVersion, sizeBytes, etag, modifiedMs, digest });
    await (await a.load("/models/a")).done();

    const start = (name: string, holder: string) =>
      b.acquireModel(`/models/org/${name}`, { holder, kind: "timed", durationMs: 300_000 });
    const has = ({ directory }: { directory: string }, bytes: Buffer) =>
      readFileSync(join(directory, "model.onnx")).equals(bytes);
    const [wrong, right] = [await start("base", "misled engine"), await start("common", "sound engine")];
    assert.ok(has(wrong, tuned), "0.11.0 has the weakness");
    const engines = [
      new MappingEngine(wrong.directory, at("tuned"), ["model.onnx"]),
      new MappingEngine(right.directory, at("common"), ["model.onnx"]),
    ];
    for (const engine of engines) {
      stack.defer(() => engine.kill());
      assert.equal(await engine.read("keep"), "right");
    }

    prefix = [];
    await cluster.restartWorker(0, "SIGTERM");
    await cluster.restartMaster("SIGTERM");
    await until("the worker is back", async () => (await admin.cluster()).workers[0]?.state === "live");
    await until("the shared files are found", async () => (await admin.cluster()).sharing?.unseparated === 2);
    const sentBefore = hub.sentBytes;
    assert.equal((await cluster.run("cluster", "confirm-upgrade")).code, 0);
    assert.ok(has(await start("base", "new engine"), original));
    assert.ok(has(await start("common", "new engine"), common));
    assert.equal(Math.round((hub.sentBytes - sentBefore) / original.length), 1);
    for (const engine of engines) assert.equal(await engine.read("evict"), "right");
    const doctor = await cluster.run("doctor");
    assert.notEqual(doctor.code, 0);
    assert.match(doctor.stdout, /org\/base\/model\.onnx[^]*misled\s+engine/);
    assert.doesNotMatch(doctor.stdout, /common|sound\s+engine|new\s+engine \(/);
    assert.doesNotMatch(JSON.stringify(await a.cluster()), /org\/base|misled/);
    await wrong.release();
    assert.ok((await admin.cluster()).sharing?.mismatches.every(({ leaseCount }) => leaseCount === 0));
  };
  const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint };
  await withCluster(1, check, { secure: true, environment, prefix: () => prefix, worker: () => ({ files: "ready" }) });
});
