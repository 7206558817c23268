import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";
import { outcomeOf, sampleRequest } from "../../testing/fixtures/sample-requests.ts";

const { methods } = masterService;
const alias = { path: "/m/chat@prod", target: "/m/chat/v1", check: false };

/** Every master serves these from its own state, and none promises that it is current. */
const localMethods: readonly (keyof typeof methods)[] = [
  "access",
  "activity",
  "attachWorker",
  "audit",
  "clusterStatus",
  "heartbeat",
  "identify",
  "journalCheckpoint",
  "journalMove",
  "journalStatus",
  "journalVerify",
  "logLevel",
  "masters",
  "members",
  "modelPaths",
  "modelSummaries",
  "mountHealth",
  "nodeReport",
  "prepareDiagnostics",
  "releaseReadLeases",
  "renewCertificate",
  "reportHoldings",
  "reportLoad",
  "reportDrop",
  "secretKeys",
  "serverInfo",
  "setLogLevel",
  "watch",
  "workers",
];

/** A leader without a lease, like that of a shared journal. */
async function start(t: TestContext): Promise<TestMaster> {
  const master = await TestMaster.start({ virtual: true });
  t.after(() => master.close());
  master.memory.put("chat/v1/model.safetensors", Buffer.from("weights"));
  await master.mount();
  await master.client.call(methods.setAlias, alias);
  await master.clock.sleep(1000);
  t.mock.getter(master.journal, "mayRead", () => false);
  return master;
}

test("a leader that does not know that it was deposed neither acknowledges nor refuses any request", async (t) => {
  const { journal, client } = await start(t);
  const { commit } = await client.call(methods.revision, { path: alias.target, revision: "main" });
  const refuse = () => Promise.reject(new HeadpondError("not-leader", "deposed"));
  t.mock.method(journal, "propose", refuse);
  t.mock.method(journal, "readBarrier", refuse);
  await assert.rejects(client.call(methods.setAlias, alias), { code: "not-leader" });
  const answered: Record<string, string> = {};
  for (const [name, method] of Object.entries(methods)) {
    if (localMethods.some((local) => local === name)) continue;
    for (const path of [alias.path, alias.target, `${alias.target}@${commit}`, "/m/missing", "/missing"]) {
      const outcome = await outcomeOf(client, method, sampleRequest(method, path));
      if (!outcome.includes('"not-leader"')) answered[name] = `${path}: ${outcome.slice(0, 100)}`;
    }
  }
  assert.deepEqual(answered, {});
});

test("a reply needs one barrier, or none if the journal has decided it", async (t) => {
  const { journal, client } = await start(t);
  const { mock } = t.mock.method(journal, "readBarrier");
  await client.call(methods.create, { path: "/a" });
  await assert.rejects(client.call(methods.mkdir, { path: "/a" }), { code: "already-exists" });
  await client.call(methods.setAlias, { ...alias, path: "/m/chat@canary" });
  assert.equal(mock.callCount(), 0);
  await client.call(methods.setAlias, alias);
  await client.call(methods.aliases, {});
  assert.equal(mock.callCount(), 2);
});

test("a write whose outcome is unknown is not reported as refused", async (t) => {
  const { journal, client } = await start(t);
  t.mock.method(journal, "propose", () => Promise.reject(new HeadpondError("unknown-outcome", "deposed")));
  t.mock.method(journal, "readBarrier", () => Promise.reject(new HeadpondError("not-leader", "deposed")));
  await assert.rejects(client.call(methods.create, { path: "/a" }), { code: "unknown-outcome" });
});
