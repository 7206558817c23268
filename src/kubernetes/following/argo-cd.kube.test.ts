import assert from "node:assert/strict";
import { test } from "node:test";
import { startArgoCd } from "../../testing/kubernetes/argo-cd.ts";
import { eventually, openCluster } from "../../testing/kubernetes/cluster.ts";
import { followingTemplate, installFollowing } from "../../testing/kubernetes/following-release.ts";
import { GroupOperator, groupSetKind, groupSetValues, installKind } from "../../testing/kubernetes/group-operator.ts";
import { whyNoCluster } from "../../testing/kubernetes/scripts.ts";
import { releaseOnly } from "../../testing/release-check.ts";

test("workloads in Git follow under Argo CD with self-heal, and no sync restarts a pod", {
  skip: whyNoCluster() ?? releaseOnly,
}, async () => {
  const cluster = await openCluster();
  await installKind(cluster, groupSetKind);
  const { release, publish, pods, untilRead } = await installFollowing(cluster, groupSetValues);
  await using _operator = new GroupOperator(cluster);
  await using argo = await startArgoCd(cluster, { groups: [], single: ["ServerSideApply=true"] });
  const manifests = (edition: string) => ({
    groups: {
      ...groupSetKind,
      metadata: { name: "groups", labels: { edition } },
      spec: { template: followingTemplate(cluster, "groups") },
    },
    single: {
      apiVersion: "apps/v1",
      kind: "Deployment",
      metadata: { name: "single", labels: { edition } },
      spec: { selector: { matchLabels: { app: "single" } }, template: followingTemplate(cluster, "single") },
    },
  });
  const allRead = async (version: string): Promise<void> => {
    await untilRead("groups", version, version, version, version);
    await untilRead("single", version);
    await argo.untilSynced();
  };
  const both = ["groupset/groups", "deployment/single", "-n", "team"];
  const field = (path: string) => cluster.kubectl("get", ...both, `-o=jsonpath={.items[*].${path}}`);
  const state = async () => [
    await field("spec.template"),
    ...[...(await pods("groups")), ...(await pods("single"))].map(({ metadata }) => metadata?.uid),
  ];

  await argo.push(manifests("first"));
  await allRead("v1");
  await publish("v2");
  await allRead("v2");
  const before = await state();
  await argo.push(manifests("second"));
  await cluster.kubectl("label", ...both, "--overwrite", "edition=drifted");
  await eventually(
    "Argo CD has healed the labels",
    async () => (await field("metadata.labels.edition")) === "second second",
  );
  assert.deepEqual(await state(), before);
  await release.headpond("rollback", "acme/chat@prod");
  await allRead("v1");
  assert.doesNotMatch(await cluster.kubectl("events", "-n", "team"), /ModelCommitRestored/);
});
