import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { loadConfig } from "../../base/config-loader.ts";
import { rootPath } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { policyOf } from "../../testing/fixtures/access-policy.ts";
import { nodeToken, TestMaster } from "../../testing/fixtures/master.ts";
import { parseInitialToken } from "./configured-access.ts";
import { EnforcedPolicy } from "./enforced-policy.ts";

const { methods } = masterService;
const token = `hp_first_${"a".repeat(32)}`;
const initialToken = parseInitialToken(`${token}\n`);

async function start(context: TestContext) {
  const master = await TestMaster.start();
  const clients: RpcClient[] = [];
  context.after(async () => {
    await Promise.all(clients.map((client) => client.close()));
    await master.close();
  });
  const as = (presented?: string): RpcClient => {
    clients.push(master.connect(presented));
    return clients.at(-1) as RpcClient;
  };
  const restart = (grants: readonly object[], hasToken = true): Promise<void> => {
    const { config } = loadConfig({ file: { access: { grants } } });
    master.configuredAccess = { initialToken: hasToken ? initialToken : undefined, grants: config["access.grants"] };
    return master.restart();
  };
  const grants = async (): Promise<string[]> =>
    (await as(nodeToken).call(methods.access, {})).grants.map(({ to, right, path }) => `${to} ${right} ${path}`).sort();
  return { as, restart, grants };
}

test("an initial token turns access control on, and it stays on without the setting", async (context) => {
  const { as, restart } = await start(context);
  await restart([]);
  await assert.rejects(as().call(methods.mkdir, { path: "/a" }), { code: "unauthenticated" });
  await as(token).call(methods.mkdir, { path: "/a" });
  await assert.rejects(as(token).call(methods.changeAccess, { isOn: false }), /keeps access control on/);
  await restart([], false);
  await assert.rejects(as().call(methods.mkdir, { path: "/b" }), { code: "unauthenticated" });
  await as(token).call(methods.changeAccess, { isOn: false });
  await restart([]);
  await assert.rejects(as().call(methods.mkdir, { path: "/b" }), { code: "unauthenticated" });
});

test("a revoked initial token stays revoked", async (context) => {
  const { as, restart } = await start(context);
  await restart([]);
  const next = { ...parseInitialToken(`hp_next_${"b".repeat(32)}`), name: "admin" };
  await as(nodeToken).call(methods.changeAccess, { addCredentials: [next], removeCredentials: ["first"] });
  await restart([]);
  await assert.rejects(as(token).call(methods.mkdir, { path: "/a" }), /token first is not known/);
});

test("configured grants follow the setting, and other grants are left alone", async (context) => {
  const { as, restart, grants } = await start(context);
  const team = { to: "group:sso:ML Team", right: "read", path: "/models" };
  await restart([team, { to: "ann", right: "read", path: "/ann" }]);
  await as(token).call(methods.changeAccess, { grant: [{ to: "bo", right: "read", path: "/bo" }] });
  await assert.rejects(
    as(token).call(methods.changeAccess, { revoke: [{ to: team.to, path: team.path }] }),
    /group:sso:ML Team on \/models comes from access.grants/,
  );
  await restart([{ ...team, right: "load" }]);
  assert.deepEqual(await grants(), ["admin admin /", "bo read /bo", "group:sso:ML Team load /models"]);
  await restart([]);
  assert.deepEqual(await grants(), ["admin admin /", "bo read /bo"]);
});

test("until the journal says that access control is on, a master with an initial token admits only nodes", () => {
  const grants = [{ to: "everyone", right: "admin", path: rootPath } as const];
  const namespace = { policy: policyOf({ version: 0, isOn: false }, grants) };
  const policy = new EnforcedPolicy({ namespace, isRequired: true, hasCaughtUp: () => true, logger: silentLogger });
  assert.deepEqual([policy.isBehind, policy.current.isOn, policy.current.grants], [true, true, []]);
  namespace.policy = policyOf({ version: 1, isOn: true }, grants);
  assert.deepEqual([policy.isBehind, policy.current.grants], [false, grants]);
});

test("a weak token and malformed grants are refused", () => {
  assert.throws(
    () => parseInitialToken("hp_first_short"),
    (error: Error) => !error.message.includes("short"),
  );
  const grant = { to: "ann", right: "read", path: "/" };
  for (const [grants, message] of [
    [[{ ...grant, right: "all" }], /one of read, load/],
    [[{ ...grant, to: "" }], /a name, group:NAME or everyone/],
    [[{ to: "ann", right: "read" }], /\{ to, right, path \}/],
    [[grant, { ...grant, right: "load" }], /ann has two grants on \//],
  ] as const) {
    assert.throws(() => loadConfig({ file: { access: { grants } } }), message);
  }
});
