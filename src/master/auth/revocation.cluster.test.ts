/** The reach of a revocation at a master, and the separation of local names from those of an issuer. */

import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import { isGrantee } from "../../base/auth/access.ts";
import type { TokenOwner } from "../../base/auth/issuers.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import type { AccessChange } from "../../rpc/access-schemas.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
let master: TestMaster;
const clients = new Map<string, RpcClient>();

/** `eyJ.NAME.GROUP` is a valid token of an issuer without a prefix. */
function known(token: string): TokenOwner | undefined {
  const [head, name = "", ...groups] = token.split(".");
  const issuer = { issuer: "https://id.test", prefix: "" };
  return head === "eyJ" ? { name, groups, expiresMs: Date.now() + 60_000, issuer } : undefined;
}

/** Connects with a token id, or with a complete token of the issuer. */
function as(id: string): RpcClient {
  const client = clients.get(id) ?? master.connect(id.includes(".") ? id : `hp_${id}_secret`);
  clients.set(id, client);
  return client;
}

const made = (id: string, name: string, more = {}) => ({ id, name, hash: digestHex("sha256", "secret"), ...more });
const change = (by: string, request: AccessChange) => as(by).call(methods.changeAccess, request);
const ids = async (by: string) => (await as(by).call(methods.access, {})).credentials.map(({ id }) => id).sort();

beforeEach(async () => {
  master = await TestMaster.start({ issuers: { known, check: async (token) => known(token) as TokenOwner } });
  await master.client.call(methods.mkdir, { path: "/ann" });
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: [made("root", "root")],
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "read", path: "/ann" },
    ],
  });
  await change("root", { addCredentials: [made("ann", "ann", { groups: ["local"] })] });
});
afterEach(async () => {
  for (const client of clients.values()) await client.close();
  clients.clear();
  await master.close();
});

test("tokens that were created with a token are listed with it and revoked with it", async () => {
  await change("ann", { addCredentials: [made("child", "ann")] });
  await change("child", { addCredentials: [made("grandchild", "ann")] });
  const { credentials } = await as("root").call(methods.access, {});
  assert.deepEqual(
    credentials.map(({ madeWith }) => madeWith),
    [undefined, "root", "ann", "child"],
  );
  await assert.rejects(change("child", { removeCredentials: ["ann"], keepCreated: true }), { code: "denied" });
  const swap = { removeCredentials: ["ann"], addCredentials: [made("escape", "ann")] };
  await assert.rejects(change("ann", swap), { code: "denied" });
  await change("grandchild", { removeCredentials: ["ann"] });
  assert.deepEqual(await ids("root"), ["root"]);
  await assert.rejects(as("grandchild").call(methods.stat, { path: "/ann" }), { code: "unauthenticated" });
});

test("a token ends if its parent expires, or is revoked by a leader that knows no lineage", async () => {
  const expiresMs = Date.now() + 3_600_000;
  await change("root", { addCredentials: [made("brief", "root", { expiresMs })] });
  await change("brief", { addCredentials: [made("child", "ann")] });
  assert.equal((await as("child").call(methods.identify, {})).expiresMs, expiresMs);
  await master.journal.propose(
    encodeCommand({ kind: "change-access", removeCredentials: ["brief"], timeMs: Date.now() }),
  );
  await assert.rejects(as("child").call(methods.identify, {}), { code: "unauthenticated", message: /created it/ });
});

test("an administrator replaces its own token, and decides whether the tokens that it created stay", async () => {
  await change("root", { addCredentials: [made("second", "root")] });
  await change("second", { removeCredentials: ["root"], keepCreated: true });
  assert.deepEqual(await ids("second"), ["ann", "second"]);
  await change("second", { addCredentials: [made("third", "root"), made("bo", "bo")] });
  await change("third", { removeCredentials: ["second"] });
  assert.deepEqual(await ids("third"), ["ann", "third"]);
  assert.equal((await as("ann").call(methods.identify, {})).caller.name, "ann");
});

for (const [what, revocation, code] of [
  ["token", { removeCredentials: ["ann"] }, "unauthenticated"],
  ["grant", { revoke: [{ to: "ann", path: "/ann" }] }, "denied"],
] satisfies [string, AccessChange, string][]) {
  test(`an idle watch and an idle event stream end when their ${what} is revoked`, async () => {
    const watch = as("ann").openStream(methods.watch, { path: "/ann" })[Symbol.asyncIterator]();
    await watch.next();
    const events = () =>
      fetch(`${master.http}/api/v1/events?path=/ann`, { headers: { authorization: "Bearer hp_ann_secret" } });
    const stream = await events();
    assert.equal(stream.status, 200);
    const ended = [assert.rejects(watch.next(), { code }), assert.rejects(stream.text())];
    await change("root", revocation);
    await Promise.all(ended);
    assert.equal((await events()).status, code === "denied" ? 403 : 401);
  });
}

test("signing out of the status page ends the session's event stream", async () => {
  const post = { method: "POST", redirect: "manual" } as const;
  const signedIn = await fetch(`${master.http}/sign-in`, { ...post, body: "token=hp_ann_secret" });
  const headers = { cookie: signedIn.headers.get("set-cookie")?.split(";")[0] ?? "" };
  const stream = await fetch(`${master.http}/api/v1/events?path=/ann`, { headers });
  assert.equal(stream.status, 200);
  await fetch(`${master.http}/sign-out`, { ...post, headers });
  assert.equal(await stream.text(), "");
});

test("any printable group or user can be granted, in the stored form", async () => {
  for (const [to, token] of [
    ["group:ML Team", "eyJ.dora.ML Team"],
    ["group:/research/vision", "eyJ.dora./research/vision"],
    ["auth0|5f7c", "eyJ.auth0|5f7c"],
  ] as const) {
    await change("root", { grant: [{ to, right: "read", path: "/ann" }] });
    assert.ok(master.namespace.policy.grants.every((grant) => isGrantee(grant.to)));
    assert.equal((await as("root").call(methods.access, {})).grants.at(-1)?.to, to);
    await as(token).call(methods.stat, { path: "/ann" });
    await change("root", { revoke: [{ to, path: "/ann" }] });
    await assert.rejects(as(token).call(methods.stat, { path: "/ann" }), { code: "denied" });
  }
  for (const to of ["group:", "group: a", "a\nb", "anonymous"]) {
    await assert.rejects(change("root", { grant: [{ to, right: "read", path: "/" }] }), { code: "invalid" }, to);
  }
});

test("an issuer's user gets nothing of a local user or group, even after their tokens are revoked", async () => {
  await change("root", { grant: [{ to: "group:local", right: "read", path: "/ann" }] });
  const check = async (): Promise<void> => {
    for (const token of ["eyJ.root", "eyJ.ann"]) {
      await assert.rejects(as(token).call(methods.stat, { path: "/ann" }), {
        code: "unauthenticated",
        message: /prefix/,
      });
    }
    await assert.rejects(as("eyJ.dora.local").call(methods.stat, { path: "/ann" }), { code: "denied" });
  };
  await check();
  await change("root", { removeCredentials: ["ann"] });
  await check();
});

test("an issuer's user keeps its name when it creates a token for itself", async () => {
  await change("root", { grant: [{ to: "dora", right: "admin", path: "/" }] });
  await change("eyJ.dora", { addCredentials: [made("own", "dora")] });
  assert.deepEqual(await ids("eyJ.dora"), ["ann", "own", "root"]);
});

test("a recovery token from another directory is answered with the leader's name", async () => {
  const lists = as("hp_recovery_a.b").openStream(methods.masters, {})[Symbol.asyncIterator]();
  assert.equal((await lists.next()).done, false, "the client can find the leader");
  await lists.return?.();
  await assert.rejects(as("hp_recovery_a.b").call(methods.access, {}), {
    code: "unauthenticated",
    message: /the leader is m1 at 127\.0\.0\.1/,
  });
});
