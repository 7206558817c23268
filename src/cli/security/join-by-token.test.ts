/** How a node uses a token, its settings and its directories at each start. */

import assert from "node:assert/strict";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statfsSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import type { Config } from "../../base/config.ts";
import { loadConfig, type StoredSettings } from "../../base/config-loader.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issueTo, makeAuthority } from "../../io/tls/authority.ts";
import { Invitation } from "../../io/tls/invitation.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { type Role, rememberTls, storedForCommand } from "../../server/stored-tls.ts";
import { tlsOf } from "../../server/tls-settings.ts";
import { loadCommandRoleConfig } from "../core/role-config.ts";
import { joinByToken } from "./join-by-token.ts";

const clock = new NodeClock();
const nowMs = clock.wallMs();
const authority = await makeAuthority("test", nowMs, 100);
const dayMs = 86_400_000;

/** The caches are on the disk `nvme`. `file` is the path of the configuration file, below the root. */
function machine(context: TestContext, role: Role, file?: string) {
  const root = mkdtempSync(join(tmpdir(), "headpond-join-"));
  context.after(() => rmSync(root, { recursive: true }));
  process.env["XDG_STATE_HOME"] = join(root, "state");
  delete process.env["STATE_DIRECTORY"];
  const nvme = join(root, "nvme");
  const caches = ["cache-1", "cache-2"].map((name) => join(nvme, name));
  const base = {
    "master.dir": join(root, "master"),
    "worker.dirs": caches.map((path) => ({ path })),
    "worker.advertise": "gpu",
  };
  const flags = file === undefined ? {} : { config: join(root, file) };
  if (flags.config !== undefined) {
    mkdirSync(dirname(flags.config), { recursive: true });
    writeFileSync(flags.config, "");
  }
  const start = async (settings: StoredSettings = {}, token?: string) => {
    const given = { flags, settings: { ...base, ...settings } };
    const load = (): Config => loadCommandRoleConfig(given, role, token === undefined ? undefined : { masters: [] });
    const { warnings } = token === undefined ? { warnings: [] } : await joinByToken(load(), role, token, nowMs);
    const config = load();
    for (const directory of role === "master" ? [base["master.dir"]] : caches)
      mkdirSync(directory, { recursive: true });
    rememberTls(config, role);
    return { config, tls: tlsOf(config), warnings };
  };
  const command = (): Config =>
    loadConfig({ flags: base, stored: (config) => storedForCommand(config, undefined, flags.config) }).config;
  const certificate = join(root, role === "master" ? "tls" : "state/headpond/tls/gpu", "machine.pem");
  return { root, nvme, caches, start, command, certificate };
}

function filesIn(directory: string) {
  const [ca, certificate, key] = ["ca.pem", "machine.pem", "machine.key"].map((name) => join(directory, name));
  return { "tls.ca": ca, "tls.certificate": certificate, "tls.key": key };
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
    const { start, command, certificate } = machine(context, role);
    const { tls } = await start({}, `\uFEFF${(await invite(context)).token}\r\n`);
    assert.ok(tls !== undefined);
    assert.equal(new MutualTls({ ...tls, clock }).identity().holder.limitedTo, role === "worker" ? role : undefined);
    for (const config of [(await start()).config, command()]) {
      assert.deepEqual([tlsOf(config), config["worker.masters"]], [tls, ["h1:7070"]]);
    }
    assert.equal((await start({ "tls.mode": "accept" })).tls?.mode, "accept");
    assert.deepEqual((await start()).tls, tls);
    rmSync(dirname(certificate), { recursive: true });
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
    for (const name of role === "master" ? ["master"] : ["nvme/cache-1", "nvme/cache-2"])
      writeFileSync(join(root, name, "tls.json"), "{");
    await assert.rejects(start(), { code: "invalid", message: /has used TLS/ });
    assert.equal((await start({ "tls.mode": "off" })).tls, undefined);
    assert.equal((await start()).tls, undefined);
  });
}

for (const [where, file, place] of [
  ["beside its configuration", "etc/headpond.yaml", "etc/tls/gpu"],
  ["in the state directory, without a configuration file", undefined, "state/headpond/tls/gpu"],
  [
    "in the state directory, if there is no room beside its configuration",
    "full/headpond.yaml",
    "state/headpond/tls/gpu",
  ],
] as const) {
  test(`a worker keeps its key ${where}, and returns after its cache disk is erased`, async (context) => {
    const { start, command, root, nvme } = machine(context, "worker", file);
    // Unlike a file's mode, this stops root too.
    if (file?.startsWith("full")) writeFileSync(join(root, "full/tls"), "");
    const { token } = await invite(context);
    const { tls } = await start({}, token);
    assert.equal(tls?.key, join(root, place, "machine.key"));
    for (const spent of [token, undefined]) {
      rmSync(nvme, { recursive: true });
      assert.deepEqual(tlsOf(command()), tls);
      const again = await start({}, spent);
      assert.deepEqual([again.tls, again.warnings, again.config["worker.masters"]], [tls, [], ["h1:7070"]]);
    }
  });
}

test("workers that share a configuration's directory have their own keys", async (context) => {
  const { start, root } = machine(context, "worker", "etc/headpond.yaml");
  const first = await start({}, (await invite(context)).token);
  const other = { "worker.advertise": "other", "worker.dirs": [{ path: join(root, "other/cache") }] };
  assert.equal((await start(other)).tls, undefined);
  assert.equal(first.tls?.key, join(root, "etc/tls/gpu/machine.key"));
});

test("a key beside the cache is copied at the next start, unless the settings name it", async (context) => {
  const { start, root, nvme, caches } = machine(context, "worker", "etc/headpond.yaml");
  const { token } = await invite(context);
  const named = filesIn(join(nvme, "tls"));
  assert.equal((await start(named, token)).tls?.key, named["tls.key"]);
  const key = readFileSync(named["tls.key"] ?? "", "utf8");
  const obstacle = join(root, "etc/tls/gpu/machine.key.new");
  mkdirSync(obstacle, { recursive: true });
  assert.equal((await start()).tls?.key, named["tls.key"], "a failed copy does not stop the worker");
  rmSync(obstacle, { recursive: true });
  const { tls } = await start();
  assert.equal(tls?.key, join(root, "etc/tls/gpu/machine.key"));
  assert.equal(statSync(tls.key).mode & 0o077, 0);
  assert.equal(
    JSON.parse(readFileSync(join(caches[0] ?? "", "tls.json"), "utf8")).files.key,
    tls.key,
    "for a rollback",
  );
  rmSync(nvme, { recursive: true });
  const again = await start({}, token);
  assert.deepEqual([again.tls, again.warnings, readFileSync(tls.key, "utf8")], [tls, [], key]);
});

test("a container keeps its key in the cache's volume", async (context) => {
  const { start, nvme } = machine(context, "worker");
  if (!existsSync("/dev/shm")) return context.skip("no /dev/shm");
  if ([0x01021994, 0x794c7630].includes(statfsSync(tmpdir()).type))
    return context.skip("this file system does not last");
  const home = mkdtempSync("/dev/shm/headpond-join-");
  context.after(() => rmSync(home, { recursive: true }));
  process.env["XDG_STATE_HOME"] = home;
  const { tls } = await start({}, (await invite(context)).token);
  assert.equal(tls?.key, join(nvme, "tls/machine.key"));
  assert.deepEqual((await start({ "worker.advertise": "3fa9c2" })).tls, tls);
});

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
  const { root, start } = machine(context, "worker");
  const [parent, ordinary] = [join(root, "headpond"), join(root, "ordinary")];
  mkdirSync(ordinary);
  await start(filesIn(join(parent, "tls")), (await invite(context)).token);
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
