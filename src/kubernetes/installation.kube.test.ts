/** First installations: on a small cluster, with masters that cannot be scheduled, and with the ZooKeeper journal. */

import assert from "node:assert/strict";
import { chmodSync, mkdirSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { before, describe, test } from "node:test";
import type { V1PodList } from "@kubernetes/client-node";
import type { ClusterStatus } from "../base/cluster.ts";
import { eventually, openCluster, systemNode, type TestCluster } from "../testing/kubernetes/cluster.ts";
import {
  cacheDisk,
  chartDirectory,
  describePods,
  Release,
  releaseName,
  reset,
  type Values,
} from "../testing/kubernetes/release.ts";
import { whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { hasZooKeeper, withZooKeeper } from "../testing/processes/zookeeper-ensemble.ts";
import { releaseOnly } from "../testing/release-check.ts";

const inRelease = ["--namespace", releaseName];
const masterPods = ["pods", ...inRelease, "--selector=app.kubernetes.io/component=master"];
const noZooKeeper = !(await hasZooKeeper()) && "needs Debian's package zookeeper";

describe("a first installation", { skip: whyNoCluster() ?? releaseOnly }, () => {
  let cluster: TestCluster;
  before(async () => {
    cluster = await openCluster();
  });

  /** With the manual's values, and without those that other tests relax for the masters. */
  const helm = (verb: string, changes: Values, ...more: readonly string[]): Promise<string> => {
    const { repository, tag } = cluster.image;
    const grants = [{ namespace: "team", right: "load", path: "/" }];
    // The nodes use the disk of the test machine, which may have less than the default of 20 % free.
    const cache = { hostPath: cacheDisk, reserve: "64MiB" };
    const values = { image: { repository, tag }, cache, grants, ...changes };
    const namespace = verb === "install" && more.includes("--dry-run=server") ? "absent" : releaseName;
    return cluster.helm(
      [verb, releaseName, chartDirectory, "-n", namespace, "-f", "-", ...more],
      JSON.stringify(values),
    );
  };
  const headpond = (...args: readonly string[]) => cluster.exec(releaseName, "headpond-master-0", "headpond", ...args);

  test("says at once why its masters could not start", async () => {
    const plan = (masters: Values, more: Values = {}) =>
      helm(
        "install",
        { masters, csi: { enabled: false }, controller: { enabled: false }, ...more },
        "--dry-run=server",
      );
    for (const [masters, message] of [
      [{ antiAffinity: "required" }, /3 masters need a node each, and have 1 in all.*3 with GPUs/],
      [{ nodeSelector: { pool: "none" } }, /No node can run the masters.*1 without the label pool=none/],
      [{ resources: { requests: { memory: "100Ti" } } }, /Only 0 of 3 masters fit/],
      [
        { storage: { className: "fast" } },
        /need the StorageClass fast\. Set masters\.storage\.className to one of: local/,
      ],
    ] as const) {
      await assert.rejects(plan(masters), message);
    }
    assert.match(await plan({}), /3 masters share 1 node/);
    await plan({ antiAffinity: "required" }, { preflight: false });
    assert.doesNotMatch(await plan({ antiAffinity: "required", avoidGpuNodes: false }), /masters share/);
  });

  test("with masters that were never scheduled is repaired by an upgrade to the manual's values", {
    skip: releaseOnly,
  }, async () => {
    await reset(cluster);
    const stuck = { replicas: 5, antiAffinity: "required", storage: { className: "local" } };
    await helm("install", { preflight: false, masters: stuck });
    await eventually("one master has a node, and keeps the others from it", async () => {
      const { items } = await cluster.get<V1PodList>(...masterPods);
      return items.length === 5 && items.filter(({ spec }) => spec?.nodeName !== undefined).length === 1;
    });
    await helm("upgrade", {}, "--wait", "--timeout=4m").catch(async (cause: unknown) => {
      throw new Error(await describePods(cluster, releaseName), { cause });
    });
    await eventually("three masters run, and the workers", async () => {
      const { masters, workers } = JSON.parse(await headpond("cluster", "status", "--json")) as ClusterStatus;
      return masters.length === 3 && workers.filter(({ state }) => state === "live").length === 3;
    });
  });

  test("with ZooKeeper loses nothing when all masters are deleted with their disks", {
    skip: releaseOnly || noZooKeeper,
  }, async (t) => {
    const directory = await mkdtemp(join(tmpdir(), "headpond-test-"));
    t.after(() => rm(directory, { recursive: true, force: true }));
    await withZooKeeper(directory, async (ensemble) => {
      const links = await Promise.all(ensemble.servers.map((server) => cluster.forward(server)));
      t.after(() => links.map(({ server }) => server.close()));
      const zookeeper = { servers: links.map(({ address }) => address), existingClaim: "shared", sessionTimeout: "6s" };
      const journalIn = (name: string) => ({
        journal: {
          type: "zookeeper",
          zookeeper: { ...zookeeper, store: `file:///mnt/journal/${name}`, root: `/${name}` },
        },
      });
      const values = {
        ...journalIn("first"),
        backup: { uri: "file:///backups" },
        volumes: [{ name: "backups", hostPath: { path: "/mnt/volumes/shared/backups", type: "DirectoryOrCreate" } }],
        volumeMounts: [{ name: "backups", mountPath: "/backups" }],
      };
      const release = await Release.install(cluster, values, () =>
        addSharedVolume(cluster, ["first", "second", "backups"]),
      );
      const status = () => release.json<ClusterStatus>("cluster", "status");
      const { clusterId } = await status();
      await release.headpond("mount", "/kept", "workers://");
      await release.untilWorkersLive();
      const write = (name: string) =>
        cluster.exec(
          releaseName,
          "headpond-master-0",
          "sh",
          "-c",
          `echo ${name} >/tmp/f && headpond fs cp file:///tmp/f /kept/${name}`,
        );
      const read = (name: string) =>
        eventually(`${name} is read`, () => release.headpond("fs", "cat", `/kept/${name}`));
      await write("before");
      const { items: claims } = await cluster.get<{ items: unknown[] }>("pvc", ...inRelease);
      assert.equal(claims.length, 1, "the masters have no claims of their own");

      await cluster.kubectl("delete", ...masterPods, "--grace-period=0", "--force", "--wait=false");
      assert.equal(await read("before"), "before\n");
      assert.equal((await status()).clusterId, clusterId);
      await release.untilWorkersLive();
      await eventually("a write succeeds", () => write("after"));
      await eventually("doctor finds no problem", () => release.headpond("doctor"));

      await assert.rejects(release.upgrade({ journal: null }), /the masters use the journal zookeeper/);
      const fewer = { masters: { replicas: 2 } };
      await release.upgrade(fewer);
      await eventually("two masters are left", async () => (await status()).masters.length === 2);

      await cluster.kubectl("create", "job", "backup-now", "--from=cronjob/headpond-backup", ...inRelease);
      await cluster.kubectl("wait", "job/backup-now", "--for=condition=Complete", "--timeout=2m", ...inRelease);
      await release.headpond("fs", "rm", "/kept/before");
      await assert.rejects(release.upgrade({ ...fewer, restore: { id: "1" } }), /never overwrites a journal/);
      await release.upgrade({ ...fewer, ...journalIn("second"), restore: { id: "2" } });
      assert.notEqual((await status()).clusterId, clusterId);
      assert.match(await release.headpond("fs", "ls", "/kept"), /after[^]*before/);
    });
  });
});

/** The claim `shared`, with these directories. All masters run on the system node, so its disk is shared storage. */
async function addSharedVolume(cluster: TestCluster, directories: readonly string[]): Promise<void> {
  const path = "/mnt/volumes/shared";
  for (const name of directories) {
    mkdirSync(cluster.pathOnNode(systemNode, `${path}/${name}`), { recursive: true });
    chmodSync(cluster.pathOnNode(systemNode, `${path}/${name}`), 0o777);
  }
  const both = { storageClassName: "shared", accessModes: ["ReadWriteMany"] };
  const size = { storage: "1Gi" };
  const objects = [
    { kind: "PersistentVolume", spec: { ...both, capacity: size, hostPath: { path } } },
    { kind: "PersistentVolumeClaim", spec: { ...both, resources: { requests: size }, volumeName: "shared" } },
  ];
  await cluster.apply(
    objects.map((each) => ({ apiVersion: "v1", metadata: { name: "shared" }, ...each })),
    ...inRelease,
  );
}
