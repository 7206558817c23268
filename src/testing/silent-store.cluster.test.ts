import assert from "node:assert/strict";
import { test } from "node:test";
import { checkCluster } from "../base/status/checks.ts";
import { KiB, MiB } from "../base/units.ts";
import { waitCauseLimits } from "../master/services/wait-causes.ts";
import { workerLimits } from "../worker/limits.ts";
import { clusterWithClient } from "./fixtures/published.ts";

test("a store that accepts reads and sends nothing is named by why and doctor, until it sends", async (t) => {
  t.mock.property(waitCauseLimits as { stalledMs: number }, "stalledMs", 200);
  const limits = { origin: { ...workerLimits.origin, quietMs: 50, silenceNamedMs: 100 } };
  const { cluster, client, store } = await clusterWithClient(t, { workers: [{ limits }, { limits }] });
  const sending = Promise.withResolvers<void>();
  t.after(() => sending.resolve());
  store.inject({ operation: "read", fault: { kind: "wait", until: sending.promise } });
  const jobs = [];
  for (const [name, bytes] of Object.entries({ small: KiB, large: MiB })) {
    for (const file of ["a.onnx", "b.onnx"]) cluster.put(`/models/${name}/${file}`, Buffer.alloc(bytes, name + file));
    jobs.push(await client.load(`/models/${name}`, { to: "all" }));
  }
  for (const name of ["small", "large"]) {
    await cluster.until(`the store is named for ${name}`, async () => {
      const waits = await client.why({ path: `/models/${name}` });
      const isNamed = ({ detail = "" }) => detail.startsWith(`/models/${name}/`) && detail.includes(store.uri);
      return waits.length === 1 && waits.every((wait) => wait.cause === "origin-error" && isNamed(wait));
    });
  }
  const findings = checkCluster({ cluster: await client.cluster(), nowMs: Date.now(), waits: await client.why({}) });
  assert.ok(findings.some(({ code, message }) => code === "wait" && message.includes(store.uri)));
  sending.resolve();
  for (const job of jobs) assert.equal((await job.done()).state, "succeeded");
  assert.deepEqual(await client.why({}), []);
});
