/** The permission that each RPC method of masters and workers requires. A method without a row fails the test. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { Path } from "../base/path.ts";
import { digestHex } from "../io/hash/hash.ts";
import { silentLogger } from "../io/logger.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { Requester } from "../master/auth/access.ts";
import type { AnyRule } from "../master/auth/rules/rule.ts";
import { rules } from "../master/auth/rules/rules.ts";
import { RpcClient } from "../rpc/client.ts";
import { type MasterMethods, masterService } from "../rpc/master-service.ts";
import type { AnyMethod } from "../rpc/method.ts";
import { type WorkerMethods, workerService } from "../rpc/worker-service.ts";
import { nodeToken } from "./fixtures/master.ts";
import { outcomeOf, sampleRequest } from "./fixtures/sample-requests.ts";
import { MemoryCluster } from "./memory/cluster.ts";

/** Each caller may call its own methods and those above. `member` administers another team's directory. */
const masterMethods = {
  stranger: "identify masters admitSite",
  member: `openSession keepSession closeSession mounts describe workers modelPaths modelSummaries activity mountHealth jobs
    drains leases revokeLease kubernetesStatus aliases rollouts versions policies removePolicy clusterStatus journalStatus
    members serverInfo access changeAccess egressBudgets prices quotas siteReports sites followHome reportSite announceSite
    checkRelayPass unknownPaths`,
  read: `storedObject checkChain stat list watch open checkManifest location authorize confirm revision persist why job
    watchJob models prepareLease reportEngine reportStart awaitAlias egress sharingScopes remainingCopies`,
  load: "pin replicas sync planLoad estimate load free cancelJob retryJob",
  write: `create complete abandon beginWrite renewWrite copyWrite commitWrite abortWrite mkdir symlink remove rename
    setAttributes ttl planPrune pruneVersions`,
  admin: "setAlias removeAlias changeRollout setPolicy planPolicies",
  root: `mount unmount drain forgetWorker prepareBench reportKubernetes reportWorkloads workloadRecords changeWorkloadRecords
    logLevel setLogLevel nodeReport prepareDiagnostics journalCheckpoint journalVerify journalMove journalBackup addMember
    promoteMember removeMember transferLeadership raiseFeatureLevel audit secretKeys hooks setHook testHook setEgressBudget
    removeEgressBudget changePrices setQuota inviteSite revokeSite configureSite joinHome leaveHome revokeCertificate
    revokedCertificates`,
  node: `readLeaseRecalls releaseReadLeases manifestEntries holders renewCertificate lookAtStores admitLease attachWorker
    reportHoldings heartbeat leaseOrigins reportEgress copiers keepers signpost reportLoad reportDrop
    workerChanges admitRelayPass
    mayFollowLink`,
};

/** By the ticket that a client needs. */
const workerMethods = {
  leaseKey: "renewLease releaseLease makeLeaseEvictable",
  read: "read",
  lease: "acquireLease leaseVersion awaitExport",
  earlierStart: "leaseWithoutMasters",
  bench: "benchInspect benchDisks benchLink benchOrigin",
  diagnose: "logLevel nodeReport",
  debug: "setLogLevel",
  node: "free verify stageCopy",
};

const { methods } = masterService;
const model = "/models/a/chat" as Path;
const callers = Object.keys(masterMethods);
const clients = new Map<string, RpcClient>();
let cluster: MemoryCluster;

const as = (caller: string) => clients.get(caller) as RpcClient;
const rowsOf = (table: Record<string, string>) =>
  Object.entries(table).flatMap(([needs, names]) => names.split(/\s+/).map((name) => ({ name, needs })));
const isRefused = async (client: RpcClient, method: AnyMethod, request: unknown) =>
  /^\{"code":"(denied|unauthenticated)"/.test(await outcomeOf(client, method, request));

before(async () => {
  cluster = await MemoryCluster.start();
  cluster.put(`${model}/model.safetensors`, "weights");
  await cluster.master.client.call(methods.load, { path: model, to: "all" });
  await cluster.master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: callers.map((name) => ({ id: name, name, hash: digestHex("sha256", "s") })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "member", right: "admin", path: "/models/b" },
      ...(["read", "load", "write", "admin"] as const).map((right) => ({ to: right, right, path: "/models/a" })),
    ],
  });
  for (const name of callers) clients.set(name, cluster.master.connect(`hp_${name}_s`));
  await cluster.until("the worker enforces access control", () => cluster.workers[0]?.worker.access.isOn === true);
});
after(async () => {
  for (const client of clients.values()) await client.close();
  await cluster.close();
});

test("every method of masters and workers has one row", () => {
  const namesIn = (table: Record<string, string>) => rowsOf(table).map(({ name }) => name);
  assert.deepEqual(namesIn(masterMethods).sort(), Object.keys(methods).sort());
  assert.deepEqual(namesIn(workerMethods).sort(), Object.keys(workerService.methods).sort());
});

test("a master refuses each method to callers with less than its permission, and its rule admits the others", async () => {
  const where = { inode: () => model, job: () => model, owners: { owns: () => true } };
  for (const { name, needs } of rowsOf(masterMethods)) {
    const method = methods[name as keyof MasterMethods];
    const sample = sampleRequest(method, name.endsWith("Alias") ? `${model}@prod` : model) as object;
    const request = name === "attachWorker" ? { ...sample } : sample;
    for (const [rank, caller] of callers.entries()) {
      const isAllowed = rank >= callers.indexOf(needs);
      // Admitted calls are not sent, because some would take the cluster apart.
      const requester = new Requester(
        { name: caller, groups: [], isPart: caller === "node" },
        cluster.master.namespace.policy,
      );
      const rule = rules[name as keyof MasterMethods] as AnyRule;
      assert.equal(rule.allows(requester, request, where), isAllowed, `${caller}: ${name}`);
      if (!isAllowed) assert.ok(await isRefused(as(caller), method, request), `${caller}: ${name}`);
    }
  }
});

test("a worker admits to each method only nodes, and clients with the ticket for it", async () => {
  const { worker } = cluster.workers[0] ?? assert.fail();
  const root = as("root");
  const opened = await root.call(methods.open, { path: `${model}/model.safetensors` });
  const replies: Record<string, { ticket?: string }> = {
    none: {},
    read: opened,
    lease: await root.call(methods.prepareLease, { path: model, worker: worker.id, isPermanent: false }),
    bench: await root.call(methods.prepareBench, {}),
    diagnose: await root.call(methods.prepareDiagnostics, {}),
    debug: await root.call(methods.prepareDiagnostics, { level: "debug" }),
  };
  const connect = (token: string) => {
    const self = { software: "test", role: "client", name: "test", token };
    const parts = { network: new TcpNetwork(), clock: cluster.master.clock, logger: silentLogger };
    clients.set(token, new RpcClient({ ...parts, address: worker.dataAddress, service: workerService, self }));
    return as(token);
  };
  const [client, node] = [connect("hp_root_s"), connect(nodeToken)];
  for (const { name, needs } of rowsOf(workerMethods)) {
    const method = workerService.methods[name as keyof WorkerMethods];
    // The samples name another worker, so an admitted measurement does not run.
    const sample = {
      ...(sampleRequest(method, model) as object),
      ...(needs === "debug" && { level: needs }),
      ...(needs === "read" && { id: opened.file.id }),
    };
    for (const [shown, { ticket }] of Object.entries(replies)) {
      const request = ticket !== undefined && needs in replies ? { ...sample, ticket } : sample;
      assert.equal(
        await isRefused(client, method, request),
        needs !== "leaseKey" && needs !== shown,
        `${shown}: ${name}`,
      );
    }
    assert.equal(await isRefused(node, method, sample), false, `node: ${name}`);
  }
});
