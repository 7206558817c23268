import assert from "node:assert/strict";
import { test } from "node:test";
import { digestHex } from "../io/hash/hash.ts";
import { masterService } from "../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../testing/fixtures/master.ts";

const { methods } = masterService;

test("an open cluster reports it in its status and on its page, until access control is on", async () => {
  const master = await TestMaster.start({ isOpen: true });
  try {
    const warnings = async () => (await master.client.call(methods.clusterStatus, {})).warnings;
    assert.equal(await warnings(), undefined, "on loopback");
    // The documentation network (RFC 5737), which nothing connects to.
    const worker = await FakeWorker.attach(master, { id: "w1", data: "192.0.2.1:7080" });
    assert.match((await warnings())?.join() ?? "", /CLUSTER IS OPEN/);
    assert.match(await (await fetch(master.http)).text(), /Warning<\/span><span>Open ports: THIS CLUSTER IS OPEN/);
    await worker.close();
    await master.client.call(methods.changeAccess, {
      isOn: true,
      addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "secret") }],
      grant: [{ to: "root", right: "admin", path: "/" }],
    });
    const root = master.connect("hp_root_secret");
    const { warnings: reported } = await root.call(methods.clusterStatus, {});
    await root.close();
    assert.match(reported?.join() ?? "", /PLAIN TEXT/);
  } finally {
    await master.close();
  }
});
