/** The chart as a site. Home runs as processes on this machine, behind one address that pods can reach. */

import assert from "node:assert/strict";
import { randomFillSync } from "node:crypto";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { safetensors } from "../testing/fixtures/weight-files.ts";
import { eventually, gpuNodes, openCluster } from "../testing/kubernetes/cluster.ts";
import { createNamespace, describePods, podWithModel, Release } from "../testing/kubernetes/release.ts";
import { whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { sha256, writeModel } from "../testing/processes/cluster.ts";
import { startSecureHome } from "../testing/processes/secure-home.ts";
import { isReleaseCheck, releaseOnly } from "../testing/release-check.ts";

test("a site joins by helm install, and its pod mounts a version that was published at home", {
  skip: whyNoCluster(),
}, async (t) => {
  const cluster = await openCluster();
  const startMs = performance.now();
  const directory = await mkdtemp(join(tmpdir(), "headpond-test-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  await mkdir(join(directory, "store"));
  await using home = await startSecureHome(join(directory, "home"), join(directory, "store"), 1);
  let linkBytes = 0;
  const { server, address } = await cluster.forward(
    home.dataAddresses[0] ?? assert.fail(),
    (count) => (linkBytes += count),
  );
  t.after(() => void server.close());

  const { invitation } = await home.admin.sites.invite("tokyo", ["/models"], { address });
  const release = await Release.install(cluster, {
    site: { invitation },
    // Only the tests of the release check need several.
    masters: { replicas: isReleaseCheck ? 3 : 1 },
    controller: { followAliases: true },
    grants: [{ namespace: "team", right: "load", path: "/models" }],
  });
  await createNamespace(cluster, "team");

  const weights = safetensors([16 * MiB]);
  randomFillSync(weights, weights.length - 16 * MiB);
  await writeModel(join(directory, "store/acme/chat/v1"), {
    "config.json": "{}",
    "model.safetensors": weights,
    DONE: "",
  });
  for await (const _ of home.admin.sync("/models", { recursive: true }));
  await home.admin.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod", marker: "DONE" });
  await eventually("home sees the version on all of the site's nodes", async () => {
    const [site] = (await home.admin.policies.sites({ path: "/models" })).sites;
    return site?.versions.some(
      ({ readyWorkers, aliases }) => readyWorkers === gpuNodes.length && aliases.includes("prod"),
    );
  });

  await cluster.apply([podWithModel(cluster, "engine", 2, { model: "acme/chat@prod" })], "-n", "team");
  await cluster
    .kubectl("wait", "pod/engine", "-n", "team", "--for=condition=Ready", "--timeout=2m")
    .catch(async (cause) => {
      throw new Error((await describePods(cluster, "team")) + (await describePods(cluster, "headpond")), { cause });
    });
  const digest = () => cluster.exec("team", "engine", "sha256sum", "/model/model.safetensors");
  assert.equal(await digest(), `${sha256(weights)}  /model/model.safetensors\n`);

  await t.test(
    "with empty masters and a new invitation, it starts pods from its caches",
    { skip: releaseOnly },
    async () => {
      await release.loseMasters();
      const earlierBytes = linkBytes;
      const again = await home.admin.sites.invite("tokyo", ["/models"], { address, replace: true });
      const upgraded = release.upgrade({ site: { invitation: again.invitation } });
      const refreshing = setInterval(() => void release.refreshMasterFiles().catch(() => {}), 5000);
      await upgraded.finally(() => clearInterval(refreshing));
      await cluster.apply(
        gpuNodes.map((n) => podWithModel(cluster, `later-${n}`, n, { model: "acme/chat@prod" })),
        "-n",
        "team",
      );
      for (const pod of ["engine", ...gpuNodes.map((n) => `later-${n}`)]) {
        await cluster.kubectl("wait", `pod/${pod}`, "-n", "team", "--for=condition=Ready", "--timeout=4m");
        assert.ok(
          (await cluster.exec("team", pod, "sha256sum", "/model/model.safetensors")).startsWith(sha256(weights)),
        );
      }
      assert.ok(linkBytes - earlierBytes < 2 * MiB, `${linkBytes - earlierBytes} bytes came from home`);
      await eventually("doctor finds no problem", () => release.headpond("doctor"));
    },
  );

  await t.test("a Deployment follows a publish and a rollback", async () => {
    const labels = { app: "chat" };
    const { spec } = podWithModel(cluster, "chat", 3, { model: "acme/chat@prod" });
    const deployment = {
      apiVersion: "apps/v1",
      kind: "Deployment",
      metadata: { name: "chat", labels: { "headpond.dev/follow": "true" } },
      spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec } },
    };
    const serves = (config: string) =>
      eventually(`the Deployment's only pod has a commit, and the configuration ${config}`, async () => {
        const [pod, other] = await cluster.pods("team", "app=chat");
        const commit =
          pod?.metadata?.annotations?.["headpond.dev/commit"] ??
          pod?.spec?.volumes?.[0]?.csi?.volumeAttributes?.["commit"];
        if (other !== undefined || commit === undefined) return false;
        return (
          (await cluster.exec("team", pod?.metadata?.name ?? "", "cat", "/model/config.json").catch(String)) === config
        );
      });
    await cluster.apply([deployment], "-n", "team");
    await serves("{}");
    const config = '{"version":2}';
    await writeModel(join(directory, "store/acme/chat/v2"), {
      "config.json": config,
      "model.safetensors": safetensors([1000]),
      DONE: "",
    });
    for await (const _ of home.admin.sync("/models", { recursive: true }));
    await serves(config);
    const template = () => cluster.kubectl("get", "deployment/chat", "-n", "team", "-o=jsonpath={.spec.template}");
    const before = await template();
    await cluster.apply([deployment], "-n", "team");
    assert.equal(await template(), before, "applying the manifest again, as a GitOps tool does, keeps the commit");
    await home.admin.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v1", { rollback: true });
    await serves("{}");
  });

  await home.admin.sites.revoke("tokyo");
  await eventually("the site knows that it is revoked", async () =>
    (await cluster.exec("headpond", "statefulset/headpond-master", "headpond", "sites")).includes("was revoked"),
  );
  assert.equal(await digest(), `${sha256(weights)}  /model/model.safetensors\n`);
  t.diagnostic(`${Math.round((performance.now() - startMs) / 1000)} s after the cluster was up`);
});
