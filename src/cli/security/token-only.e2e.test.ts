/** A user with only the CA and a token, against a master and a worker with TLS and access control. */

import assert from "node:assert/strict";
import { mkdtempDisposable, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { runCli, writeModel } from "../../testing/processes/cluster.ts";
import { freePorts, startConfiguredRole } from "../../testing/processes/role-process.ts";

const adminToken = `hp_first_${"s".repeat(32)}`;

test("the CA and a token are enough, and revoking the token ends the access", async (t) => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-token-"));
  await using processes = new AsyncDisposableStack();
  const at = (name: string): string => join(temporary.path, name);
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 90);
  const ca = at("ca.pem");
  await writeFile(ca, authority.certificate);
  await writeFile(at("other.pem"), (await makeAuthority("other", nowMs, 90)).certificate);
  await writeFile(at("token"), adminToken);
  const [masters = "", http = "", data, workerHttp] = (await freePorts(4)).map((port) => `127.0.0.1:${port}`);
  const start = async (use: "master" | "worker", config: object): Promise<void> => {
    const tls = { ca, ...(await issue(authority, { names: ["127.0.0.1"], use, nowMs, days: 90 })) };
    const started = await startConfiguredRole(use, use, temporary.path, { tls, ...config });
    processes.defer(() => started.process.stop("SIGKILL"));
  };
  const dirs = [{ path: at("cache"), capacity: "1GiB" }];
  await Promise.all([
    start("master", { master: { dir: at("master"), rpc: masters, http }, access: { initialTokenFile: at("token") } }),
    start("worker", { worker: { masters, advertise: "127.0.0.1", dirs, data, http: workerHttp, files: "ready" } }),
  ]);
  const weights = Buffer.alloc(2 * MiB, "weights");
  await writeModel(at("store/acme/a"), { "config.json": "{}", "model.bin": weights });
  await writeModel(at("new"), { "config.json": '{"new":1}', "model.bin": weights });
  await using admin = connect({ masters, token: adminToken, tls: { ca } });
  await admin.mount("/models", `file://${at("store")}`);
  const cli = (line: string, environment: Record<string, string>) =>
    runCli(line.split(" "), temporary.path, undefined, {
      HOME: temporary.path,
      HEADPOND_MASTERS: masters,
      HEADPOND_TLS_CA: ca,
      ...environment,
    });
  const ok = async (...given: Parameters<typeof cli>): Promise<string> => {
    const { code, stdout, stderr } = await cli(...given);
    assert.equal(code, 0, stdout + stderr);
    return stdout;
  };
  const asAdmin = { HEADPOND_TOKEN: adminToken };
  const { token } = JSON.parse(await ok("tokens add alice --json", asAdmin)) as { token: string };
  await ok("access grant alice write /models/acme", asAdmin);
  const asAlice = { HEADPOND_TOKEN: token };
  const run = "run --no-artifacts acme/b -- cat {model_dir}/config.json";
  await using alice = connect({ masters, token, tls: { ca } });

  await t.test("in the SDK, in `publish` and in `run`", async () => {
    const file = await alice.open("/models/acme/a/model.bin");
    assert.ok(weights.equals(await file.read({ position: 0, length: file.sizeBytes })));
    await ok("publish ./new acme/b", asAlice);
    assert.equal(await ok(run, asAlice), '{"new":1}');
  });

  await t.test("the CA verifies an https:// URL, and the servers' names are checked", async () => {
    const url = { ...asAlice, HEADPOND_MASTERS: `https://${http}` };
    assert.equal(await ok("fs cat /models/acme/a/config.json", url), "{}");
    const foreign = await cli("fs ls /", { ...url, HEADPOND_TLS_CA: at("other.pem") });
    assert.match(foreign.stderr, /comes from another authority than those in tls\.ca/);
    await using misnamed = connect({ masters: masters.replace("127.0.0.1", "localhost"), token, tls: { ca } });
    await assert.rejects(misnamed.stat("/models"), /not for localhost/);
  });

  await t.test("a node does not start with the CA alone", async () => {
    const { code, stderr } = await cli(`master --set master.dir=${at("second")}`, {});
    assert.notEqual(code, 0);
    assert.match(stderr, /tls\.certificate, tls\.key: TLS needs all of/);
  });

  await t.test("neither the revoked token nor the CA alone gets anything", async () => {
    await ok(`tokens rm ${token}`, asAdmin);
    await assert.rejects(alice.open("/models/acme/a/config.json"), { code: "unauthenticated" });
    for (const environment of [asAlice, {}]) assert.match((await cli(run, environment)).stderr, /\(unauthenticated\)/);
  });
});
