import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import type { Place } from "../../base/place.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { type IssueOptions, issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { nodeToken, TestMaster } from "../../testing/fixtures/master.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { limitWorkerCertificates } from "./worker-certificates.ts";

const { methods } = masterService;
const clock = new PausingClock();
const authority = await makeAuthority("test", clock.wallMs(), 2);
const hub = { ...hubSettingsDefault, endpoint: "https://hub.example", tokenFile: "/etc/hub-token" };
const denied = { code: "denied", message: /gpu-1 has a worker certificate/ };

async function certified(name: string, use: IssueOptions["use"]): Promise<MutualTls> {
  const issued = await issue(authority, { names: [name, "127.0.0.1"], use, nowMs: clock.wallMs(), days: 1 });
  return new MutualTls({ ca: authority.certificate, ...issued, clock });
}

async function start(context: TestContext) {
  const master = await TestMaster.start({ tls: await certified("m1", "master"), hub });
  const clients: RpcClient[] = [];
  context.after(async () => {
    await Promise.all(clients.map((client) => client.close()));
    await master.close();
  });
  const as = async (name: string, use: IssueOptions["use"], token?: string): Promise<RpcClient> => {
    const client = master.connect(token, await certified(name, use));
    clients.push(client);
    return client;
  };
  return { master, as };
}

test("of all RPC methods, a worker certificate may call exactly these", () => {
  const names = Object.keys(methods);
  const handlers = Object.fromEntries(
    names.map((name) => [name, () => "called"]),
  ) as unknown as Handlers<MasterMethods>;
  const limited = limitWorkerCertificates(handlers, {
    access: { policy: { isOn: false } as never, isNode: () => true },
    registry: { get: () => undefined },
    hub,
    masters: () => [],
  }) as unknown as Record<string, (request: object, context: Partial<RequestContext>) => string>;
  const callable = (certificate: RequestContext["certificate"]): string[] =>
    names.filter((name) => {
      try {
        return limited[name]?.({ address: {} }, { certificate }) === "called";
      } catch (error) {
        assert.equal(toHeadpondError(error).code, "denied", name);
        return false;
      }
    });
  const expected = `
    attachWorker reportHoldings heartbeat reportLoad reportDrop
    leaseOrigins copiers keepers reportEgress workerChanges describe
    readLeaseRecalls releaseReadLeases estimate mayFollowLink manifestEntries checkManifest
    holders signpost masters members renewCertificate identify openSession keepSession closeSession stat list mounts
    watch sync open location workers authorize confirm revision models aliases create complete abandon beginWrite
    renewWrite commitWrite abortWrite mkdir symlink remove setAttributes clusterStatus journalStatus serverInfo drains versions
    planLoad load jobs job watchJob leases prepareLease ttl rename persist admitLease admitSite admitRelayPass rollouts
    reportEngine reportStart awaitAlias`;
  assert.deepEqual(
    callable({ name: "gpu", isNode: true, limitedTo: "worker" }).sort(),
    expected.trim().split(/\s+/).sort(),
  );
  assert.deepEqual(callable({ name: "old", isNode: true }), names);
});

test("a worker certificate may ask why a load waits on its own worker only", () => {
  const handlers = { attachWorker: () => {}, why: () => "called" } as unknown as Handlers<MasterMethods>;
  const { attachWorker, why } = limitWorkerCertificates(handlers, {
    access: { policy: { isOn: false } as never, isNode: () => true },
    registry: { get: () => undefined },
    hub,
    masters: () => [],
  }) as unknown as Record<"attachWorker" | "why", (request: object, context: Partial<RequestContext>) => string>;
  const as = (name: string) => ({ certificate: { name, isNode: true, limitedTo: "worker" } }) as const;
  attachWorker({ address: { id: "w1" } }, as("gpu-1"));
  attachWorker({ address: { id: "w2" } }, as("gpu-2"));
  assert.equal(why({ job: 1, worker: "w1" }, as("gpu-1")), "called");
  for (const request of [{ job: 1, worker: "w2" }, { job: 1 }, { worker: "w1" }, {}]) {
    assert.throws(() => why(request, as("gpu-1")), denied);
  }
});

test("a worker certificate has no admin permission, with access control on or off, unless a user adds a token", async (context) => {
  const { master, as } = await start(context);
  const refusesAdministration = async (client: RpcClient): Promise<void> => {
    await client.call(methods.mkdir, { path: "/data", recursive: true });
    await assert.rejects(client.call(methods.secretKeys, { step: "report" }), denied);
    await assert.rejects(client.call(methods.changeAccess, { isOn: false }), denied);
    await assert.rejects(client.call(methods.removeMember, { id: "m1" }), {
      message: /on a master \(m1 at 127\.0\.0\.1:\d+/,
    });
    await assert.rejects(client.openStream(methods.journalBackup, {})[Symbol.asyncIterator]().next(), denied);
  };
  await refusesAdministration(await as("gpu-1", "worker"));
  await refusesAdministration(await as("gpu-1", "worker", "hp_root_secret"));
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "secret") }],
    grant: [{ to: "root", right: "admin", path: "/" }],
  });
  await refusesAdministration(await as("gpu-1", "worker"));
  await refusesAdministration(await as("gpu-1", "worker", nodeToken));
  await assert.rejects((await as("gpu-1", "worker", "hp_root_guess")).call(methods.access, {}), {
    code: "unauthenticated",
  });
  await (await as("gpu-1", "worker", "hp_root_secret")).call(methods.access, {});
  await (await as("old", "master")).call(methods.access, {});
});

test("a worker certificate mounts only the Hub, and cannot have the master send a file elsewhere", async (context) => {
  const worker = await (await start(context)).as("gpu-1", "worker");
  const options = { sync: "1m", endpoint: hub.endpoint, token: `file:${hub.tokenFile}` };
  const mirror = { path: "/hub", uri: "hf://", readOnly: true, options };
  for (const change of [
    { uri: "memory://other" },
    { replaces: true },
    { path: "/models" },
    { options: { ...options, token: "file:/var/lib/headpond/master/secrets.key" } },
    { options: { ...options, endpoint: "https://other.example" } },
    { options: { ...options, other: "option" } },
  ]) {
    await assert.rejects(worker.call(methods.mount, { ...mirror, ...change }), denied);
  }
  assert.equal((await worker.call(methods.mount, mirror)).uri, "hf://");
});

test("a worker certificate cannot speak for another machine's worker, even a lost one", async (context) => {
  const { master, as } = await start(context);
  const id = "w2" as WorkerId;
  const address = { id, place: "a/b/c/d" as Place, data: "127.0.0.1:1", http: "127.0.0.1:2", gateways: {} };
  const attach = (client: RpcClient): Promise<unknown> => {
    const request = { address, incarnation: "incarnation-1", version: "test", capacityBytes: 1 };
    return client.openStream(methods.attachWorker, request)[Symbol.asyncIterator]().next();
  };
  const [owner, other] = [await as("gpu-2", "worker"), await as("gpu-1", "worker")];
  await attach(owner);
  const refusal = { code: "denied", message: /gpu-1 may not speak for worker w2, which belongs to gpu-2/ };
  await assert.rejects(attach(other), refusal);
  await owner.close();
  while ((await master.client.call(methods.clusterStatus, {})).workers[0]?.state !== "lost") await clock.sleep(20);
  await assert.rejects(attach(other), refusal);
  await attach(await as("gpu-2", "worker"));
});

test("no client accepts a worker certificate from a master's port", async (context) => {
  const impostor = await TestMaster.start({ tls: await certified("gpu-1", "worker") });
  context.after(() => impostor.close());
  await assert.rejects(impostor.client.call(methods.members, {}), {
    code: "unauthenticated",
    message: /cannot act as a master/,
  });
});
