/** The policy in the state: changes are atomic, equal on every master, and always leave an administrator. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Grant } from "../base/auth/access.ts";
import type { Path } from "../base/path.ts";
import { code, NamespaceHarness, ok } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";
import { accessLevel } from "./feature-level.ts";

const at = (text: string): Path => text as Path;
const token = (id: string, name: string, more = {}) => ({
  id,
  name,
  groups: [],
  hash: "0".repeat(64),
  madeBy: "anonymous",
  ...more,
});
const admin: Grant = { to: "root", right: "admin", path: at("/") };
const reader: Grant = { to: "ann", right: "read", path: at(`/${"deep/".repeat(700)}end`) };

for (const kind of ["memory", "lmdb"] as const) {
  test(`a policy survives crashes and restarts as it is (${kind})`, async () => {
    const harness = await NamespaceHarness.open(kind);
    ok(harness.run("set-feature-level", { level: accessLevel }));
    const { version } = ok(
      harness.run("change-access", { isOn: true, addCredentials: [token("one", "root")], grant: [admin, reader] }),
    );
    await harness.namespace.flush();
    ok(harness.run("change-access", { addCredentials: [token("two", "ann", { expiresMs: 5 })] }));
    ok(harness.run("change-access", { grant: [{ ...reader, right: "write" }] }));
    const { policy } = harness.namespace;
    assert.ok(policy.version > version);
    assert.deepEqual(policy.grants, [admin, { ...reader, right: "write" }]);
    await harness.crash();
    assert.deepEqual(harness.namespace.policy, policy);
    ok(harness.run("change-access", { removeCredentials: ["two"], revoke: [reader] }));
    assert.deepEqual(harness.namespace.policy.grants, [admin]);
    assert.deepEqual([...harness.namespace.policy.credentials.keys()], ["one"]);
    await harness.namespace.flush();
    assert.deepEqual(verifyStore(harness.store), []);
    await harness.close();
  });
}

test("a change is atomic, and cannot lock out every administrator", async () => {
  const harness = await NamespaceHarness.open("memory");
  const run = (fields: object) => code(harness.run("change-access", fields));
  assert.equal(run({ isOn: true }), "invalid", "there is no administrator yet");
  assert.equal(run({ isOn: true, grant: [admin] }), "invalid", "none who can prove it");
  assert.equal(run({ isOn: true, grant: [admin], addCredentials: [token("p", "root", { isPart: true })] }), "invalid");
  const limited = token("l", "root", { within: [{ right: "admin", path: at("/a") }] });
  assert.equal(run({ isOn: true, grant: [admin], addCredentials: [limited] }), "invalid");
  const over = token("o", "root", { expiresMs: 1 });
  assert.equal(run({ isOn: true, grant: [admin], addCredentials: [over] }), "invalid");
  assert.deepEqual(harness.namespace.policy, { version: 0, isOn: false, grants: [], credentials: new Map() });

  ok(harness.run("change-access", { isOn: true, grant: [admin], addCredentials: [token("one", "root")] }));
  const { policy } = harness.namespace;
  assert.equal(run({ removeCredentials: ["one"] }), "invalid");
  assert.equal(run({ revoke: [admin] }), "invalid");
  assert.equal(run({ grant: [{ ...admin, right: "write" }] }), "invalid");
  assert.equal(run({ grant: [reader], removeCredentials: ["none"] }), "not-found");
  assert.equal(run({ grant: [reader], addCredentials: [token("one", "ann")] }), "already-exists");
  for (const to of ["", "group:", "a b", "a\nb", "../a"])
    assert.equal(run({ grant: [{ ...reader, to }] }), "invalid", to);
  for (const name of ["everyone", "group:admins"]) assert.equal(run({ addCredentials: [token("n", name)] }), "invalid");
  assert.equal(harness.namespace.policy, policy, "nothing of a refused change is there");

  ok(harness.run("change-access", { removeCredentials: ["one"], addCredentials: [token("two", "root")] }));
  ok(harness.run("change-access", { isOn: false, removeCredentials: ["two"] }));
  await harness.close();
});
