/**
 * Faults between masters and the bucket that holds their journal, as a program inside `runInNamespaces`: a real S3
 * server on a host of its own that is slow, lossy, cut off from one master or from all, or paused. As in
 * masters-faults.ts clients work all the time, and what they saw must be linearizable.
 *
 * bucket-masters-faults.ts SCENARIO SEED DIRECTORY
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { startEnsembleOn } from "../processes/ensemble-on-host.ts";
import type { MasterNode } from "../processes/master-group.ts";
import { runScenario, Stage, type StageOptions } from "../processes/masters-stage.ts";
import { findS3Server, type S3Server, startS3Server } from "../processes/s3-server.ts";

const zookeeperHost = "zk";
const bucketHost = "s3";
const bucket = "journal";
/** A master waits 5 s for a store before it lets others try. */
const longMs = 8000;

let server: S3Server;

async function open(options: StageOptions): Promise<Stage> {
  const { directory } = options;
  return Stage.open({
    ...options,
    hosts: [zookeeperHost, bucketHost],
    prepare: async (network) => {
      const { ensemble } = await startEnsembleOn(zookeeperHost, network, directory);
      const found = await findS3Server();
      assert.ok("binary" in found, JSON.stringify(found));
      server = await startS3Server(found, { host: network.address(bucketHost), prefix: network.prefix(bucketHost) });
      server.makeBucket(bucket);
      const { endpoint, region, accessKeyId, secretAccessKey } = server;
      const servers = ensemble.servers.map(({ host, port }) => `${host}:${port}`);
      const storeOptions = { endpoint, region, accessKeyId, secretAccessKey };
      const store = `s3://${bucket}/masters`;
      return { zookeeper: { servers, root: "/headpond", sessionTimeout: "1s", store, storeOptions } };
    },
  });
}

async function bucketFaults(stage: Stage): Promise<void> {
  const { network, group } = stage;
  const heal = (): void => network.heal();
  await stage.fault("the bucket's link has 2 Mbit/s", () => network.slow(bucketHost, 2000), heal, 4000);
  await stage.fault("the bucket's link loses 10 %", () => network.lose(bucketHost, 10), heal, 4000);
  let [node] = (await stage.followers()) as [MasterNode];
  await stage.fault("a standby cut off from the bucket", () => network.cut([node.id, bucketHost]), heal, 4000);
  node = await stage.leader();
  await stage.fault("the primary cut off from the bucket", () => network.cut([node.id, bucketHost]), heal, 2000);
  const stopFor = async (ms: number): Promise<void> => {
    server.freeze();
    await sleep(ms);
    server.thaw();
  };
  await stage.fault(
    "the bucket stands still for a moment",
    () => stopFor(1000),
    () => {},
  );
  await stage.fault(
    "the bucket stands still for long",
    () => stopFor(longMs),
    () => {},
  );
  node = await stage.leader();
  await stage.fault(
    "the primary killed while the bucket's link has 2 Mbit/s",
    async () => {
      network.slow(bucketHost, 2000);
      await node.kill();
    },
    async () => {
      heal();
      await group.start(node);
    },
  );
}

await runScenario({ bucket: { masters: 3, run: bucketFaults } }, open);
