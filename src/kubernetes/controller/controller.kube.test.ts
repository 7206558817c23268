import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { rmSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import type { V1Node } from "@kubernetes/client-node";
import type { ClusterStatus } from "../../base/cluster.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { PolicyStatus } from "../../base/models/policies.ts";
import { eventually, openCluster, type TestCluster } from "../../testing/kubernetes/cluster.ts";
import { ClusterHub } from "../../testing/kubernetes/hub.ts";
import { cacheDisk, createNamespace, Release } from "../../testing/kubernetes/release.ts";
import { whyNoCluster } from "../../testing/kubernetes/scripts.ts";
import { isReleaseCheck, releaseOnly } from "../../testing/release-check.ts";
import type { CachedModel } from "./cached-model.ts";

const weights = randomBytes(8 << 20);
const zone = "topology.kubernetes.io/zone";

describe("the controller", { skip: whyNoCluster() }, () => {
  let cluster: TestCluster;
  let origin: ClusterHub;
  let release: Release;
  let commit: string;
  let isNodeStopped = false;

  const create = (namespace: string, spec: object): Promise<string> => {
    const resource = {
      apiVersion: "headpond.dev/v1alpha1",
      kind: "CachedModel",
      metadata: { name: "tiny", namespace },
    };
    return cluster.apply([
      { ...resource, spec: { model: "hf://acme/tiny", files: { weights: "safetensors" }, ...spec } },
    ]);
  };
  const wait = (namespace: string, what: string): Promise<string> =>
    cluster.kubectl("wait", "cachedmodel/tiny", "-n", namespace, `--for=${what}`, "--timeout=90s");
  const statusOf = async (namespace: string) =>
    (await cluster.get<CachedModel>("cachedmodel/tiny", "-n", namespace)).status;
  const labelled = async (namespace: string): Promise<string> => {
    const items = await cluster.list<V1Node>(`/api/v1/nodes?labelSelector=model.headpond.dev/${namespace}.tiny=ready`);
    return items.map(({ metadata }) => metadata?.name).join();
  };
  const workers = async (): Promise<string> =>
    (await release.json<ClusterStatus>("cluster", "status")).workers.map(({ id, state }) => `${id} ${state}`).join();
  const policies = async (): Promise<string> =>
    (await release.json<PolicyStatus[]>("policy", "ls")).map(({ name }) => name).join();
  const metricsOf = (target: string, port: number): Promise<string> => {
    const script = `fetch("http://localhost:${port}/metrics").then((response) => response.text()).then(console.log)`;
    return cluster.exec("headpond", target, "node", "-e", script);
  };

  before(async () => {
    cluster = await openCluster();
    origin = await ClusterHub.start(cluster);
    const files = { "config.json": "{}", "model.safetensors": weights, "pytorch_model.bin": randomBytes(8 << 20) };
    commit = origin.hub.addCommit("acme/tiny", files);
    release = await Release.install(cluster, {
      hub: { endpoint: origin.hub.endpoint },
      // Only the tests of the release check need several.
      masters: { replicas: isReleaseCheck ? 3 : 1 },
      grants: [
        { namespace: "team", right: "load", path: "/hub" },
        { namespace: "others", serviceAccount: "vllm", right: "load", path: "/hub/models--acme--tiny" },
      ],
    });
    await release.untilWorkersLive();
    await Promise.all(["team", "others"].map((name) => createNamespace(cluster, name)));
  });
  after(async () => {
    // Other test files use the same nodes.
    if (isNodeStopped) await cluster.startNode(4);
    await cluster?.kubectl("uncordon", "node-3");
    await origin?.close();
  });

  test("kubectl waits for a CachedModel, whose selected files reach the selected nodes", async () => {
    await create("team", { nodeSelector: { [zone]: "a" } });
    await wait("team", "condition=Ready");
    assert.equal(await labelled("team"), "node-2,node-4");
    assert.equal((await statusOf("team"))?.commit, commit);
    assert.match(
      await cluster.kubectl("get", "cachedmodels", "-n", "team"),
      /tiny +hf:\/\/acme\/tiny +Cached +2\/2 +8[.0]* MiB +100%/,
    );
    // The other format, or a second download, would double it. A worker that is short of CPU time may repeat a block.
    assert.ok(origin.cdnBytes < 2 * weights.length, `${origin.cdnBytes} bytes came from the origin`);
    for (const spec of [{ copies: 0 }, { copies: "some" }, { copiesPer: "zone" }])
      await assert.rejects(create("team", spec), /is invalid/);
  });

  test("a service account without a grant loads nothing", async () => {
    await create("others", { nodeSelector: { [zone]: "b" } });
    await wait("others", "condition=Degraded");
    const [{ reason, message } = { reason: "", message: "" }] = (await statusOf("others"))?.conditions ?? [];
    assert.match(
      `${reason}: ${message}`,
      /^Forbidden: pod:system:serviceaccount:others:default may not load hf:\/\/acme\/tiny/,
    );
    assert.equal(await policies(), "k8s.team.tiny");
  });

  test("the nodes of two owners add up, and deleting one resource leaves the other's", async () => {
    const { cdnBytes } = origin;
    await create("others", { nodeSelector: { [zone]: "b" }, serviceAccountName: "vllm", copies: 1 });
    await wait("others", "condition=Ready");
    const [model] = await release.json<ModelStatus[]>("models", "ls");
    assert.deepEqual(
      model?.places.map(({ state }) => state),
      ["READY", "READY", "READY"],
    );
    assert.equal(origin.cdnBytes, cdnBytes);
    await cluster.kubectl("delete", "cachedmodel/tiny", "-n", "others");
    await eventually("its labels are gone", async () => (await labelled("others")) === "");
    assert.deepEqual([await policies(), await labelled("team")], ["k8s.team.tiny", "node-2,node-3,node-4"]);
  });

  test("a cordoned node does not count until it is uncordoned", async () => {
    await create("team", {});
    await wait("team", "jsonpath={.status.nodes}=3/3");
    await cluster.kubectl("cordon", "node-3");
    await wait("team", "jsonpath={.status.nodes}=2/2");
    assert.equal(await workers(), "node-2 live,node-3 draining,node-4 live");
    await cluster.kubectl("uncordon", "node-3");
    await wait("team", "jsonpath={.status.nodes}=3/3");
  });

  test("a node that loses power and is deleted raises no alarm on any master", { skip: releaseOnly }, async () => {
    isNodeStopped = true;
    await cluster.stopNode(4);
    await cluster.kubectl("delete", "node/node-4");
    await eventually("its worker is gone", async () => (await workers()) === "node-2 live,node-3 live");
    await wait("team", "jsonpath={.status.nodes}=2/2");
    await wait("team", "condition=Ready");
    assert.doesNotMatch(await release.headpond("doctor").catch(String), /node-4|lost/);
    for (const i of [0, 1, 2]) {
      const metrics = await eventually(`master ${i} has removed it`, async () => {
        const text = await metricsOf(`headpond-master-${i}`, 7071);
        return text.includes('headpond_master_workers{state="live"} 2') && text;
      });
      assert.match(metrics, /headpond_master_workers\{state="lost"\} 0/);
    }
    const metrics = await metricsOf("deployment/headpond-controller", 7086);
    assert.match(metrics, /headpond_controller_workers_forgotten_total 1/);
    assert.match(metrics, /headpond_controller_cached_models\{state="ready"\} 1/);
  });

  test("a new node gets the model from its neighbours, and then loses its startup taint", {
    skip: releaseOnly,
  }, async () => {
    const { cdnBytes } = origin;
    rmSync(cluster.pathOnNode(4, `${cacheDisk}/headpond`), { recursive: true });
    const labels = { [zone]: "a", "topology.kubernetes.io/region": "test", "nvidia.com/gpu.present": "true" };
    const taints = [{ key: "headpond.dev/not-ready", value: "models", effect: "NoSchedule" }];
    await cluster.apply([{ apiVersion: "v1", kind: "Node", metadata: { name: "node-4", labels }, spec: { taints } }]);
    isNodeStopped = false;
    await cluster.startNode(4);
    const { metadata } = await eventually("the taint is gone", async () => {
      const node = JSON.parse(await cluster.read("/api/v1/nodes/node-4")) as V1Node;
      return node.spec?.taints?.some(({ key }) => key === taints[0]?.key) !== true && node;
    });
    assert.equal(metadata?.labels?.["model.headpond.dev/team.tiny"], "ready");
    await wait("team", "jsonpath={.status.nodes}=3/3");
    assert.equal(origin.cdnBytes, cdnBytes);
  });
});
