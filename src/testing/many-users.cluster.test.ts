import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../base/path.ts";
import { connect } from "../client/connect.ts";
import { digestHex } from "../io/hash/hash.ts";
import { masterService } from "../rpc/master-service.ts";
import { nodeToken } from "./fixtures/master.ts";
import { MemoryCluster } from "./memory/cluster.ts";

const hash = digestHex("sha256", "s");

test("adding a customer and serving its first read touch no other customer's grant or token", async (t) => {
  const cluster = await MemoryCluster.start();
  const [node, first, customer] = [
    cluster.master.connect(nodeToken),
    connect({ masters: cluster.masters, token: "hp_first_s" }),
    connect({ masters: cluster.masters, token: "hp_new_s" }),
  ];
  t.after(async () => {
    await Promise.all([node.close(), first.close(), customer.close()]);
    await cluster.close();
  });
  const add = (name: string, path = `/models/${name}`) =>
    node.call(masterService.methods.changeAccess, {
      isOn: true,
      addCredentials: [{ id: name, name, hash, within: [{ right: "admin", path: path as Path }] }],
      grant: [
        { to: name, right: "admin", path },
        { to: name, right: "load", path: "/models/base" },
      ],
    });
  await add("root", "/");
  for (const name of ["first", "other"]) await add(name);
  // The master reads a change when it next needs it, and a load makes it read those of the set-up.
  cluster.put("/models/first/w", "earlier weights", { sha256: true });
  await (await first.load("/models/first", { to: "all" })).done();
  const { index } = cluster.master.namespace.policy;
  const touched = new Set<string>();
  for (const row of [...index.grantsTo(["other"]), ...index.credentialsOf("other")]) {
    for (const [key, value] of Object.entries(row)) {
      const get = (): unknown => {
        touched.add(new Error(key).stack ?? key);
        return value;
      };
      Object.defineProperty(row, key, { get });
    }
  }
  await add("new");
  cluster.put("/models/new/w", "weights", { sha256: true });
  assert.equal((await (await customer.load("/models/new", { to: "all" })).done()).state, "succeeded");
  await using file = await customer.open("/models/new/w");
  assert.equal(Buffer.from(await file.read({ position: 0, length: 7 })).toString(), "weights");
  assert.equal((await customer.permissions.state()).grants.length, 1);
  assert.deepEqual([...touched], []);
  await node.call(masterService.methods.access, {});
  assert.notEqual(touched.size, 0, "a list of all grants does touch them");
});
