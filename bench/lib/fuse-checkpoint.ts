/**
 * Writes a checkpoint through a FUSE mount until it is in a real S3 server, beside s5cmd, which uploads a local file that
 * is in the page cache. Usage: `fuse-checkpoint.ts PART_JSON`
 */

import { rmSync } from "node:fs";
import { join } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { connect } from "../../src/client/connect.ts";
import { HostNetwork } from "../../src/testing/processes/network-namespaces.ts";
import { startS3Server } from "../../src/testing/processes/s3-server.ts";
import { until } from "../../src/testing/processes/shaped-cluster.ts";
import { bySize } from "./benchmark.ts";
import { emit, type FusePart, mountHeadpond, program } from "./fuse-part.ts";
import { emitTurns, inTurn } from "./in-turns.ts";
import { usageOf } from "./process-usage.ts";
import { startMaster, startWorker } from "./processes.ts";
import { writeRandomFile } from "./random-file.ts";

const { size, metrics, peers, directory } = JSON.parse(process.argv[2] ?? "") as FusePart;
const fileBytes = bySize(size, { full: 2048, quick: 256, smoke: 20 }) * MiB;
const turns = bySize(size, { full: 3, quick: 3, smoke: 1 });
const linkMegabits = 1000;
const at = (path: string): string => join(directory, path);
const source = at("local/checkpoint.pt");

const network = HostNetwork.create(["s3"]);
// The server's directory then lies on the same disk as the cache, and is removed with it.
process.env["TMPDIR"] = directory;
const place = { host: network.address("s3"), prefix: network.prefix("s3") };
const server = await startS3Server({ name: "versitygw", binary: peers.versitygw ?? "" }, place);
const { endpoint, region, accessKeyId, secretAccessKey } = server;
server.makeBucket("runs");
await writeRandomFile(at("local"), "checkpoint.pt", fileBytes);
const master = await startMaster(directory);
const worker = await startWorker(directory, master.address);
const client = connect({ masters: [master.address] });
await client.mount("/runs", "s3://runs", { options: { endpoint, region, accessKeyId, secretAccessKey } });
await until("live worker", 60_000, async () => (await client.workers()).workers.length === 1);
await mountHeadpond(at("headpond"), "/runs", at("cache-w1"), "rw");

let serial = 0;
const uploads: Readonly<Record<string, (name: string) => Promise<unknown>>> = {
  // As `torch.save`: the size is not announced, and the writes are sequential.
  headpond: (name) =>
    program("dd", `if=${source}`, `of=${at(`headpond/${name}`)}`, "bs=16M", "conv=fsync", "status=none"),
  ...(peers.s5cmd !== undefined && { s5cmd: s5cmd }),
};

await compare("checkpoint_s3", "on an unlimited link, so that the CPUs limit client and server");
network.slow("s3", linkMegabits * 1000);
await compare("checkpoint_s3_shaped", `on a link of ${linkMegabits} Mbit/s`);
process.exit();

/** With its default settings: five parts of 50 MiB at once. */
function s5cmd(name: string): Promise<unknown> {
  const identity = [
    `AWS_ACCESS_KEY_ID=${accessKeyId}`,
    `AWS_SECRET_ACCESS_KEY=${secretAccessKey}`,
    `AWS_REGION=${region}`,
  ];
  const command = [peers.s5cmd ?? "", "--endpoint-url", endpoint, "cp", source, `s3://runs/${name}`];
  return program("env", "AWS_EC2_METADATA_DISABLED=true", ...identity, ...command);
}

async function compare(metric: string, link: string): Promise<void> {
  if (!metrics.includes(metric)) return;
  const rates = new Map(Object.keys(uploads).map((system) => [system, [] as number[]]));
  const workerSeconds: number[] = [];
  for (let turn = 0; turn < turns; turn++) {
    for (const [system, upload] of inTurn(Object.entries(uploads), turn)) {
      const name = `${system}-${++serial}.pt`;
      // Otherwise one system would pay for writing the other's pages back.
      await program("sync", "--file-system", directory);
      const [usage] = await usageOf([worker.process], async () => {
        const beganMs = performance.now();
        await upload(name);
        rates.get(system)?.push((fileBytes / (performance.now() - beganMs)) * 1000);
      });
      const object = join(server.directory, "runs", name);
      await program("cmp", source, object);
      if (system !== "headpond") rmSync(object);
      else {
        workerSeconds.push(((usage?.cpuSeconds ?? 0) / fileBytes) * 1024 * MiB);
        await client.remove(`/runs/${name}`);
      }
    }
  }
  const conditions = `${fileBytes / MiB} MiB until versitygw has the object, ${link}`;
  emitTurns(emit, { metric, unit: "B/s", conditions }, rates, ["s5cmd"]);
  emitTurns(
    emit,
    { metric: `${metric}_worker_cpu`, unit: "s/GiB", conditions },
    new Map([["headpond", workerSeconds]]),
    [],
  );
}
