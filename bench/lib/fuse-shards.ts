/**
 * Four ranks save their shards as safetensors does, into one directory and into four. Like an object store, the S3
 * server has a low throughput per connection, so the ranks gain only by uploading at the same time. Usage:
 * `fuse-shards.ts PART_JSON`
 */

import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { type AddressInfo, createConnection, createServer } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../src/base/units.ts";
import { connect } from "../../src/client/connect.ts";
import { startS3Server } from "../../src/testing/processes/s3-server.ts";
import { until } from "../../src/testing/processes/shaped-cluster.ts";
import { bySize } from "./benchmark.ts";
import { emit, type FusePart, mountHeadpond, program, timed } from "./fuse-part.ts";
import { emitTurns, inTurn } from "./in-turns.ts";
import { startMaster, startWorker } from "./processes.ts";

const { size, peers, directory } = JSON.parse(process.argv[2] ?? "") as FusePart;
const ranks = [0, 1, 2, 3];
/** One part, and so one connection. */
const shardBytes = bySize(size, { full: 12, quick: 8, smoke: 0.25 }) * MiB;
const turns = bySize(size, { full: 5, quick: 3, smoke: 1 });
const connectionBytesPerSecond = 2e6;
const mount = join(directory, "headpond");

await program("ip", "link", "set", "lo", "up");
process.env["TMPDIR"] = directory;
const server = await startS3Server({ name: "versitygw", binary: peers.versitygw ?? "" });
const { region, accessKeyId, secretAccessKey } = server;
server.makeBucket("runs");
const endpoint = await startSlowProxy(new URL(server.endpoint));
const master = await startMaster(directory);
await startWorker(directory, master.address);
const client = connect({ masters: [master.address] });
await client.mount("/runs", "s3://runs", { options: { endpoint, region, accessKeyId, secretAccessKey } });
await until("live worker", 60_000, async () => (await client.workers()).workers.length === 1);
await mountHeadpond(mount, "/runs", join(directory, "cache-w1"), "rw");

const layouts = new Map([
  ["headpond", (turn: number) => ranks.map(() => join(mount, `shared-${turn}`))],
  ["four directories", (turn: number) => ranks.map((rank) => join(mount, `own-${turn}-${rank}`))],
]);
const seconds = new Map([...layouts.keys()].map((layout) => [layout, [] as number[]]));
for (let turn = 0; turn < turns; turn++) {
  for (const [layout, directoriesOf] of inTurn(layouts, turn)) {
    const directories = directoriesOf(turn);
    // Not synchronously: the store is reached through this process.
    for (const each of new Set(directories)) await mkdir(each);
    seconds.get(layout)?.push(await timed("save_shards", directories, shardBytes));
  }
}
const conditions = `4 ranks, ${shardBytes / MiB} MiB each, renamed while open; S3 takes ${connectionBytesPerSecond / 1e6} MB/s per connection`;
emitTurns(emit, { metric: "shards_one_directory", unit: "s", conditions }, seconds, ["four directories"]);
process.exit();

/** Returns its endpoint. */
async function startSlowProxy(target: URL): Promise<string> {
  async function* paced(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
    for await (const chunk of chunks) {
      await sleep((1000 * chunk.length) / connectionBytesPerSecond);
      yield chunk;
    }
  }
  const proxy = createServer((near) => {
    const far = createConnection(Number(target.port), target.hostname);
    for (const copying of [pipeline(near, paced, far), pipeline(far, near)]) copying.catch(() => {});
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
}
