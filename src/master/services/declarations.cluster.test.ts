import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type DeclaredSource, parseDeclaredState } from "../../base/declared-state.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { checkLoops } from "../../base/status/loops.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";
import { parseInitialToken } from "../auth/configured-access.ts";

const { methods } = masterService;
const declared = {
  mounts: [{ path: "/m", uri: "memory://test", options: { secret: "old" } }],
  grants: [{ to: "ann", right: "read", path: "/m" }],
  quotas: { chat: "40%" },
  budgets: [{ name: "eu", limit: "1kB", path: "/m" }],
};
const refusal = { kind: "error", error: new HeadpondError("denied", "wrong key") } as const;
const applied = ["/m old", "ann read", "chat 40%", "eu 1000"];

function sourceOf(document: () => unknown): DeclaredSource {
  const read = () => ({ state: parseDeclaredState(document()), digest: JSON.stringify(document()), changedMs: 0 });
  return { current: undefined, digest: undefined, read };
}

async function start(context: TestContext) {
  const master = await TestMaster.start({ virtual: true });
  context.after(() => master.close());
  let document: unknown = declared;
  const source = sourceOf(() => document);
  master.declared = source;
  await master.restart();
  const declare = (next: unknown): Promise<void> => {
    document = next;
    return master.clock.sleep(6000);
  };
  const state = async (): Promise<string[]> => {
    const { namespace, client } = master;
    const { quotas } = await client.call(methods.quotas, {});
    return [
      ...namespace.mounts().map(({ id, path }) => `${path} ${namespace.mountWithSecrets(id)?.options["secret"]}`),
      ...namespace.policy.grants.map(({ to, right }) => `${to} ${right}`),
      ...quotas.filter(({ team }) => team !== "*").map(({ team, limit }) => `${team} ${limit}`),
      ...(await client.call(methods.egressBudgets, {})).budgets.map(({ name, limit }) => `${name} ${limit}`),
    ];
  };
  const problems = async (): Promise<string> => {
    const { loops = [] } = await master.client.call(methods.clusterStatus, {});
    return checkLoops(loops)
      .flatMap((finding) => (finding.state === "problem" ? finding.message : []))
      .join();
  };
  await declare(declared);
  assert.deepEqual([await state(), await problems()], [applied, ""]);
  return { master, source, declare, state, problems };
}

test("the cluster follows the file without a restart, and keeps its mounts and what commands created", async (context) => {
  const { master, declare, state } = await start(context);
  const { version } = master.namespace;
  await declare(declared);
  assert.equal(master.namespace.version, version);
  await declare({
    mounts: [{ ...declared.mounts[0], options: { secret: "new" } }],
    grants: [{ to: "ann", right: "load", path: "/m" }],
    quotas: { chat: "50%" },
    budgets: [{ name: "eu", limit: "2kB" }],
  });
  assert.deepEqual(await state(), ["/m new", "ann load", "chat 50%", "eu 2000"]);
  const [own = assert.fail()] = parseDeclaredState({ budgets: [{ name: "own", limit: "3kB" }] }).budgets;
  await master.client.call(methods.setEgressBudget, own);
  await master.client.call(methods.setQuota, { team: "lab", limit: "10%" });
  await master.client.call(methods.changeAccess, { grant: [{ to: "bo", right: "read", path: "/" }] });
  await master.restart();
  await declare({});
  assert.deepEqual(await state(), ["/m new", "bo read", "lab 10%", "own 3000"]);
});

test("an invalid file is a problem and removes nothing, also under a new leader", async (context) => {
  const { master, source, declare, state, problems } = await start(context);
  await declare({ grant: [] });
  assert.deepEqual(await state(), applied);
  source.current = undefined;
  await master.restart();
  await declare(null);
  assert.match(await problems(), /expected a map/);
  assert.deepEqual(await state(), applied);
});

test("a mount that cannot be applied is a problem, and holds up nothing else", async (context) => {
  const { declare, state, problems } = await start(context);
  await declare({
    mounts: [
      { path: "/m", uri: "memory://other" },
      { ...declared.mounts[0], path: "/n" },
    ],
  });
  assert.match(await problems(), /mount \/m: .*only a mount's options can change/);
  assert.deepEqual(await state(), ["/m old", "/n old"]);
  await declare(declared);
  assert.equal(await problems(), "");
});

test("a master that leads again does not bring back the content of its earlier term", async (context) => {
  const { master, source, declare, state } = await start(context);
  master.declared = sourceOf(() => ({}));
  await master.restart();
  await declare("invalid");
  master.declared = source;
  await master.restart();
  await declare("invalid");
  assert.deepEqual(await state(), ["/m old"]);
});

test("an invalid file does not let the settings raise a grant that it had lowered", async (context) => {
  const { master, source, declare, state } = await start(context);
  await declare("invalid");
  source.current = undefined;
  master.configuredAccess = { grants: [{ to: "ann", right: "admin", path: parsePath("/m") }] };
  await master.restart();
  await declare("invalid");
  assert.ok((await state()).includes("ann read"));
});

test("a file without the last administrator still revokes the other grants", async (context) => {
  const { master, declare } = await start(context);
  master.configuredAccess = { grants: [], initialToken: parseInitialToken(`hp_first_${"a".repeat(32)}`) };
  await master.restart();
  await declare({ grants: [...declared.grants, { to: "admin", right: "admin", path: "/" }] });
  await declare({});
  assert.deepEqual(
    master.namespace.policy.grants.map(({ to }) => to),
    ["admin"],
  );
});

test("a master that does not know the file keeps the names of a missing mount from the Hub", async (context) => {
  const { master, source, declare } = await start(context);
  master.store.inject({ operation: "list", fault: refusal });
  await declare({ mounts: [{ path: "/models", uri: "memory://test" }] });
  await declare("invalid");
  source.current = undefined;
  await master.restart();
  await assert.rejects(master.client.call(methods.stat, { path: "/models/acme/chat" }), /declared mount \/models/);
});

test("an inner mount does not keep out an outer one whose store was down", async (context) => {
  const { master, declare, state, problems } = await start(context);
  master.store.inject({ operation: "list", times: 1, fault: refusal });
  await declare({ mounts: ["/a/b", "/a"].map((path) => ({ ...declared.mounts[0], path })) });
  await master.clock.sleep(20_000);
  assert.deepEqual([(await state()).sort(), await problems()], [["/a old", "/a/b old", "/m old"], ""]);
});

test("a store that hangs delays no new key, is a problem, and is not mounted once it has left the file", async (context) => {
  const { master, declare, state, problems } = await start(context);
  const recovery = Promise.withResolvers<void>();
  master.store.inject({ operation: "list", times: 1, fault: { kind: "wait", until: recovery.promise } });
  const mounts = [{ ...declared.mounts[0], options: { secret: "new" } }];
  await declare({ mounts: [{ path: "/a", uri: "memory://test" }, ...mounts] });
  assert.deepEqual(await state(), ["/m new"]);
  await master.clock.sleep(14_000);
  assert.match(await problems(), /mount \/a: /);
  await declare({ mounts });
  recovery.resolve();
  await declare({ mounts });
  assert.deepEqual([await state(), await problems()], [["/m new"], ""]);
});

test("no command silently makes a change that the leader would undo", async (context) => {
  const { client } = (await start(context)).master;
  const [raised = assert.fail()] = parseDeclaredState({ budgets: [{ name: "eu", limit: "3kB" }] }).budgets;
  await assert.rejects(client.call(methods.setEgressBudget, raised), /change it there/);
  await assert.rejects(client.call(methods.removeEgressBudget, { name: "eu" }), /change it there/);
  const { warning = "" } = await client.call(methods.mount, { path: "/m", uri: "memory://test", update: true });
  assert.match(warning, /change it there/);
});
