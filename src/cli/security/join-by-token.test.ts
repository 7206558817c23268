/** How a node uses a token, its settings and its directories at each start. */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import type { Config } from "../../base/config.ts";
import { loadConfig, type StoredSettings } from "../../base/config-loader.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issueTo, makeAuthority } from "../../io/tls/authority.ts";
import { Invitation } from "../../io/tls/invitation.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { type Role, rememberTls, storedForCommand } from "../../server/stored-tls.ts";
import { tlsOf } from "../../server/tls-settings.ts";
import { loadCommandRoleConfig, loadRoleConfig } from "../core/role-config.ts";
import { joinByToken } from "./join-by-token.ts";

const clock = new NodeClock();
const nowMs = clock.wallMs();
const authority = await makeAuthority("test", nowMs, 100);
const dayMs = 86_400_000;

function machine(context: TestContext, role: Role) {
  const root = mkdtempSync(join(tmpdir(), "headpond-join-"));
  context.after(() => rmSync(root, { recursive: true }));
  const caches = ["cache-1", "cache-2"].map((name) => join(root, name));
  const base = { "master.dir": join(root, "master"), "worker.dirs": caches.map((path) => ({ path })) };
  const start = async (settings: StoredSettings = {}, token?: string) => {
    const load = (): Config => loadRoleConfig({ flags: { ...base, ...settings } }, role, token !== undefined).config;
    const { warnings } = token === undefined ? { warnings: [] } : await joinByToken(load(), role, token, nowMs);
    const config = load();
    for (const directory of role === "master" ? [base["master.dir"]] : caches)
      mkdirSync(directory, { recursive: true });
    rememberTls(config, role);
    return { config, tls: tlsOf(config), warnings };
  };
  const command = (): Config =>
    loadConfig({ flags: base, stored: (config) => storedForCommand(config, undefined) }).config;
  return { root, caches, start, command, certificate: join(root, "tls", "machine.pem") };
}

async function invite(context: TestContext, atMs = nowMs): Promise<Invitation> {
  const invitation = await Invitation.open({
    ...(await makeAuthority("invitation", nowMs, 1)),
    listen: { host: "127.0.0.1", port: 0 },
    advertisedHost: "127.0.0.1",
    masters: ["h1:7070"],
    clock,
    admit: async ({ publicKey, role }) => {
      const options = { names: ["node"], use: role === "worker" ? "worker" : "master", nowMs: atMs, days: 5 } as const;
      return { ca: authority.certificate, certificate: await issueTo(publicKey, authority, options) };
    },
  });
  context.after(() => invitation.close());
  return invitation;
}

for (const role of ["master", "worker"] as const) {
  test(`a joined ${role} and the commands on its machine find the certificate and the masters without the token`, async (context) => {
    const { start, command, root } = machine(context, role);
    const { tls } = await start({}, `\uFEFF${(await invite(context)).token}\r\n`);
    assert.ok(tls !== undefined);
    assert.equal(new MutualTls({ ...tls, clock }).identity().holder.limitedTo, role === "worker" ? role : undefined);
    for (const config of [(await start()).config, command()]) {
      assert.deepEqual([tlsOf(config), config["worker.masters"]], [tls, ["h1:7070"]]);
    }
    assert.equal((await start({ "tls.mode": "accept" })).tls?.mode, "accept");
    assert.deepEqual((await start()).tls, tls);
    rmSync(join(root, "tls"), { recursive: true });
    await assert.rejects(start(), {
      code: "invalid",
      message: /has used TLS, and .*ca\.pem is missing.*tls\.mode: off/,
    });
  });

  test(`a ${role} whose TLS settings disappear keeps TLS until tls.mode is off`, async (context) => {
    const { start, root } = machine(context, role);
    assert.equal((await start()).tls, undefined);
    const files = ["ca", "certificate", "key"].map((name) => [`tls.${name}`, join(root, name)] as const);
    for (const [, path] of files) writeFileSync(path, "");
    const { tls } = await start({ ...Object.fromEntries(files), "tls.serverName": "cluster" });
    assert.deepEqual((await start()).tls, tls);
    for (const name of role === "master" ? ["master"] : ["cache-1", "cache-2"])
      writeFileSync(join(root, name, "tls.json"), "{");
    await assert.rejects(start(), { code: "invalid", message: /has used TLS/ });
    assert.equal((await start({ "tls.mode": "off" })).tls, undefined);
    assert.equal((await start()).tls, undefined);
  });
}

test("a joined worker keeps TLS when its caches are erased, and can turn it off and on", async (context) => {
  const { start, caches } = machine(context, "worker");
  const { tls } = await start({}, (await invite(context)).token);
  for (const path of caches) rmSync(path, { recursive: true });
  assert.deepEqual((await start()).tls, tls);
  await start({ "tls.mode": "off" });
  const { config } = await start();
  assert.deepEqual([tlsOf(config), config["worker.masters"]], [undefined, ["h1:7070"]]);
  assert.deepEqual((await start({ "tls.mode": "require" })).tls, tls);
});

test("a join closes only the certificate's directory, so other users can reach a cache beside it", {
  skip: process.platform === "win32",
}, async (context) => {
  const { root } = machine(context, "worker");
  const [parent, ordinary] = [join(root, "headpond"), join(root, "ordinary")];
  mkdirSync(ordinary);
  const { config } = loadRoleConfig({ flags: { "worker.dirs": [{ path: join(parent, "cache") }] } }, "worker", true);
  await joinByToken(config, "worker", (await invite(context)).token, nowMs);
  assert.equal(statSync(parent).mode, statSync(ordinary).mode);
  assert.equal(statSync(join(parent, "tls")).mode & 0o077, 0);
});

test("a new token replaces the certificate, a redeemed one is skipped, and a dead one is reported", async (context) => {
  const { start, certificate } = machine(context, "worker");
  const dead = await invite(context);
  dead.close();
  const [expired, valid, again] = [
    await invite(context, nowMs - 10 * dayMs),
    await invite(context),
    await invite(context),
  ];
  await start({}, expired.token);
  await assert.rejects(start({}, dead.token), { code: "unavailable" });
  const seen = new Set([readFileSync(certificate, "utf8")]);
  for (const { token } of [valid, again, valid, expired]) {
    assert.deepEqual((await start({}, token)).warnings, []);
    seen.add(readFileSync(certificate, "utf8"));
  }
  assert.equal(seen.size, 3);
  assert.match((await start({}, dead.token)).warnings.join(), /was not redeemed, so .*machine\.pem stays in use/);
});

test("a role refuses settings and options that would have no effect, and a worker takes --masters", async (context) => {
  const { start, root } = machine(context, "master");
  await assert.rejects(start({ "tls.serverName": "cluster" }), /tls\.serverName has no effect without/);
  const zookeeper = {
    "journal.type": "zookeeper",
    "journal.zookeeper.servers": ["zk:1"],
    "journal.zookeeper.store": "file:///j",
  };
  await assert.rejects(
    start({ ...zookeeper, "journal.zookeeper.tlsCa": "ca" }),
    /tlsCa has no effect without .*tls: on/,
  );
  await assert.rejects(start({ ...zookeeper, "journal.zookeeper.user": "me" }), /user has no effect without .*auth/);
  const given = { flags: { masters: "h2:7070" }, settings: { "worker.dirs": [{ path: join(root, "cache") }] } };
  assert.deepEqual(loadCommandRoleConfig(given, "worker")["worker.masters"], ["h2:7070"]);
  assert.throws(() => loadCommandRoleConfig(given, "master"), /--masters does not apply.*--join/);
  assert.throws(
    () => loadCommandRoleConfig({ ...given, flags: { cluster: "eu" } }, "worker"),
    /--cluster does not apply/,
  );
});
