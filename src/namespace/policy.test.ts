/** The policy in the state: changes are atomic, equal on every master, and always leave an administrator. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Grant } from "../base/auth/access.ts";
import type { Path } from "../base/path.ts";
import { code, NamespaceHarness, ok } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";
import { customersLevel } from "./feature-level.ts";
import type { Policy } from "./policy.ts";

const accessLevel = 3;
const at = (text: string): Path => text as Path;
const token = (id: string, name: string, more = {}) => ({
  id,
  name,
  groups: [],
  hash: "0".repeat(64),
  madeBy: "anonymous",
  ...more,
});
const contentOf = ({ version, isOn, grants, credentials }: Policy) => ({
  version,
  isOn,
  grants,
  credentials: new Map(credentials),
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
    const before = contentOf(policy);
    await harness.crash();
    assert.deepEqual(contentOf(harness.namespace.policy), before);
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
  assert.deepEqual(contentOf(harness.namespace.policy), {
    version: 0,
    isOn: false,
    grants: [],
    credentials: new Map(),
  });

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
  assert.deepEqual([policy.grants, [...policy.credentials.keys()]], [[admin], ["one"]]);

  ok(harness.run("change-access", { removeCredentials: ["one"], addCredentials: [token("two", "root")] }));
  ok(harness.run("change-access", { isOn: false, removeCredentials: ["two"] }));
  await harness.close();
});

test("the higher limits on grants and mounts apply only from their feature level on", async () => {
  const harness = await NamespaceHarness.open("memory");
  ok(harness.run("set-feature-level", { level: customersLevel - 1 }));
  const grants = (from: number, length: number) =>
    Array.from({ length }, (_, i): Grant => ({ to: `u${from + i}`, right: "read", path: at(`/m/u${from + i}`) }));
  const mount = (i: number) =>
    harness.run("mount", {
      path: at(`/m${i}`),
      uri: `memory://m${i}`,
      options: {},
      secretOptions: [],
      readOnly: false,
    });
  ok(harness.run("change-access", { grant: grants(0, 10_000) }));
  for (let i = 0; i < 1000; i++) ok(mount(i));
  const more = () => [code(harness.run("change-access", { grant: grants(10_000, 1) })), code(mount(1000))];
  assert.deepEqual(more(), ["overloaded", "overloaded"]);
  ok(harness.run("set-feature-level", { level: customersLevel }));
  ok(harness.run("change-access", { grant: grants(10_000, 40_000) }));
  ok(mount(1000));
  assert.equal(code(harness.run("change-access", { grant: grants(50_000, 1) })), "overloaded");
  await harness.close();
});

test("noted links survive a crash, until they are forgotten", async () => {
  const harness = await NamespaceHarness.open("lmdb");
  ok(harness.run("set-feature-level", { level: customersLevel }));
  const links = [
    { path: at("/a/one"), targets: [at("/b/one")] },
    { path: reader.path, targets: [] },
  ];
  ok(harness.run("change-access", { noteLinks: links }));
  await harness.namespace.flush();
  await harness.crash();
  assert.deepEqual([...harness.namespace.policy.index.links.values()], links);
  ok(harness.run("change-access", { forgetLinks: [at("/a/one")] }));
  await harness.namespace.flush();
  await harness.crash();
  assert.deepEqual([...harness.namespace.policy.index.links.values()], links.slice(1));
  assert.deepEqual(verifyStore(harness.store), []);
  await harness.close();
});
