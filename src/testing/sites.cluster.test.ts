/** Joining, renewal and revocation between masters in one process. A site connects to a worker of home, over TLS. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Path } from "../base/path.ts";
import { checkSiteMembership } from "../base/status/site-membership.ts";
import { siteReportLimits } from "../base/status/site-reports.ts";
import { newSecretKey, SecretKeys } from "../io/crypto/seal.ts";
import { digestHex } from "../io/hash/hash.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { issue, makeAuthority } from "../io/tls/authority.ts";
import { MutualTls } from "../io/tls/mutual-tls.ts";
import { sendInPages } from "../master/follow/report-pages.ts";
import type { Application } from "../master/sites/home-store.ts";
import { parseInvitation } from "../master/sites/invitation.ts";
import { MountSecrets } from "../master/state/mount-secrets.ts";
import { masterService } from "../rpc/master-service.ts";
import { connectRemote } from "../under-store/cluster/remote.ts";
import { normaliseUnderStoreUri, openUnderStore, redactUnderStoreOptions } from "../under-store/open.ts";
import { TestMaster } from "./fixtures/master.ts";
import { MemoryDisk } from "./memory/memory-disk.ts";
import { startRelayingWorker } from "./memory/relaying-worker.ts";
import { polling } from "./until.ts";

const until = polling({ timeoutMs: 30_000, intervalMs: 10 });

const { methods } = masterService;
const dayMs = 86_400_000;

class SkippingClock extends NodeClock {
  skippedMs = 0;
  override wallMs(): number {
    return Date.now() + this.skippedMs;
  }
}

async function startHome(t: TestContext, { hasTls = true, hasAccess = true } = {}) {
  const clock = new SkippingClock();
  const authority = await makeAuthority("home", clock.wallMs(), 100);
  const issued = await issue(authority, {
    names: ["m1", "127.0.0.1"],
    use: "master",
    nowMs: clock.wallMs(),
    days: 100,
  });
  const tls = new MutualTls({ ca: authority.certificate, ...issued, clock });
  const home = await TestMaster.start({ clock, clusterId: "home", ...(hasTls && { tls }) });
  t.after(() => home.close());
  for (const path of ["/models/chat", "/adapters/lora", "/private"])
    await home.client.call(methods.mkdir, { path, recursive: true });
  await home.client.call(methods.changeAccess, {
    isOn: hasAccess,
    addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "secret") }],
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "everyone", right: "write", path: "/private" },
    ],
  });
  const { port } = home.master.rpcAddress;
  const worker = await startRelayingWorker(home, hasTls ? tls : undefined);
  t.after(() => worker.close());
  await until("the worker has attached", async () => (await home.client.call(methods.workers, {})).workers.length > 0);
  const address = `127.0.0.1:${worker.dataAddress.port}`;
  const invite = async (more = {}): Promise<string> =>
    (await home.client.call(methods.inviteSite, { name: "tokyo", paths: ["/models"], address, ...more })).invitation;
  const connect = (token?: string) => {
    const options = { addresses: [address], ca: authority.certificate, clock, logger: silentLogger };
    const client = connectRemote({ ...options, ...(token && { token: () => token }) });
    t.after(() => client.close());
    return client;
  };
  return { home, clock, tls, port, invite, connect };
}

async function startSite(
  t: TestContext,
  clock: NodeClock,
  invitation?: string,
  keys = new SecretKeys([newSecretKey()]),
) {
  const settings = { invitation };
  const common = { clock, disk: new MemoryDisk(), logger: silentLogger, metrics: new Metrics(), environment: {} };
  const site = await TestMaster.start({
    clock,
    secrets: keys,
    openUnderStore: (uri, options) => openUnderStore(uri, options, common),
    storeNames: { normalise: normaliseUnderStoreUri, redact: redactUnderStoreOptions },
    sites: {
      invitation: async () => settings.invitation,
      limits: { roundMs: 20, refusedMs: 200, callTimeoutMs: 2000 },
    },
  });
  t.after(() => site.close());
  const mount = (path = "/models") => site.namespace.mounts().find((each) => each.path === path);
  const token = (): string => {
    const row = site.namespace.mountWithSecrets(mount()?.id ?? assert.fail("no mount")) ?? assert.fail("no mount");
    return new MountSecrets(keys).open(row)["token"] ?? "";
  };
  const mounted = (path?: string) => until("the path is mounted", () => mount(path) !== undefined);
  return { site, settings, mount, token, mounted };
}

async function findings(master: TestMaster): Promise<string> {
  const all = checkSiteMembership(await master.client.call(methods.sites, {}));
  return all.map(({ code, state, message }) => `${code} ${state}: ${message}`).join("\n");
}

function reports(master: TestMaster, pattern: RegExp): Promise<boolean> {
  return until(`a finding matches ${pattern}`, async () => pattern.test(await findings(master)));
}

test("a site joins from its settings, reads only its paths, and keeps no secret in plain text", async (t) => {
  const { home, clock, invite, connect } = await startHome(t);
  const invitation = await invite({ paths: ["/models", "/models/chat", "/adapters"] });
  const { site, mount, token, mounted } = await startSite(t, clock, invitation);
  await Promise.all([mounted(), mounted("/adapters")]);
  assert.equal(site.namespace.mounts().length, 2);
  assert.equal(mount()?.readOnly, true);
  await site.client.call(methods.stat, { path: "/models/chat" });

  const client = connect(token());
  await assert.rejects(client.call(methods.stat, { path: "/private" }), { code: "denied" });
  assert.deepEqual((await client.call(methods.identify, {})).grants.map(({ path }) => path).toSorted(), [
    "/adapters",
    "/models",
  ]);
  // The relay passes no changes on, and the master refuses them too.
  const direct = home.connect(token());
  t.after(() => direct.close());
  await assert.rejects(direct.call(methods.mkdir, { path: "/models/new" }), { code: "denied" });
  await assert.rejects(direct.call(methods.inviteSite, { name: "x", paths: ["/"] }), { code: "denied" });
  assert.deepEqual(await direct.call(methods.sites, {}), { sites: [] });
  assert.match(site.namespace.documents.setting("site-home") ?? "", /^sealed:/);
  assert.ok(!JSON.stringify(await site.client.call(methods.mounts, {})).includes(token()));
  assert.ok(!home.namespace.documents.setting("site/tokyo")?.includes(parseInvitation(invitation).secret));
  const { entries } = await home.client.call(methods.audit, { limit: 100 });
  const audited = entries.filter(({ target }) => target === "tokyo").map(({ action }) => action);
  assert.deepEqual(audited.toSorted(), ["admitSite", "inviteSite"]);

  const before = token();
  await site.restart();
  await until(
    "the site reports",
    async () => (await home.client.call(methods.siteReports, {})).sites[0]?.state === "current",
  );
  assert.deepEqual([token(), await findings(site), await findings(home)], [before, "", ""]);
});

test("a join survives an unreachable home, a lost response and a new leader; a second cluster is refused", async (t) => {
  const { home, clock, port, invite, connect } = await startHome(t);
  const invitation = await invite();
  await home.close();
  const { site, mounted } = await startSite(t, clock, undefined, new SecretKeys());
  await assert.rejects(site.client.call(methods.joinHome, { invitation }), {
    code: "unavailable",
    message: /keeps trying/,
  });
  assert.match(await findings(site), /site-join problem: could not get a token from home/);
  const { pending } = JSON.parse(site.namespace.documents.setting("site-home") ?? "") as { pending: Application };
  await site.close();
  await home.open(port);
  // The request of the old leader, which never saw the response.
  await connect().call(methods.admitSite, { name: pending.name, secret: pending.secret, key: pending.key });
  await site.open();
  await mounted();

  const second = await startSite(t, clock, invitation);
  await reports(second.site, /site-join problem: .*already used.*sites invite tokyo/);
  assert.match(await findings(home), /site-join warning: .*already used/);
  assert.equal(second.mount(), undefined);
  await site.client.call(methods.stat, { path: "/models/chat" });
});

test("a token renews in place, also after it has expired or was removed, and after a key rotation", async (t) => {
  const { home, clock, port, invite, connect } = await startHome(t);
  const { site, mount, token, mounted } = await startSite(t, clock, await invite());
  await mounted();
  const [first, { id, uri } = assert.fail()] = [token(), mount()];
  const { ca } = mount()?.options ?? {};
  const options = { ca: ca ?? "", token: first, sync: "1h" };
  await site.client.call(methods.mount, { path: "/models", uri, options, readOnly: true, update: true });
  const { made = "" } = await site.client.call(methods.secretKeys, { step: "make" });
  for (const step of ["use", "seal", "forget"] as const) await site.client.call(methods.secretKeys, { step, id: made });
  await site.restart();

  clock.skippedMs += 2 * dayMs;
  await until("the token is renewed", () => token() !== first);
  await connect(first).call(methods.stat, { path: "/models" });

  const second = token();
  await home.close();
  clock.skippedMs += 20 * dayMs;
  await home.open(port);
  await assert.rejects(connect(second).call(methods.stat, { path: "/models" }), { code: "unauthenticated" });
  await until("the expired token is replaced", () => token() !== second);

  // A site that is restored from a backup has a token that home no longer knows.
  const third = token();
  await home.client.call(methods.changeAccess, { removeCredentials: [third.split("_")[1] ?? ""] });
  await until("the unknown token is replaced", () => token() !== third);
  await connect(token()).call(methods.stat, { path: "/models" });
  assert.deepEqual([mount()?.id, mount()?.options["sync"]], [id, "1h"]);
});

test("a site prices its reads as traffic from home's region, unless its operator has set a location", async (t) => {
  const { home, clock, tls, invite } = await startHome(t);
  const { site, mount, token, mounted } = await startSite(t, clock, await invite());
  await mounted();
  const locations = async () => (await site.client.call(methods.prices, {})).places;
  const renew = async (): Promise<void> => {
    const before = token();
    clock.skippedMs += 2 * dayMs;
    await until("the token is renewed", () => token() !== before);
  };
  assert.deepEqual(await locations(), ["test/region"]);

  const { id, uri, options } = mount() ?? assert.fail();
  for (const name of ["w2", "w3"]) {
    const worker = await startRelayingWorker(home, tls, { id: name, place: `aws/eu-west-1/a/${name}` });
    t.after(() => worker.close());
  }
  await until("they have attached", async () => (await home.client.call(methods.workers, {})).workers.length === 3);
  await renew();
  assert.deepEqual([await locations(), mount()?.id], [["aws/eu-west-1"], id]);

  const own = { ca: options["ca"] ?? "", token: token(), place: "gcp/us-central1" };
  await site.client.call(methods.mount, { path: "/models", uri, options: own, readOnly: true, update: true });
  await renew();
  assert.deepEqual(await locations(), ["gcp/us-central1"]);
});

test("a revoked site is refused on its open connection, and returns with a new invitation and the same mount", async (t) => {
  const { home, clock, invite, connect } = await startHome(t);
  const { site, mount, token, mounted } = await startSite(t, clock, await invite());
  await mounted();
  const [client, id] = [connect(token()), mount()?.id];
  await client.call(methods.stat, { path: "/models" });
  await home.client.call(methods.revokeSite, { name: "tokyo" });
  await assert.rejects(client.call(methods.stat, { path: "/models" }), { code: "unauthenticated" });
  await reports(site, /site-revoked problem: .*was revoked/);
  assert.match(await findings(home), /site-revoked warning/);

  const joined = await site.client.call(methods.joinHome, { invitation: await invite() });
  assert.deepEqual([joined.state, joined.problems, mount()?.id], ["joined", [], id]);
  // The first invitation is still in the settings.
  await site.restart();
  await connect(token()).call(methods.stat, { path: "/models" });
  await until(
    "the site reports",
    async () => (await home.client.call(methods.siteReports, {})).sites[0]?.state === "current",
  );
  assert.equal(await findings(site), "");
});

test("a reinstalled site needs --replace, and displaces the old cluster only when it joins", async (t) => {
  const { clock, invite, connect } = await startHome(t);
  const old = await startSite(t, clock, await invite());
  await old.mounted();
  await assert.rejects(invite(), { code: "already-exists", message: /--replace/ });
  const invitation = await invite({ replace: true, paths: ["/adapters"] });
  await connect(old.token()).call(methods.stat, { path: "/models" });
  await (await startSite(t, clock, invitation)).mounted("/adapters");
  await assert.rejects(connect(old.token()).call(methods.stat, { path: "/adapters" }), { code: "unauthenticated" });
  await reports(old.site, /another cluster has joined/);
});

test("an expired invitation and an occupied path are reported, and harm nothing", async (t) => {
  const { home, clock, invite } = await startHome(t);
  const expired = await invite({ lifetimeMs: 1000 });
  clock.skippedMs += 2000;
  const { site, settings, mount, mounted } = await startSite(t, clock);
  await assert.rejects(site.client.call(methods.joinHome, { invitation: expired }), {
    code: "denied",
    message: /expired/,
  });
  assert.equal((await site.client.call(methods.sites, {})).home, undefined);
  assert.match(await findings(home), /site-join warning: .*expired/);

  await site.client.call(methods.mount, { path: "/models", uri: "workers://" });
  settings.invitation = await invite({ paths: ["/models", "/adapters"] });
  await mounted("/adapters");
  await reports(site, /site-join problem: \/models shows workers:.*unmount/);
  await site.client.call(methods.unmount, { path: "/models" });
  await until("home's path is mounted", () => mount()?.uri.startsWith("headpond://") === true);
});

test("a home without TLS or access control invites no site", async (t) => {
  await assert.rejects((await startHome(t, { hasTls: false, hasAccess: false })).invite(), {
    message: /needs TLS.*needs access control/,
  });
  await assert.rejects((await startHome(t, { hasAccess: false })).invite(), { message: /needs access control/ });
});

test("a site gets nothing while a worker has not yet learned that access control is off", async (t) => {
  const { home, clock, invite, connect } = await startHome(t);
  const { token, mounted } = await startSite(t, clock, await invite());
  await mounted();
  const client = connect(token());
  await client.call(methods.stat, { path: "/models" });
  await home.client.call(methods.changeAccess, { isOn: false });
  const listed = client.openStream(methods.list, { path: "/" })[Symbol.asyncIterator]().next();
  await Promise.all([assert.rejects(client.call(methods.stat, { path: "/private" })), assert.rejects(listed)]);
});

test("an invitation to a path that no site could mount is refused", async (t) => {
  const { home, invite } = await startHome(t);
  await home.client.call(methods.create, { path: "/adapters/file" });
  const refusals = {
    "/": /cannot mount \//,
    "/modles": /\/modles, which does not exist: check the name/,
    "/models/*": /patterns are not expanded/,
    "/adapters/file": /which is a file/,
  };
  for (const [path, message] of Object.entries(refusals)) {
    await assert.rejects(invite({ paths: ["/models", path] }), { message });
  }
});

test("the longest report passes the relay, and copies of a site keep their tokens", async (t) => {
  const { home, invite, connect } = await startHome(t);
  const { name, secret } = parseInvitation(await invite());
  const renew = async (token?: string): Promise<string> => {
    const tokenId = token?.split("_")[1];
    const request = { name, secret, key: "k".repeat(32), ...(tokenId && { tokenId }) };
    return (await connect().call(methods.admitSite, request)).token;
  };
  const shared = await renew();
  const original = await renew(shared);
  await connect(await renew(shared)).call(methods.stat, { path: "/models" });

  const client = connect(original);
  const versions = Array.from({ length: siteReportLimits.versionsMax }, (_, i) => ({
    ...{ path: `/models/acme/adapter-${i}/v1` as Path, commit: "a".repeat(40), policy: "adapters" },
    ...{ state: "ready" as const, readyWorkers: 1, wantedWorkers: 1, aliases: ["prod"] },
  }));
  const health = { workers: 1, pendingModels: 0, findings: [], waits: [] };
  const reply = await sendInPages({ health, versionsTag: "t", versions }, (page) =>
    client.call(methods.reportSite, page),
  );
  const { sites } = await home.client.call(methods.siteReports, { path: "/" });
  assert.deepEqual([reply.versionsTag, sites[0]?.versions.length], ["t", versions.length]);
});

test("a home refuses its own invitation, which stays valid", async (t) => {
  const { home, clock, invite } = await startHome(t);
  const invitation = await invite();
  await assert.rejects(home.client.call(methods.joinHome, { invitation }), { code: "invalid", message: /at the site/ });
  await (await startSite(t, clock, invitation)).mounted();
});
