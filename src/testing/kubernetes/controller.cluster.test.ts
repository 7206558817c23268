/** The controller against a real master with fake workers, and Kubernetes objects in memory. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { V1Node } from "@kubernetes/client-node";
import { formatAddress } from "../../base/address.ts";
import type { Right } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { checkLabels } from "../../base/labels.ts";
import { policyNamePattern } from "../../base/models/policies.ts";
import type { WorkloadReport } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import { checkCluster, worstFindings } from "../../base/status/checks.ts";
import { connect } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import {
  type CachedModel,
  type CachedModelSpec,
  nodeLabelOf,
  policyNameOf,
  policyOf,
} from "../../kubernetes/controller/cached-model.ts";
import { type ControlledObjects, Controller } from "../../kubernetes/controller/controller.ts";
import { ControllerMetrics } from "../../kubernetes/controller/metrics.ts";
import { nameOf, startupTaint } from "../../kubernetes/controller/nodes.ts";
import { WorkloadFollower } from "../../kubernetes/following/follower.ts";
import { FollowingMetrics } from "../../kubernetes/following/metrics.ts";
import { WorkloadNames } from "../../kubernetes/following/names.ts";
import { eventually, FakeWorker, type FakeWorkerOptions, nodeToken, TestMaster } from "../fixtures/master.ts";
import { MemoryWorkloads } from "./memory-workloads.ts";
import { crashLoop, podOf, type Volumes, workloadOf } from "./workload-objects.ts";

const otherTaint = "startup-taint.cluster-autoscaler.kubernetes.io/headpond";

const rootToken = "hp_root_secret";
const team = "group:pod:system:serviceaccounts:team";
const limits = {
  settleMs: 10,
  jobs: { tickMs: 10 },
  replication: { intervalMs: 10, healAfterMs: 20 },
  publishing: { quietMs: 10, retryMs: 20 },
  workers: { lossTimeoutMs: 100 },
};

function resourceOf(name: string, spec: Partial<CachedModelSpec> = {}, generation = 1): CachedModel {
  return { metadata: { name, namespace: "team", uid: name, generation }, spec: { model: "/m/chat", ...spec } };
}

class MemoryObjects extends MemoryWorkloads implements ControlledObjects {
  cachedModels: CachedModel[] | undefined = [];
  nodes: V1Node[] = [];
  isDriverRegistered = true;

  writeStatus: ControlledObjects["writeStatus"] = async (resource, status) => {
    this.writes++;
    this.cachedModels = this.cachedModels?.map((each) => (each === resource ? { ...each, status } : each));
  };
  patchLabels: ControlledObjects["patchLabels"] = async ({ metadata = {} }, patch) => {
    this.writes++;
    const entries = Object.entries({ ...metadata.labels, ...patch });
    metadata.labels = Object.fromEntries(entries.filter((entry): entry is [string, string] => entry[1] !== null));
  };
  removeStartupTaint: ControlledObjects["removeStartupTaint"] = async (node) => {
    node.spec = {};
  };
  hasDriver = async (): Promise<boolean> => this.isDriverRegistered;
}

async function start(context: TestContext) {
  const master = await TestMaster.start({ limits });
  for (const name of ["chat/v1", "secret/v1"])
    master.memory.put(`${name}/model.safetensors`, Buffer.from(name.padEnd(100)));
  await master.mount({ sync: "20ms" });
  const client = connect({ masters: formatAddress(master.master.rpcAddress), token: nodeToken });
  const grant = (right: Right) => client.permissions.change({ grant: [{ to: team, right, path: "/m/chat" }] });
  await client.permissions.change({
    isOn: true,
    addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "secret") }],
    grant: [{ to: "root", right: "admin", path: "/" }],
  });
  await grant("load");
  const objects = new MemoryObjects();
  const stopping = new AbortController();
  const workers: FakeWorker[] = [];
  context.after(async () => {
    stopping.abort();
    await Promise.all([client.close(), ...workers.map((worker) => worker.close())]);
    await master.close();
  });
  const shared = { objects, client, clock: master.clock, logger: silentLogger, signal: stopping.signal };
  const createFollower = () =>
    new WorkloadFollower({ ...shared, followsAliases: true, metrics: new FollowingMetrics(new Metrics()) });
  const follower = createFollower();
  const create = (startupTimeoutMs = 600_000) => {
    const metrics = new ControllerMetrics(new Metrics());
    return new Controller({ follower, startupTimeoutMs, startupTaints: [otherTaint], metrics, ...shared });
  };
  const controller = create();
  const reconcile = () => follower.reconcile().then(() => controller.reconcile());
  const pass = async (): Promise<void> => assert.equal(await reconcile(), undefined);
  const until = <T>(what: string, check: () => T | Promise<T>) => eventually(what, () => pass().then(check));
  return {
    ...{ master, client, objects, controller, create, createFollower, reconcile, grant, pass, until },
    addNode: async (id: string, options: Partial<FakeWorkerOptions> = {}, taint?: string) => {
      const taints = taint === undefined ? [] : [{ key: startupTaint, value: taint, effect: "NoSchedule" }];
      objects.nodes.push({ metadata: { name: id, uid: id, labels: {} }, spec: { taints } });
      const worker = await FakeWorker.attach(master, { id, ...options });
      workers.push(worker);
      return worker;
    },
    /** Waits for a reason of the conditions, and returns the status. */
    reaches: (name: string, reason: string) =>
      eventually(`${name} is ${reason}`, async () => {
        await pass();
        const { status, metadata } = objects.cachedModels?.find((each) => each.metadata.name === name) ?? {};
        const isCurrent = status?.observedGeneration === metadata?.generation;
        return isCurrent && status?.conditions[0]?.reason === reason ? status : undefined;
      }),
    policies: async () => (await client.policies.list()).map(({ name }) => name).join(),
    labelled: (name: string) =>
      objects.nodes
        .filter(({ metadata }) => metadata?.labels?.[`model.headpond.dev/team.${name}`] === "ready")
        .map(nameOf),
  };
}

function gate() {
  const { promise, resolve: open } = Promise.withResolvers<void>();
  return { open, onLoad: () => promise.then(() => ({ ok: true })) };
}

test("a resource is loaded onto its nodes, reports its progress, labels them, and then causes no writes", async (context) => {
  const { objects, addNode, reaches, labelled, pass, until, policies } = await start(context);
  const [labels, slow] = [{ gpu: "H100" }, gate()];
  await Promise.all([addNode("a", { labels }), addNode("b", { labels, ...slow }), addNode("c")]);
  objects.cachedModels = [resourceOf("chat", { nodeSelector: labels })];
  await until("a is labelled", () => labelled("chat").join() === "a");
  // A new generation is written at once.
  objects.cachedModels = [resourceOf("chat", { nodeSelector: labels }, 2)];
  const { nodes, progress, sizeBytes, pendingNodes, conditions } = await reaches("chat", "Loading");
  assert.deepEqual([nodes, progress, sizeBytes, pendingNodes], ["1/2", "50%", 100, [{ name: "b", percent: 0 }]]);
  assert.deepEqual(
    conditions.map(({ type, status }) => `${type}=${status}`),
    ["Ready=False", "Progressing=True", "Degraded=False"],
  );
  slow.open();
  assert.equal((await reaches("chat", "Cached")).path, "/m/chat/v1");
  assert.deepEqual(labelled("chat"), ["a", "b"]);
  const { writes } = objects;
  await pass();
  assert.equal(objects.writes, writes);

  objects.cachedModels = [];
  await pass();
  assert.deepEqual([await policies(), labelled("chat")], ["", []]);
});

test("grants are checked in every pass, and a refusal does not say whether the model exists", async (context) => {
  const { client, objects, addNode, reaches, grant, policies } = await start(context);
  await addNode("a");
  objects.cachedModels = [
    resourceOf("chat"),
    resourceOf("alias", { alias: "prod" }),
    ...["secret", "absent"].map((name) => resourceOf(name, { model: `/m/${name}` })),
    resourceOf("parent", { model: "/m" }),
  ];
  const message = async (name: string) => (await reaches(name, "Forbidden")).conditions[0]?.message ?? "";
  assert.equal((await message("secret")).replaceAll("secret", "absent"), await message("absent"));
  assert.match(
    await message("parent"),
    /serviceaccount:team:default may not load \/m: it needs the right load on \/m /,
  );
  assert.match(await message("alias"), /needs the right admin/);
  await reaches("chat", "Cached");
  assert.equal(await policies(), "k8s.team.chat");
  await grant("admin");
  await reaches("alias", "Cached");
  assert.equal((await client.aliases.list())[0]?.target.path, "/m/chat/v1");

  await client.aliases.set("/m/chat@other", "/m/secret/v1");
  objects.cachedModels.push(resourceOf("detour", { model: "/m/chat@other" }));
  await reaches("detour", "Forbidden");
  await grant("read");
  await reaches("chat", "Forbidden");
  assert.equal(await policies(), "");
});

test("a restart, an unknown list and a bad edit release nothing, and other policies are left alone", async (context) => {
  const { client, objects, create, addNode, reaches, labelled, policies } = await start(context);
  await addNode("a");
  await client.policies.set("k8s.team.taken", { match: ["/m/secret"] });
  objects.cachedModels = [resourceOf("chat"), resourceOf("taken")];
  await reaches("taken", "Conflict");
  await reaches("chat", "Cached");
  const [resources, restarted] = [objects.cachedModels, create()];
  objects.cachedModels = undefined;
  await restarted.reconcile();
  objects.cachedModels = resources;
  await restarted.reconcile();
  assert.deepEqual(labelled("chat"), ["a"]);
  objects.cachedModels = [resourceOf("chat", { nodeSelector: { gpu: "a,3" } }, 2)];
  await reaches("chat", "InvalidSpec");
  assert.equal(await policies(), "k8s.team.chat,k8s.team.taken");
});

test("the status names a missing model, missing nodes, missing space and a failing node", async (context) => {
  const { objects, addNode, reaches } = await start(context);
  await addNode("a", { labels: { pool: "small" } });
  const onLoad = () => Promise.resolve({ ok: false, code: "denied", message: "the store refuses" });
  await addNode("bad", { labels: { pool: "bad" }, onLoad });
  const pools = ["none", "small", "bad"].map((pool) => resourceOf(pool, { nodeSelector: { pool } }));
  objects.cachedModels = [...pools, resourceOf("later", { model: "/m/chat/v9" })];
  await reaches("later", "ModelNotFound");
  assert.equal((await reaches("none", "NoNodes")).nodes, "0/0");
  assert.deepEqual((await reaches("bad", "LoadFailed")).pendingNodes, [
    { name: "bad", percent: 0, error: "the store refuses" },
  ]);
  await reaches("small", "Cached");
  await addNode("tiny", { labels: { pool: "small" }, capacityBytes: 10 });
  assert.equal((await reaches("small", "NoSpace")).nodes, "1/2");
});

test("a startup taint waits for the worker, the driver and optionally the models, until the timeout", async (context) => {
  const { objects, create, addNode, reaches, pass, until } = await start(context);
  const tainted = () =>
    objects.nodes
      .filter(({ spec }) => spec?.taints?.length)
      .map(nameOf)
      .join();
  const slow = gate();
  objects.isDriverRegistered = false;
  objects.nodes.push({ metadata: { name: "empty" }, spec: { taints: [{ key: otherTaint, effect: "NoSchedule" }] } });
  await addNode("worker", slow, "");
  await addNode("models", slow, "models");
  objects.cachedModels = [resourceOf("chat")];
  await reaches("chat", "Loading");
  assert.equal(tainted(), "empty,worker,models");
  objects.isDriverRegistered = true;
  await pass();
  assert.equal(tainted(), "empty,models");
  slow.open();
  await until("the models are there", () => tainted() === "empty");
  await create(0).reconcile();
  assert.equal(tainted(), "");
});

test("workers of deleted and terminated Nodes are forgotten, and other lost workers are not", async (context) => {
  const { client, objects, controller, addNode, until } = await start(context);
  for (const id of ["crashed", "terminated", "deleted", "outside"]) await (await addNode(id)).detach();
  const lost = async () =>
    (await client.cluster()).workers.flatMap(({ id, state }) => (state === "lost" ? id : [])).join();
  await until("all are lost", async () => (await lost()) === "crashed,deleted,outside,terminated");
  const taints = [{ key: "node.cloudprovider.kubernetes.io/shutdown", effect: "NoSchedule" }];
  objects.nodes = [{ metadata: { name: "crashed" } }, { metadata: { name: "terminated" }, spec: { taints } }];
  controller.nodeDeleted("deleted");
  await until("two are forgotten", async () => (await lost()) === "crashed,outside");
});

test("the teams whose engines count follow each edit of a resource", async (context) => {
  const { objects, client, grant, pass } = await start(context);
  await grant("admin");
  const teamsAfter = async (verdictTeams: string[]) => {
    objects.cachedModels = [resourceOf("chat", { alias: "prod", verdictTeams })];
    await pass();
    return (await client.policies.list()).map((policy) => policy.verdictTeams);
  };
  assert.deepEqual(await teamsAfter(["team"]), [["team"]]);
  assert.deepEqual(await teamsAfter(["team", "user:ann"]), [["team", "user:ann"]]);
  assert.deepEqual(await teamsAfter([]), [undefined]);
});

test("selectors and copies become a placement, and long names stay valid and distinct", () => {
  const to = (spec: Partial<CachedModelSpec>) => policyOf(resourceOf("a", spec), "/m" as Path).to;
  const nodeMatchExpressions = [
    { key: "b", operator: "NotIn", values: ["1", "2"] },
    { key: "c", operator: "DoesNotExist" },
  ] as const;
  assert.equal(
    to({ nodeSelector: { a: "" }, nodeMatchExpressions, copies: 2, copiesPer: "zone" }),
    "label:!c,label:a=,label:b!=1|2,zone:2",
  );
  assert.throws(() => to({ nodeMatchExpressions: [{ key: "a", operator: "In" }] }), /a In needs values/);
  assert.throws(() => policyOf(resourceOf("a"), "/m/*" as Path), /wildcard/);
  const long = ["x", "y"].map((last) => resourceOf("a".repeat(250) + last));
  for (const resource of long) {
    checkLabels({ [nodeLabelOf(resource)]: "ready" });
    assert.match(policyNameOf(resource), new RegExp(policyNamePattern));
  }
  assert.equal(new Set([...long.map(nodeLabelOf), ...long.map(policyNameOf)]).size, 4);
});

test("doctor names the workloads whose ranks wait for a silent controller, also under a new leader", async (context) => {
  const { client } = await start(context);
  const facts = await client.facts(await client.cluster());
  const warnings = (dependentWorkloads: string[]) =>
    checkCluster({ ...facts, kubernetes: { pods: [], silentMs: 90_000, hasReported: false, dependentWorkloads } })
      .filter(({ code }) => code === "controller")
      .map(({ message }) => message);
  assert.match(warnings(["RayCluster/team/chat"]).join(), /their new pods wait too, as in RayCluster\/team\/chat$/);
  assert.deepEqual(warnings([]), []);
});

test("a pod that cannot mount its volume is a problem in the checks, the console and the metrics", async (context) => {
  const { client, objects, pass, master } = await start(context);
  const pod = { pod: "team/prod", node: "gpu-9", model: "acme/chat", cause: "no-driver", detail: "not registered" };
  const findings = async () =>
    worstFindings(checkCluster(await client.facts(await client.cluster()))).filter(({ code }) => code === "pod-stuck");
  objects.pendingPods = [
    { ...pod, sinceMs: Date.now() },
    { ...pod, cause: "loading", sinceMs: 0 },
  ];
  await pass();
  assert.deepEqual(await findings(), [], "a new pod may be waiting for a driver that restarts");
  objects.pendingPods = [{ ...pod, sinceMs: 0 }];
  await pass();
  assert.deepEqual(
    (await findings()).map(({ state, message }) => [state, message]),
    [["problem", "pod team/prod on gpu-9 cannot mount acme/chat: not registered"]],
  );
  const page = async (path: string) =>
    (await fetch(`${master.http}/${path}`, { headers: { authorization: `Bearer ${rootToken}` } })).text();
  assert.match(await page(""), /verdict bad.*data-code="pod-stuck"/s);
  for (const view of ["pods", "search?q=team/prod"])
    assert.match(await page(view), /team\/prod.*no-driver.*Run a worker/s);
  await eventually("it is a metric", async () =>
    /^headpond_master_findings\{code="pod-stuck",state="problem"\} 1$/m.test(await page("metrics")),
  );
});

/** `acme/chat@prod` leads to v2, after v1. The team may read that model and `acme/base`. */
async function startFollowing(context: TestContext) {
  const started = await start(context);
  const { master, client, objects } = started;
  for (const name of ["chat/v1", "chat/v2", "base/v1", "secret/v1"])
    master.memory.put(`acme/${name}/model.safetensors`, Buffer.from(name.padEnd(100)));
  await client.unmount("/m");
  await client.mount("/models", master.memory.uri);
  const setProd = async (model: string, version: string, rollback = false) => {
    const { target } = await client.aliases.set(`/models/acme/${model}@prod`, `/models/acme/${model}/${version}`, {
      rollback,
    });
    return target.commit ?? "";
  };
  const [v1, v2] = [await setProd("chat", "v1"), await setProd("chat", "v2"), await setProd("secret", "v1")];
  const grants = ["chat", "base"].map((name) => ({ to: team, right: "read" as const, path: `/models/acme/${name}` }));
  await client.permissions.change({ grant: grants });
  const reports = context.mock.method(client, "reportWorkloads");
  return {
    ...{ ...started, v1, v2, setProd },
    commits: () => objects.templateCommits,
    problem: () => objects.workloads?.[0]?.metadata.annotations?.["headpond.dev/follow-error"],
    report: (): WorkloadReport | undefined => reports.mock.calls.at(-1)?.arguments[0],
  };
}

const prod = "acme/chat@prod";
const pinned = (commit: string): Volumes => ({ m: { model: prod, commit, commitOf: prod } });

test("each volume follows by itself: fixed and Hub models stay, and a refused one is named", async (context) => {
  const { client, objects, pass, v1, setProd, commits, problem, report } = await startFollowing(context);
  const models = ["/models/acme/base/v1", "hf://acme/tiny", "acme/secret@prod", "/models/acme/base@next", prod];
  objects.workloads = [workloadOf("Deployment", Object.fromEntries(models.map((model, i) => [`v${i}`, { model }])))];
  await pass();
  assert.deepEqual(commits(), [undefined, undefined, undefined, undefined, undefined]);
  assert.match(problem() ?? "", /^\S+ may not read acme\/secret@prod.*; \S+ is a path[^;]*$/);
  await setProd("chat", "v1", true);
  await pass();
  assert.equal(commits().at(-1), v1);
  assert.deepEqual(
    report()
      ?.rows.map(({ model, alias, commit, failure }) => [model, alias, commit, failure])
      .sort(),
    [
      ["/models/acme/base", "next", undefined, "cannot-follow"],
      ["/models/acme/chat", "prod", v1, undefined],
    ],
  );
  assert.deepEqual(
    report()?.updates?.map(({ model }) => model),
    ["/models/acme/secret"],
  );
  const { writes } = objects;
  await pass();
  assert.equal(objects.writes, writes);
  assert.equal((await client.resolveModel("acme/chat.at.prod")).commit, v1);
});

test("a report never calls a workload available or gone on missing knowledge", async (context) => {
  const { client, objects, reconcile, pass, v1, report } = await startFollowing(context);
  objects.workloads = undefined;
  await pass();
  assert.equal(report(), undefined);
  objects.workloads = [workloadOf("Deployment", pinned(v1))];
  objects.pods = [podOf("chat-a", pinned(v1))];
  objects.refusal = new HeadpondError("denied", "a webhook refuses");
  assert.equal(await reconcile(), objects.refusal);
  const cannotFollow = { commit: v1, failure: "cannot-follow", problem: { message: "a webhook refuses" } };
  assert.partialDeepStrictEqual(report()?.rows, [cannotFollow]);
  objects.refusal = undefined;
  context.mock.method(client, "resolveModel", () => Promise.reject(new HeadpondError("timeout", "a slow store")));
  await reconcile();
  assert.deepEqual([report()?.rows, report()?.incomplete], [[], ["Deployment/team/chat"]]);
});

test("a rollback deletes a StatefulSet's crashed pod, and an undone template gets an event", async (context) => {
  const { objects, pass, v1, v2, setProd, commits, report } = await startFollowing(context);
  objects.workloads = [workloadOf("StatefulSet", pinned(v2), { replicas: 2 })];
  objects.pods = [podOf("chat-0", pinned(v1)), podOf("chat-1", pinned(v2), 0, crashLoop)];
  await pass();
  assert.deepEqual([objects.pods.length, report()?.rows[0]?.problem?.pod], [2, "team/chat-1"]);
  await setProd("chat", "v1", true);
  await pass();
  await pass();
  assert.deepEqual(
    objects.pods.map(({ metadata }) => metadata?.name),
    ["chat-0"],
  );
  objects.workloads = [workloadOf("StatefulSet", pinned(v2))];
  await pass();
  assert.deepEqual(commits(), [v1]);
  assert.match(
    objects.events.join("\n"),
    /^ModelCommitSet.*\nModelPodDeleted.*chat-1.*\nModelCommitRestored.*rollout undo.*headpond rollback acme\/chat@prod.*$/,
  );
});

test("a restarted controller takes the commit of a first revision from the masters", async (context) => {
  const { objects, pass, createFollower, setProd, v1, v2, commits } = await startFollowing(context);
  const volumes = { m: { model: prod } };
  objects.workloads = [workloadOf("Deployment", volumes)];
  await pass();
  await setProd("chat", "v1");
  objects.pods = [{ ...podOf("chat-a", volumes), status: {} }];
  await createFollower().reconcile();
  assert.deepEqual([commits(), objects.pods[0]?.metadata?.annotations?.["headpond.dev/commit"]], [[v1], v2]);
});

test("a grant on one model reaches its earlier commits and versions by name, and no other model's", async (context) => {
  const { master, client, v1 } = await startFollowing(context);
  const addCredentials = [{ id: "user", name: "user", hash: digestHex("sha256", "secret") }];
  await client.permissions.change({
    addCredentials,
    grant: [{ to: "user", right: "read", path: "/models/acme/chat" }],
  });
  const { target } = await client.aliases.set("/models/acme/chat@detour", "/models/acme/secret/v1");
  await using user = connect({ masters: formatAddress(master.master.rpcAddress), token: "hp_user_secret" });
  const names = [`chat@${v1}`, "chat@v1", "secret@v1", "chat@detour", `chat@${target.commit}`];
  const commits = await Promise.all(names.map(async (name) => (await user.resolveModel(`acme/${name}`)).commit));
  assert.deepEqual(commits, [v1, v1, undefined, undefined, undefined]);
});

test("a fixed commit counts as frozen only under a name that a rollout can move", async (context) => {
  const { client } = await startFollowing(context);
  const names = new WorkloadNames({ client, access: await client.permissions.state(), signal: context.signal });
  const all = [prod, "acme/chat@v1", "acme/elsewhere", "acme/elsewhere@branch", "hf://acme/chat"];
  assert.deepEqual(await Promise.all(all.map((name) => names.isAlias(name))), [true, false, false, false, false]);
});

test("a lease with the Hub's id of a snapshot matches an alias that leads there", async (context) => {
  const { master, client, objects, pass, report, commits } = await startFollowing(context);
  const commit = "c".repeat(40);
  const snapshot = `acme/chat/models--acme--tiny/snapshots/${commit}`;
  master.memory.put(`${snapshot}/model.safetensors`, Buffer.alloc(100));
  for await (const _ of client.sync("/models", { recursive: true }));
  await client.aliases.set(`/models/${prod}`, `/models/${snapshot}`);
  context.mock.method(client.leases, "list", async () => [
    { holder: "pod team/chat-a", path: `/models/${snapshot}`, commit, createdMs: 0 },
  ]);
  objects.workloads = [workloadOf("Deployment", { m: { model: prod } })];
  objects.pods = [podOf("chat-a", { m: { model: prod } })];
  await pass();
  assert.deepEqual([commits(), report()?.rows[0]?.state], [[undefined], "available"]);
});

test("only an administrator reports workloads, and the journal follows the reports", async (context) => {
  const { master, client, objects, pass, v2 } = await startFollowing(context);
  objects.workloads = [workloadOf("Deployment", pinned(v2))];
  await pass();
  const stored = () => master.namespace.documents.setting("workloads//models/acme/chat");
  assert.match(stored() ?? "", /Deployment\/team\/chat/);
  const addCredentials = [{ id: "user", name: "user", hash: digestHex("sha256", "secret") }];
  await client.permissions.change({ addCredentials, grant: [{ to: "user", right: "admin", path: "/models" }] });
  await using user = connect({ masters: formatAddress(master.master.rpcAddress), token: "hp_user_secret" });
  await assert.rejects(user.reportWorkloads({ rows: [] }), { code: "denied" });
  await assert.rejects(user.workloadRecords(), { code: "denied" });
  await assert.rejects(user.changeWorkloadRecords({ set: [], remove: [] }), { code: "denied" });
  objects.workloads = [];
  await pass();
  assert.deepEqual([stored(), await client.workloadRecords()], [undefined, []]);
});

test("a resource shows its rollout, and an annotation promotes only the wave that it names", async (context) => {
  const { master, objects, addNode, grant, reaches, until } = await start(context);
  await Promise.all([addNode("a"), grant("admin")]);
  const resource = resourceOf("chat", { alias: "prod", waves: [{ sites: ["canary"] }] });
  objects.cachedModels = [resource];
  await reaches("chat", "Cached");
  const status = () => objects.cachedModels?.[0]?.status?.rollout;
  master.memory.put("chat/v2/model.safetensors", Buffer.from("v2".padEnd(100)));
  const gate = String(await until("v2 awaits promotion", () => status()?.next === "v2" && status()?.gate));
  objects.cachedModels = [
    { ...resource, metadata: { ...resource.metadata, annotations: { "headpond.dev/promote": gate } } },
  ];
  await until("v2 is served", () => status()?.serving === "v2");
  master.memory.put("chat/v3/model.safetensors", Buffer.from("v3".padEnd(100)));
  await until("v3 awaits promotion", () => status()?.next === "v3" && status()?.gate);
  assert.equal((await reaches("chat", "AwaitingPromotion")).rollout?.serving, "v2");
});

test("an annotation aborts its version also in a later wave", async (context) => {
  const { master, objects, addNode, grant, reaches, until } = await start(context);
  await Promise.all([addNode("a"), grant("admin")]);
  const resource = resourceOf("chat", { alias: "prod", waves: [{ sites: ["canary"] }, { sites: ["eu"] }] });
  const annotate = (annotations: Record<string, string>): void => {
    objects.cachedModels = [{ ...resource, metadata: { ...resource.metadata, annotations } }];
  };
  annotate({});
  await reaches("chat", "Cached");
  const status = () => objects.cachedModels?.[0]?.status?.rollout;
  master.memory.put("chat/v2/model.safetensors", Buffer.from("v2".padEnd(100)));
  const gate = String(await until("v2 awaits promotion", () => status()?.next === "v2" && status()?.gate));
  annotate({ "headpond.dev/promote": gate });
  await until("wave 2 runs", () => status()?.wave === 2);
  annotate({ "headpond.dev/abort": gate });
  await until("v2 is aborted", () => status()?.state === "complete" && status()?.serving === "v1");
});

test("a workload that misses its deadline degrades the resource, and an annotation or autoAbort undoes that", async (context) => {
  const { master, client, objects, addNode, reaches, pass, until } = await start(context);
  const put = (version: string) =>
    master.memory.put(`acme/chat/${version}/model.safetensors`, Buffer.from(version.padEnd(100)));
  put("v1");
  await client.unmount("/m");
  await client.mount("/models", master.memory.uri, { options: { sync: "20ms" } });
  await client.permissions.change({ grant: [{ to: team, right: "admin", path: "/models/acme/chat" }] });
  await addNode("a");
  const spec = { model: "/models/acme/chat", alias: "prod", keep: 2 };
  objects.cachedModels = [resourceOf("chat", spec)];
  await reaches("chat", "Cached");
  const v1 = (await client.resolveModel(prod)).commit ?? "";
  objects.workloads = [workloadOf("Deployment", pinned(v1), { progressDeadlineSeconds: 1 })];
  const commit = () => objects.templateCommits[0];
  objects.pods = [podOf("chat-a", pinned(v1))];
  await pass();
  put("v2");
  const v2 = String(await until("the template has v2", () => commit() !== v1 && commit()));
  objects.pods.push(podOf("chat-b", pinned(v2), 0, crashLoop));
  assert.match((await reaches("chat", "RolloutFailed")).conditions[0]?.message ?? "", /team\/chat-b.*code 7/);
  const annotations = { "headpond.dev/abort": objects.cachedModels[0]?.status?.rollout?.gate ?? assert.fail() };
  const aborting = resourceOf("chat", { ...spec, autoAbort: true }, 2);
  objects.cachedModels = [{ ...aborting, metadata: { ...aborting.metadata, annotations } }];
  await until("the template has v1 again", () => commit() === v1);
  objects.pods.pop();
  await reaches("chat", "Cached");

  put("v3");
  const v3 = String(await until("the template has v3", () => commit() !== v1 && commit()));
  objects.pods.push(podOf("chat-c", pinned(v3), 0, crashLoop));
  await until("the template has v1 once more", () => commit() === v1);
});
