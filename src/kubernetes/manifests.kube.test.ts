import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { ClusterStatus } from "../base/cluster.ts";
import { eventually, openCluster } from "../testing/kubernetes/cluster.ts";
import { ClusterHub } from "../testing/kubernetes/hub.ts";
import { createNamespace, describePods, idlePod, reset } from "../testing/kubernetes/release.ts";
import { checkout, whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { releaseOnly } from "../testing/release-check.ts";

const current = ["deploy/kubernetes/masters.yaml", "deploy/kubernetes/workers.yaml"];

test("the plain manifests give a cluster that loads a model", {
  skip: whyNoCluster(),
}, async (context) => {
  const cluster = await openCluster();
  await reset(cluster);
  const origin = await ClusterHub.start(cluster);
  context.after(() => origin.close());
  origin.hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": Buffer.alloc(1 << 20, 1) });
  const headpond = (...args: readonly string[]) =>
    cluster.exec("headpond", "daemonset/headpond-worker", "headpond", ...args);
  const status = async () => JSON.parse(await headpond("cluster", "status", "--json")) as ClusterStatus;

  /** Makes the edits that the manual asks for, and fits the pods onto the small cluster. */
  const apply = async (...files: readonly string[]): Promise<void> => {
    const text = files
      .map((file) => readFileSync(join(checkout, file), "utf8"))
      .join("---\n")
      .replaceAll(/image: headpond.*/g, `image: ${cluster.image.name}`)
      .replace('CLUSTER_ID: ""', `CLUSTER_ID: ${randomUUID()}`)
      .replaceAll(/^ {2}(HEADPOND_CLUSTER_NAME|PLACE):.*/gm, `$&\n  HEADPOND_HUB_ENDPOINT: ${origin.hub.endpoint}`)
      .replace("RESERVE: 20%", "RESERVE: 64MiB")
      .replaceAll(/requests: \{ cpu.*/g, "requests: { cpu: 100m }")
      .replace("topologyKey: kubernetes.io/hostname", "topologyKey: example.com/absent")
      .replace("maxUnavailable: 10%", "maxUnavailable: 100%")
      .replace("minReadySeconds: 35", "minReadySeconds: 0");
    await cluster.apply(text, "-n", "headpond");
    for (const set of ["statefulset/headpond-master", "daemonset/headpond-worker"]) {
      await cluster.kubectl("rollout", "status", set, "-n", "headpond", "--timeout=4m").catch(async (error: Error) => {
        assert.fail(`${error.message}\n${await describePods(cluster, "headpond")}`);
      });
    }
  };

  await apply(...current);
  await headpond("load", "hf://acme/tiny", "--to", "all");
  await context.test(
    "they apply over themselves, and a restart keeps metadata and caches",
    { skip: releaseOnly },
    async () => {
      const facts = ({ clusterId, masters, workers }: ClusterStatus) => ({
        clusterId,
        masters: masters.map(({ id }) => id),
        workers: workers.map(({ id, files, state }) => [id, files, state]),
      });
      const earlier = facts(await status());

      // The kubelet describes this Service to later pods in variables that look like settings.
      await cluster.kubectl("create", "service", "clusterip", "headpond-worker", "--tcp=7083", "-n", "headpond");
      await cluster.kubectl("rollout", "restart", "statefulset,daemonset", "-n", "headpond");
      await apply(...current);
      await eventually("the cluster is as before", async () => {
        assert.deepEqual(facts(await status()), earlier);
        return true;
      });
    },
  );
  const path = (await headpond("load", "hf://acme/tiny", "--path")).trim();
  assert.match(await cluster.onNode(2, "ls", path), /model\.safetensors/);

  // Any one master's full name is enough in another namespace.
  await createNamespace(cluster, "elsewhere");
  await cluster.apply([idlePod(cluster, "client")], "-n", "elsewhere");
  await cluster.kubectl("wait", "pod/client", "-n", "elsewhere", "--for=condition=Ready", "--timeout=2m");
  const standby = (await status()).masters.find(({ role }) => role === "standby")?.address ?? "";
  assert.match(standby, /\.headpond\.svc:7070$/);
  await cluster.exec(
    "elsewhere",
    "client",
    "headpond",
    "fs",
    "mkdir",
    "/after",
    "--masters",
    standby,
    "--timeout",
    "2m",
  );
});
