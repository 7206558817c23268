/** The manual's Helm upgrade from the oldest release's chart and image, under workloads that follow an alias. */

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { eventually, openCluster } from "../testing/kubernetes/cluster.ts";
import { followingTemplate, installFollowing } from "../testing/kubernetes/following-release.ts";
import { GroupOperator, groupSetKind, groupSetValues, installKind } from "../testing/kubernetes/group-operator.ts";
import { releaseName } from "../testing/kubernetes/release.ts";
import { whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { oldestSupported, unpackRelease } from "../testing/processes/earlier-release.ts";
import { releaseOnly } from "../testing/release-check.ts";

const oldest = oldestSupported();

test(`the Helm upgrade from ${oldest.release} restarts no pod, and keeps each group on one version`, {
  skip: whyNoCluster() ?? (releaseOnly || oldest.skip),
}, async (t) => {
  const cluster = await openCluster();
  const sources = join(cluster.directory, "old-release");
  await unpackRelease(oldest.commit, sources);
  const earlier = { chart: join(sources, "deploy/helm/headpond"), tag: await cluster.addImage(sources) };
  await cluster.kubectl("delete", "crd", ...groupSetValues.workloadKinds, "--ignore-not-found");
  const { release, publish, untilRead } = await installFollowing(cluster, groupSetValues, earlier);
  await installKind(cluster, groupSetKind);
  await using operator = new GroupOperator(cluster);

  const create = (kind: string, name: string) => {
    const spec = { selector: { matchLabels: { app: name } }, template: followingTemplate(cluster, name) };
    return cluster.apply([{ apiVersion: "apps/v1", kind, metadata: { name }, spec }], "-n", "team");
  };
  const groups = { metadata: { name: "groups" }, spec: { template: followingTemplate(cluster, "groups") } };
  await Promise.all([create("Deployment", "moved"), cluster.apply([{ ...groupSetKind, ...groups }], "-n", "team")]);
  await Promise.all([untilRead("moved", "v1"), untilRead("groups", "v1", "v1", "v1", "v1")]);
  operator.updatedGroups = 1;
  await publish("v2");
  await Promise.all([untilRead("moved", "v2"), untilRead("groups", "v2", "v2", "v1", "v1")]);
  // The templates of these have no commit, because the alias has not moved since.
  await Promise.all([create("Deployment", "unmoved"), create("StatefulSet", "shards")]);
  await Promise.all([untilRead("unmoved", "v2"), untilRead("shards", "v2")]);

  const engines = async () =>
    Promise.all(
      (await cluster.pods("team")).map(async ({ metadata: { name = "", uid } = {}, status }) => ({
        name,
        uid,
        restarts: status?.containerStatuses?.[0]?.restartCount,
        reads: await cluster.exec("team", name, "cat", "/model/config.json"),
      })),
    );
  const before = await engines();
  const untilRuns = (component: string, tag: string) =>
    eventually(`the ${component} runs the image ${tag}`, async () => {
      const pods = await cluster.pods(releaseName, `app.kubernetes.io/component=${component}`);
      return pods.length === 1 && pods[0]?.spec?.containers[0]?.image?.endsWith(`:${tag}`);
    });

  await t.test("the workers go first", async () => {
    await release.upgrade({ masters: { imageTag: earlier.tag } });
    await Promise.all([untilRuns("worker", cluster.image.tag), untilRuns("controller", earlier.tag)]);
    await release.untilWorkersLive(1);
    assert.deepEqual(await engines(), before);
  });

  await t.test("the masters and the controller follow, and the upgrade is confirmed", async () => {
    await release.upgrade();
    await Promise.all([untilRuns("master", cluster.image.tag), untilRuns("controller", cluster.image.tag)]);
    await release.untilWorkersLive(1);
    await release.headpond("cluster", "confirm-upgrade");
    // Only the new controller can have reported this workload, so it has seen the others too.
    await create("Deployment", "later");
    await eventually("the new controller reports", async () =>
      /Deployment\/team\/later is available/.test(await release.headpond("rollout", "status", "acme/chat@prod")),
    );
    const earlierEngines = (await engines()).filter(({ name }) => !name.startsWith("later-"));
    assert.deepEqual(earlierEngines, before);
  });

  await t.test("a replaced rank gets the version of its group, and all follow the next one", async () => {
    await cluster.deleteRecreated("pod", "groups-1-1", "-n", "team");
    await untilRead("groups", "v2", "v2", "v1", "v1");
    operator.updatedGroups = 2;
    await publish("v3");
    await untilRead("groups", "v3", "v3", "v3", "v3");
    await Promise.all(["moved", "unmoved", "shards", "later"].map((app) => untilRead(app, "v3")));
    await eventually("doctor passes", () => release.headpond("doctor"));
  });
});
