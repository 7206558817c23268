/** A version that crashes its engine stops at the canary. The chart is that site, and home runs as processes. */

import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { safetensors } from "../testing/fixtures/weight-files.ts";
import { eventually, openCluster, type TestCluster } from "../testing/kubernetes/cluster.ts";
import { createNamespace, describePods, podWithModel, Release } from "../testing/kubernetes/release.ts";
import { whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { writeModel } from "../testing/processes/cluster.ts";
import { startSecureHome } from "../testing/processes/secure-home.ts";
import { releaseOnly } from "../testing/release-check.ts";

const [model, alias] = ["/models/acme/chat", "/models/acme/chat@prod"];
const deadlineSeconds = 90;
const podCount = 3;
/** The engine is ready for a moment before it fails, as one without a readiness probe is. */
const engine = "if grep -q crash /model/config.json; then sleep 3; exit 7; fi; exec sleep infinity";

function workloadsOf(cluster: TestCluster): object[] {
  const workload = (kind: string, name: string, node: number, more: object) => {
    const labels = { app: name };
    const { spec } = podWithModel(
      cluster,
      name,
      node,
      { model: "acme/chat@prod" },
      {},
      { command: ["sh", "-c", engine] },
    );
    const annotations = { "headpond.dev/progress-deadline-seconds": String(deadlineSeconds) };
    return {
      apiVersion: "apps/v1",
      kind,
      metadata: { name, labels: { "headpond.dev/follow": "true" }, annotations },
      spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec }, ...more },
    };
  };
  return [
    workload("Deployment", "chat", 2, { progressDeadlineSeconds: deadlineSeconds }),
    workload("StatefulSet", "shards", 3, { replicas: podCount - 1 }),
  ];
}

test("a version that crashes its engine is rejected at the canary, whose workloads recover, with no command", {
  skip: whyNoCluster() ?? releaseOnly,
}, async (t) => {
  const cluster = await openCluster();
  const directory = await mkdtemp(join(tmpdir(), "headpond-test-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  await mkdir(join(directory, "store"));
  await using home = await startSecureHome(join(directory, "home"), join(directory, "store"), 1);
  const { server, address } = await cluster.forward(home.dataAddresses[0] ?? assert.fail());
  t.after(() => void server.close());
  const { invitation } = await home.admin.sites.invite("canary", ["/models"], { address });
  await Release.install(cluster, {
    site: { invitation },
    masters: { replicas: 1 },
    controller: { followAliases: true },
    grants: [{ namespace: "team", right: "load", path: "/models" }],
  });
  await createNamespace(cluster, "team");

  const configOf = (label: string): string => JSON.stringify({ label });
  const publish = async (version: string, label: string): Promise<void> => {
    const files = { "config.json": configOf(label), "model.safetensors": safetensors([1000]), DONE: "" };
    await writeModel(join(directory, "store/acme/chat", version), files);
    for await (const _ of home.admin.sync("/models", { recursive: true }));
  };
  const rollout = async () => (await home.admin.rollouts.list({ path: alias }))[0] ?? assert.fail();
  const pods = () => cluster.pods("team");
  const until = <T>(what: string, check: () => Promise<T | undefined | false>) =>
    eventually(what, check, 300_000).catch(async (cause: unknown) => {
      throw new Error(`${JSON.stringify(await rollout())}\n${await describePods(cluster, "team")}`, { cause });
    });
  const allServe = (version: string, label: string) =>
    until(`the rollout of ${version} is complete, and all pods serve it`, async () => {
      const { state, serving } = await rollout();
      if (state !== "complete" || serving?.path !== `${model}/${version}`) return false;
      const all = await pods();
      if (all.length !== podCount) return false;
      const read = all.map(({ metadata }) => cluster.exec("team", metadata?.name ?? "", "cat", "/model/config.json"));
      return (await Promise.all(read)).every((config) => config === configOf(label));
    });

  await publish("v1", "good");
  // The wave's pause is far shorter than the deadline, so only the workloads can keep the next wave from starting.
  const waves = [{ sites: ["canary"], pauseMs: 1000 }];
  const policy = { match: [model], to: "all", keep: 2, alias: "prod", marker: "DONE", waves, autoAbort: true };
  await home.admin.policies.set("chat", policy);
  await until("home serves v1", async () => (await rollout()).state === "complete");
  await cluster.apply(workloadsOf(cluster), "-n", "team");
  await allServe("v1", "good");

  await publish("v2", "crash");
  await until("a pod of each workload has crashed", async () => {
    const crashed = (await pods()).filter(({ status }) => (status?.containerStatuses?.[0]?.restartCount ?? 0) > 0);
    return new Set(crashed.map(({ metadata }) => metadata?.labels?.["app"])).size === 2;
  });
  await until("home names a pod and its exit code", async () =>
    /team\/(chat|shards)-.*exited with code 7/.test(JSON.stringify(await rollout())),
  );
  await until("v2 is rejected", async () => (await rollout()).rejected.some(({ path }) => path === `${model}/v2`));
  await allServe("v1", "good");

  await publish("v3", "repaired");
  await allServe("v3", "repaired");
  const [{ history } = assert.fail()] = await home.admin.aliases.list({ path: model });
  const served = history.map(({ to }) => to.path);
  assert.deepEqual(served, [`${model}/v1`, `${model}/v3`], "the last wave never had v2");

  await cluster.kubectl("rollout", "undo", "deployment/chat", "-n", "team");
  await until("an event explains why the undo is reverted", async () =>
    /ModelCommitRestored.*headpond rollback/.test(
      await cluster.kubectl("events", "--for=deployment/chat", "-n", "team"),
    ),
  );
  await allServe("v3", "repaired");
});
