import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually, openCluster } from "../../testing/kubernetes/cluster.ts";
import { followingTemplate, installFollowing } from "../../testing/kubernetes/following-release.ts";
import { GroupOperator, groupSetKind, groupSetValues, installKind } from "../../testing/kubernetes/group-operator.ts";
import { createNamespace } from "../../testing/kubernetes/release.ts";
import { whyNoCluster } from "../../testing/kubernetes/scripts.ts";
import { releaseOnly } from "../../testing/release-check.ts";

test("an operator's groups follow an alias", { skip: whyNoCluster() }, async (t) => {
  const cluster = await openCluster();
  await cluster.kubectl("delete", "crd", ...groupSetValues.workloadKinds, "--ignore-not-found");
  const { release, publish, pods, untilRead } = await installFollowing(cluster, groupSetValues);
  await installKind(cluster, groupSetKind);
  await using operator = new GroupOperator(cluster);
  const template = followingTemplate(cluster, "chat");
  const replace = (pod: string) => cluster.deleteRecreated("pod", pod, "-n", "team");
  const untilEvent = (namespace: string, pod: string, pattern: RegExp) =>
    eventually(`${pod} has the event ${pattern}`, async () =>
      pattern.test(await cluster.kubectl("events", "-n", namespace, `--for=pod/${pod}`)),
    );

  await t.test("a kind that was installed later starts without a second revision", async () => {
    const metadata = { name: "chat", labels: { "headpond.dev/follow": "true" } };
    await cluster.apply([{ ...groupSetKind, metadata, spec: { template } }], "-n", "team");
    await untilRead("chat", "v1", "v1", "v1", "v1");
    assert.equal(
      await cluster.kubectl("get", "groupset/chat", "-n", "team", "-o=jsonpath={.metadata.generation}"),
      "1",
    );
  });

  await t.test("half way through a rollout, a replaced pod gets the version of its group", async () => {
    operator.updatedGroups = 1;
    await publish("v2");
    await untilRead("chat", "v2", "v2", "v1", "v1");
    await replace("chat-1-1");
    await untilRead("chat", "v2", "v2", "v1", "v1");
    assert.match(await release.headpond("rollout", "status", "acme/chat@prod"), /GroupSet\/team\/chat is progressing/);
  });

  await t.test("an annotation gives no access", async () => {
    await createNamespace(cluster, "other");
    const annotations = (await pods("chat"))[0]?.metadata?.annotations;
    await cluster.apply(
      [{ apiVersion: "v1", kind: "Pod", metadata: { name: "copy", annotations }, spec: template.spec }],
      "-n",
      "other",
    );
    await untilEvent("other", "copy", /FailedMount.*other:default may not read acme\/chat@prod/);
    await cluster.kubectl("delete", "pod/copy", "-n", "other");
  });

  await t.test(
    "without the controller, a pod with a commit starts, and another says why it waits",
    { skip: releaseOnly },
    async () => {
      const scale = (count: number) =>
        cluster.kubectl("scale", "deployment/headpond-controller", "-n", "headpond", `--replicas=${count}`);
      await scale(0);
      await cluster.deleteRecreated("pods", "-n", "headpond", "--selector=app.kubernetes.io/component=controller");
      await Promise.all(["chat-0-1", "chat-1-0", "chat-1-1"].map(replace));
      await eventually("chat-0-1 reads v2", async () =>
        (await cluster.kubectl("logs", "chat-0-1", "-n", "team")).includes("v2"),
      );
      await untilEvent("team", "chat-1-1", /ModelAwaitingCommit.*waits for Headpond's controller/);
      await scale(1);
      await untilRead("chat", "v2", "v2", "v1", "v1");
    },
  );

  await t.test("a rollback replaces only the group that had moved", async () => {
    const untouched = async () => (await pods("chat")).slice(2).map(({ metadata }) => metadata?.uid);
    const before = await untouched();
    await release.headpond("rollback", "acme/chat@prod");
    await untilRead("chat", "v1", "v1", "v1", "v1");
    operator.updatedGroups = 2;
    assert.match(
      await release.headpond("rollout", "status", "acme/chat@prod", "--wait", "--timeout", "2m"),
      /GroupSet\/team\/chat is available/,
    );
    assert.deepEqual([await untouched(), operator.restoredCount], [before, 0]);
  });

  await t.test(
    "with the label alone no rank starts, and doctor names the annotation",
    { skip: releaseOnly },
    async () => {
      const metadata = { name: "plain", labels: { "headpond.dev/follow": "true" } };
      await cluster.apply([{ ...groupSetKind, metadata, spec: { template: { spec: template.spec } } }], "-n", "team");
      await eventually("its pods exist", async () => (await pods("plain")).length === 4);
      await untilEvent("team", "plain-1-1", /FailedMount.*could get different versions of acme\/chat@prod/);
      await eventually("doctor names it", async () => {
        await assert.rejects(release.headpond("doctor"), /plain: the label.*headpond.dev\/model: acme\/chat@prod/);
        return true;
      });
      assert.equal(operator.restoredCount, 0);
    },
  );
});
