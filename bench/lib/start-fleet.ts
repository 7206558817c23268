/**
 * Eight cold nodes start one model at once, inside `runInNamespaces`. The bucket is as fast as one link, and each disk
 * half as fast. Prints the seconds until the last node has read the weights, with Headpond and with `s5cmd`.
 *
 * Usage: `start-fleet.ts DIRECTORY S5CMD SHARD_BYTES LINK_BYTES_PER_SECOND`
 */

import { join } from "node:path";
import type { WorkerId } from "../../src/base/ids.ts";
import { mountPath, ShapedCluster } from "../../src/testing/processes/shaped-cluster.ts";
import { SlowDisk } from "./slow-disk.ts";
import { clientEnvironment, readShards, shardNames, startBucket, timeScript, writeShards } from "./start-rig.ts";
import { touchMemory } from "./touch-memory.ts";

const [directory = "", s5cmd = "", shardBytes, rate] = process.argv.slice(2);
const bytesPerSecond = Number(rate);

async function measure(): Promise<Record<string, number>> {
  await using stack = new AsyncDisposableStack();
  const disks = Array.from({ length: 8 }, () => stack.use(new SlowDisk(directory, bytesPerSecond / 2)));
  const cluster = await ShapedCluster.start({
    directory,
    workers: disks.map(() => ({ bytesPerSecond, capacity: "4GiB" })),
    origin: { bytesPerSecond, fileBytes: [1] },
    worker: { files: "ready" },
  });
  stack.defer(() => cluster.close());
  const { client, network } = cluster;
  const model = join(directory, "model");
  await writeShards(model, Number(shardBytes));
  const bucket = stack.use(await startBucket(model, ["sha256"], network.address("origin"), network.prefix("origin")));
  await client.unmount(mountPath);
  await client.mount(mountPath, "s3://sha256", { options: bucket.options });
  disks.forEach((disk, i) => disk.add(cluster.worker(`n${i + 1}`).process.pid));
  const onAllNodes = async (script: (name: string) => Promise<string>): Promise<number> => {
    await touchMemory(disks.length * shardNames.length * Number(shardBytes));
    const beganMs = performance.now();
    const starts = disks.map(async (disk, i) => {
      const name = `n${i + 1}`;
      await timeScript(await script(name), clientEnvironment(bucket.endpoint), [
        ...disk.prefix,
        ...network.prefix(name),
      ]);
    });
    await Promise.all(starts);
    return (performance.now() - beganMs) / 1000;
  };
  return {
    headpond: await onAllNodes(async (name) => {
      return readShards(
        (await client.acquireModel("acme/model", { worker: name as WorkerId, holder: name })).directory,
      );
    }),
    s5cmd: await onAllNodes(async (name) => {
      const copy = join(directory, `copy-${name}`);
      return `'${s5cmd}' cp 's3://sha256/acme/model/*' '${copy}/'; ${readShards(copy)}`;
    }),
  };
}

process.stdout.write(`${JSON.stringify(await measure())}\n`);
process.exit();
