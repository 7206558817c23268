import assert from "node:assert/strict";
import { test } from "node:test";
import { blockingFindings, checkCluster } from "../../base/status/checks.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;

for (const operation of ["head", "list"] as const) {
  test(`a store's ${operation} that does not return is a problem until it does`, async (t) => {
    const master = await TestMaster.start({ virtual: true });
    const recovery = Promise.withResolvers<void>();
    t.after(() => {
      recovery.resolve();
      return master.close();
    });
    const { client, clock } = master;
    await master.mount();
    master.store.inject({ operation, times: 1, fault: { kind: "wait", until: recovery.promise } });
    const problemsAfter = async (ms: number): Promise<string> => {
      await clock.sleep(ms);
      const cluster = await client.call(methods.clusterStatus, {});
      const { mounts } = await client.call(methods.mountHealth, {});
      return JSON.stringify(blockingFindings(checkCluster({ cluster, mounts, nowMs: clock.wallMs() })));
    };
    const options = { timeoutMs: 100_000 };
    const request = Promise.allSettled([
      operation === "head"
        ? client.call(methods.stat, { path: "/m/a" }, options)
        : client.openStream(methods.list, { path: "/m" }, options)[Symbol.asyncIterator]().next(),
    ]);
    assert.equal(await problemsAfter(10_000), "[]");
    assert.match(await problemsAfter(6000), /mount-stalled.*mount \/m/);
    if (operation === "head") {
      await assert.rejects(client.call(methods.stat, { path: "/m/b" }), { code: "not-found" });
      assert.equal(await problemsAfter(1000), "[]");
      assert.match(await problemsAfter(45_000), /mount-stalled/);
    }
    recovery.resolve();
    await request;
    assert.equal(await problemsAfter(1000), "[]");
  });
}
