import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { type IssueOptions, issue, makeAuthority } from "../../io/tls/authority.ts";
import { certificatesIn, keyIdOf } from "../../io/tls/certificates.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";

const { methods } = masterService;
const clock = new PausingClock();
const authority = await makeAuthority("test", clock.wallMs(), 2);

async function certified(use: IssueOptions["use"], ...names: string[]): Promise<MutualTls> {
  const issued = await issue(authority, { names, use, nowMs: clock.wallMs(), days: 1 });
  return new MutualTls({ ca: authority.certificate, ...issued, clock });
}

const machine = (name: string) => certified("worker", name);

async function start(context: TestContext) {
  const own = await certified("master", "m1", "127.0.0.1");
  const master = await TestMaster.start({ tls: own });
  const clients: RpcClient[] = [];
  context.after(async () => {
    await Promise.all(clients.map((client) => client.close()));
    await master.close();
  });
  const connect = (tls: MutualTls): RpcClient => clients[clients.push(master.connect(undefined, tls)) - 1] as RpcClient;
  /** Returns the function that stops the worker. */
  const attach = async (id: string, host: string, tls: MutualTls) => {
    const client = connect(tls);
    const options = { id, place: `a/a/a/${host}`, data: `192.0.2.${clients.length}:7080` };
    const worker = await FakeWorker.attach({ connect: () => client }, options);
    const idle = { usedBytes: 0, capacityBytes: 1, originBytes: 0, originRate: 0, peerRate: 0, problems: [] };
    await client.call(methods.heartbeat, { workerId: worker.id, incarnation: worker.incarnation, ...idle });
    // Tells the order of two workers apart.
    await clock.sleep(2);
    return async () => {
      await worker.detach();
      await client.call(methods.serverInfo, {});
    };
  };
  const forget = async (worker: string, keepCertificate = false) =>
    (await master.client.call(methods.forgetWorker, { worker: worker as WorkerId, keepCertificate })).certificates;
  const revoke = (target: object) => master.client.call(methods.revokeCertificate, target);
  const admits = (...all: MutualTls[]) =>
    Promise.all(
      all.map((tls) =>
        connect(tls)
          .call(methods.serverInfo, {})
          .then(
            () => true,
            (error: Error) => !/the certificate of \S+ was revoked/.test(error.message) && assert.fail(error),
          ),
      ),
    );
  return { master, own, attach, forget, revoke, admits };
}

test("forgetting a worker revokes its key and no other of its name, unless the certificate is to be kept", async (t) => {
  const { attach, forget, admits } = await start(t);
  const [old, invited, spared] = [await machine("gpu-1"), await machine("gpu-1"), await machine("gpu-2")];
  await (await attach("gpu-1", "gpu-1", old))();
  await (await attach("gpu-2", "gpu-2", spared))();
  assert.equal((await forget("gpu-1"))?.revoked[0]?.name, "gpu-1");
  assert.deepEqual(await forget("gpu-2", true), { revoked: [] });
  assert.deepEqual(await admits(old, invited, spared), [false, true, true]);
});

test("a running replacement with the same id or host keeps its certificate, however often it is forgotten", async (t) => {
  const { master, attach, forget, admits } = await start(t);
  const [old, sameId] = [await machine("gpu-1.internal"), await machine("gpu-1.internal")];
  const [other, sameHost] = [await machine("gpu-2"), await machine("gpu-2")];
  await (await attach("gpu-1", "gpu-1", old))();
  await eventually("it is recorded", () => master.namespace.documents.setting("worker-certificate/gpu-1"));
  const stop = await attach("gpu-1", "gpu-1", sameId);
  await (await attach("worker-46f9188f", "gpu-2", other))();
  await attach("gpu-2", "gpu-2", sameHost);
  for (const _ of [1, 2]) assert.match((await forget("gpu-1"))?.kept ?? "", /running with a newer certificate/);
  assert.match((await forget("gpu-2"))?.kept ?? "", /has replaced worker worker-46f9188f/);
  await forget("worker-46f9188f");
  assert.deepEqual(await admits(old, sameId, other, sameHost), [false, true, false, true]);
  await stop();
  await forget("gpu-1");
  assert.deepEqual(await admits(sameId), [false]);
});

test("a certificate that pods, a master or the machine's next id use is not revoked", async (t) => {
  const { own, attach, forget, revoke, admits } = await start(t);
  const pods = await certified("worker", "headpond-worker", "headpond.ns.svc", "localhost", "127.0.0.1");
  const erased = await certified("worker", "gpu-3");
  await (await attach("node-1", "node-1", pods))();
  assert.match((await forget("node-1"))?.kept ?? "", /others may share it/);
  for (const node of ["node-2", "node-3"]) await attach(node, node, pods);
  await assert.rejects(revoke({ worker: "node-2" }), /because worker node-3 uses it/);
  await (await attach("m1", "m1", own))();
  assert.match((await forget("m1"))?.kept ?? "", /the leader uses it/);
  await assert.rejects(revoke({ certificate: own.identity().cert }), /because the leader uses it/);
  for (const id of ["worker-1", "worker-2"]) await (await attach(id, "gpu-3", erased))();
  assert.match((await forget("worker-1"))?.kept ?? "", /worker worker-2 uses it/);
  assert.deepEqual(await admits(pods, own, erased), [true, true, true]);
  await forget("worker-2");
  assert.deepEqual(await admits(erased), [false]);
});

test("a client is revoked by its name in any case, or by its file, and a mistyped worker is an error", async (t) => {
  const { revoke, admits } = await start(t);
  const person = (name: string) => certified("client", name);
  const [alice, bob, carol] = [await person("Alice"), await person("bob"), await person("carol")];
  const namesake = await machine("alice");
  await revoke({ client: " alice " });
  await revoke({ certificate: bob.identity().cert });
  await assert.rejects(revoke({ worker: "carol" }), { code: "not-found", message: /--client/ });
  await assert.rejects(revoke({ certificate: authority.certificate }), /certificate of a CA/);
  await assert.rejects(revoke({ client: " " }), { code: "invalid" });
  assert.deepEqual(await admits(alice, bob, carol, namesake), [false, false, true, true]);
});

test("a node does not connect to a server whose certificate it knows to be revoked", async (t) => {
  const { own, admits } = await start(t);
  const peer = await machine("gpu-1");
  assert.deepEqual(await admits(peer), [true]);
  const [key] = certificatesIn("its certificate", own.identity().cert).map(keyIdOf);
  peer.revoked.add([{ name: "m1", key: key ?? "", timeMs: 0 }]);
  assert.deepEqual(await admits(peer), [false]);
});
