/** Permissions for switching aliases and setting policies. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const denied = { code: "denied" };

test("a policy needs permission on all that it can match, and an alias on its model and target; both are audited", async () => {
  const master = await TestMaster.start();
  const made = (name: string) => ({ id: name, name, hash: digestHex("sha256", `secret-${name}`) });
  const [root, ann] = ["root", "ann"].map((name) => master.connect(`hp_${name}_secret-${name}`));
  assert.ok(root !== undefined && ann !== undefined);
  try {
    for (const path of ["ann/chat/v1", "bo/chat/v1"]) master.memory.put(`${path}/model.safetensors`, new Uint8Array(9));
    await master.mount({ sync: "always" });
    await master.client.call(methods.changeAccess, {
      isOn: true,
      addCredentials: [made("root"), made("ann")],
      grant: [
        { to: "root", right: "admin", path: "/" },
        { to: "ann", right: "admin", path: "/m/ann" },
      ],
    });
    await ann.call(methods.setPolicy, { name: "ann", match: ["/m/ann/*"], to: "1" });
    await root.call(methods.setPolicy, { name: "all", match: ["/m/*"], to: "1" });
    await assert.rejects(ann.call(methods.setPolicy, { name: "more", match: ["/m/ann/*", "/m/b*"] }), denied);
    await assert.rejects(ann.call(methods.setPolicy, { name: "all", match: ["/m/ann/chat"] }), denied);
    await assert.rejects(ann.call(methods.removePolicy, { name: "all" }), denied);
    await assert.rejects(ann.call(methods.planPolicies, {}), denied);
    const { policies } = await ann.call(methods.policies, {});
    assert.deepEqual(
      policies.map(({ name, changedBy }) => [name, changedBy]),
      [["ann", "ann"]],
    );
    const prod = "/m/ann/chat@prod";
    await ann.call(methods.setAlias, { path: prod, target: "/m/ann/chat/v1" });
    await assert.rejects(ann.call(methods.setAlias, { path: prod, target: "/m/bo/chat/v1" }), denied);
    await assert.rejects(ann.call(methods.setAlias, { path: "/m/bo/chat@prod", target: "/m/ann/chat/v1" }), denied);
    await root.call(methods.setAlias, { path: prod, target: "/m/bo/chat/v1" });
    await assert.rejects(ann.call(methods.open, { path: `${prod}/model.safetensors` }), denied);
    const { entries } = await root.call(methods.audit, { caller: "ann", action: "setAlias", limit: 10 });
    assert.deepEqual(
      entries.map(({ target, allowed }) => [target, allowed]),
      [
        [`${prod} -> /m/ann/chat/v1`, true],
        [`${prod} -> /m/bo/chat/v1`, false],
        ["/m/bo/chat@prod -> /m/ann/chat/v1", false],
      ],
    );
    // She may read the alias, but not its target.
    await assert.rejects(ann.call(methods.setAlias, { path: "/m/ann/chat@mine", target: prod }), denied);
    const load = { path: "/m/ann/chat/v1", to: "all" };
    await ann.call(methods.planLoad, { ...load, base: "/m/ann/chat/v0" });
    for (const base of ["/m/bo/chat/v1", prod]) {
      await assert.rejects(ann.call(methods.planLoad, { ...load, base }), denied);
      await assert.rejects(ann.call(methods.estimate, { ...load, base }), denied);
      await assert.rejects(ann.call(methods.load, { ...load, base }), denied);
    }
    await assert.rejects(ann.call(methods.removePolicy, { name: "none" }), /there are ann$/);
    const budget = {
      from: "*",
      to: "*",
      per: "month",
      unit: "bytes",
      limit: 9,
      hard: false,
      readers: "continue",
    } as const;
    for (const path of ["/m", "/m/ann"] as Path[]) {
      await root.call(methods.setEgressBudget, { ...budget, name: path.slice(-3).replace("/", ""), path });
    }
    const { budgets } = await ann.call(methods.egressBudgets, {});
    assert.deepEqual(
      budgets.map(({ path }) => path),
      ["/m/ann"],
    );
  } finally {
    await Promise.all([root.close(), ann.close()]);
    await master.close();
  }
});
