/** A master's audit log and caller rate limits. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;

async function withCallers(master: TestMaster): Promise<void> {
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "alice"].map((name) => ({ id: name, name, hash: digestHex("sha256", "secret") })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "alice", right: "write", path: "/a" },
    ],
  });
}

test("changes, refusals and opened files are recorded with their caller, and secrets are not", async () => {
  const master = await TestMaster.start();
  const [root, alice] = [master.connect("hp_root_secret"), master.connect("hp_alice_secret")];
  try {
    await master.client.call(methods.mkdir, { path: "/before" });
    await withCallers(master);
    await alice.call(methods.create, { path: "/a/file", recursive: true });
    for (let i = 0; i < 3; i++) await alice.call(methods.open, { path: "/a/file" });
    await alice.call(methods.stat, { path: "/a/file" });
    await alice.call(methods.rename, { from: "/a/file", to: "/a/other" });
    await assert.rejects(alice.call(methods.remove, { path: "/b" }), { code: "denied" });
    await assert.rejects(alice.call(methods.remove, { path: "/a/none" }), { code: "not-found" });
    await assert.rejects(alice.call(methods.audit, { limit: 1 }), { code: "denied" });
    await assert.rejects(master.client.call(methods.stat, { path: "/a" }), { code: "unauthenticated" });
    const mount = { path: "/m", uri: "memory://a", options: { secret: "wJalrXUtnFEMI" } };
    await root.call(methods.mount, mount);
    await root.call(methods.changeAccess, { grant: [{ to: "bob", right: "read", path: "/a" }] });
    await root.call(methods.setQuota, { team: "chat", limit: "Unlimited" });
    await root.call(methods.setQuota, { team: "chat" });
    const { entries } = await root.call(methods.audit, { limit: 100 });
    assert.deepEqual(
      entries.map(({ caller, action, target, outcome }) => `${caller} ${action} ${target}: ${outcome}`),
      [
        "alice create /a/file: ok",
        "alice open /a/file: ok",
        "alice rename /a/file -> /a/other: ok",
        "alice remove /b: denied",
        "alice remove /a/none: not-found",
        "alice audit : denied",
        "anonymous stat /a: unauthenticated",
        "root mount /m: ok",
        "root changeAccess grant bob read /a: ok",
        "root setQuota chat Unlimited: ok",
        "root setQuota chat removed: ok",
      ],
    );
    assert.ok(entries.every(({ from, door }) => /^127\.0\.0\.1:\d+$/.test(from) && door === "master"));
    assert.doesNotMatch(JSON.stringify(entries), /wJalr|secret/);
    const { entries: refused } = await root.call(methods.audit, { limit: 100, refused: true, caller: "alice" });
    const newest = (limit: number) => root.call(methods.audit, { limit, refused: true, caller: "alice" });
    assert.deepEqual(await newest(1), { entries: refused.slice(-1), isTruncated: true });
    assert.deepEqual(await newest(refused.length), { entries: refused });
    assert.equal(refused.length, 2);
  } finally {
    await alice.close();
    await root.close();
    await master.close();
  }
});

test("a caller over its rate limit gets a retry time, and others are served", async () => {
  const master = await TestMaster.start({ requestsPerSecond: 1 });
  const [root, alice] = [master.connect("hp_root_secret"), master.connect("hp_alice_secret")];
  try {
    await withCallers(master);
    const asked = await Promise.allSettled(
      Array.from({ length: 50 }, () => alice.call(methods.open, { path: "/a/none" })),
    );
    const reasons = asked.map((outcome) => (outcome.status === "rejected" ? (outcome.reason as unknown) : undefined));
    const late = reasons.filter((reason) => isHeadpondError(reason, "overloaded"));
    assert.ok(late.length >= 40, `${late.length} of 50`);
    assert.ok(Number(late[0]?.details?.["retryAfterMs"]) > 0 && late[0]?.retryable === true);
    assert.equal((await root.call(methods.stat, { path: "/" })).status.path, "/");
  } finally {
    await alice.close();
    await root.close();
    await master.close();
  }
});
