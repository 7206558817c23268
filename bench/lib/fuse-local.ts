/**
 * Reads and metadata through mounts on one machine. All systems have their store and their cache on the same disk, and
 * take turns. Usage: `fuse-local.ts PART_JSON`
 */

import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../src/base/units.ts";
import { connect } from "../../src/client/connect.ts";
import { kernelMounts } from "../../src/io/system/mount-table.ts";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { until } from "../../src/testing/processes/shaped-cluster.ts";
import { bySize, round } from "./benchmark.ts";
import { emit, type FusePart, mountHeadpond, program, readWays, timed } from "./fuse-part.ts";
import { emitTurns, inTurn } from "./in-turns.ts";
import { startMaster, startWorker } from "./processes.ts";
import { writeRandomFile } from "./random-file.ts";

type Systems = Readonly<Record<string, () => Promise<number>>>;

const { size, metrics, peers, directory } = JSON.parse(process.argv[2] ?? "") as FusePart;
const fileBytes = bySize(size, { full: 1024, quick: 256, smoke: 12 }) * MiB;
const fileCount = bySize(size, { full: 100_000, quick: 10_000, smoke: 100 });
const turns = bySize(size, { full: 9, quick: 5, smoke: 1 });
const filesPerDirectory = 1000;
const name = "weights/model.safetensors";
const at = (path: string): string => join(directory, path);
const sizeText = `${fileBytes / MiB} MiB`;

await program("ip", "link", "set", "lo", "up");
await writeRandomFile(at("store/weights"), "model.safetensors", fileBytes);
for (let i = 0; i < fileCount && metrics.includes("find_stat"); i++) {
  const folder = at(`store/tree/${Math.floor(i / filesPerDirectory)}`);
  if (i % filesPerDirectory === 0) mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, `file-${i % filesPerDirectory}`), "");
}
const master = await startMaster(directory);
await startWorker(directory, master.address);
const client = connect({ masters: [master.address] });
await client.mount("/store", `file://${at("store")}`, { readOnly: true });
await until("live worker", 60_000, async () => (await client.workers()).workers.length === 1);
const { passthroughProblem } = await mountHeadpond(at("headpond"), "/store", at("cache-w1"), "live");
await mountHeadpond(at("fallback"), "/store", at("cache-w1"), "live,passthrough=off");
const peerNames = await mountPeers();

await load();
for (const way of readWays) {
  const isRandom = way === "random";
  const rate = (mount: string, dropsPages: boolean, count: number) => async () =>
    (isRandom ? count : fileBytes) / (await timed("read", at(`${mount}/${name}`), way, dropsPages, count));
  const [unit, what] = isRandom ? ["1/s", `${sizeText}, 4 KiB at random`] : ["B/s", sizeText];
  const note = passthroughProblem === undefined ? "" : `, WITHOUT passthrough: ${passthroughProblem}`;
  await compare(`passthrough_${way}`, unit, `${what}, in the page cache${note}`, {
    headpond: rate("headpond", false, 200_000),
    local: rate("store", false, 200_000),
  });
  await compare(`fallback_${way}`, unit, `${what}, cached by the server but not in the mount's page cache`, {
    headpond: rate("fallback", true, 5000),
    ...Object.fromEntries(peerNames.map((peer) => [peer, rate(peer, true, 5000)])),
  });
}
const read = (way: string, ranks: number) => async () =>
  fileBytes / (await timed("read", at(`fallback/${name}`), way, true, 0, ranks));
await compare("eight_readers", "B/s", `${sizeText} read by 8 processes at once without passthrough, bytes of all`, {
  headpond: async () => 8 * (await read("sequential", 8)()),
  "one reader": read("sequential", 1),
});
const advised = (step: number) => async () =>
  fileBytes / (await timed("read", at(`fallback/${name}`), "advised", true, step));
await compare("mmap_backwards", "B/s", `${sizeText} with MADV_SEQUENTIAL, from the end, without passthrough`, {
  headpond: advised(-1),
  forwards: advised(1),
});
if (metrics.includes("reclaimed_fault")) {
  const versions = at("cache-w1/versions");
  const cached = readdirSync(versions, { recursive: true, encoding: "utf8" }).find((each) => each.endsWith(".data"));
  const runs = bySize(size, { full: 500, quick: 100, smoke: 3 });
  const value = round(await timed("slowest_fault", at(`fallback/${name}`), join(versions, cached ?? ""), runs));
  const conditions = "the slowest page fault without passthrough, when every page has just been reclaimed; limit 1 s";
  emit({ system: "headpond", metric: "reclaimed_fault", value, unit: "s", runs, conditions });
}
await compare("cold_file", "B/s", `${sizeText} from a file:// store, one thread`, {
  headpond: cold(read("sequential", 1)),
  load: cold(async () => fileBytes / (await load())),
});
await compare(
  "cold_file_jumps",
  "B/s",
  `${sizeText} from a file:// store, 4 processes on one descriptor, 1 MiB at random`,
  {
    headpond: cold(read("jumps", 4)),
    sequential: cold(read("sequential", 1)),
  },
);
const walk = (mount: string) => async () => {
  // Every system's entries have expired in the kernel, as they have in the second pass over a large tree.
  if (size !== "smoke") await sleep(1100);
  return fileCount / (await timed("find_stat", at(`${mount}/tree`), fileCount));
};
const walkers = Object.fromEntries(["headpond", ...peerNames].map((mount) => [mount, walk(mount)]));
const walked = `${fileCount} files in directories of ${filesPerDirectory}, after a first pass`;
await compare("find_stat", "1/s", walked, walkers, Math.min(turns, 3));
process.exit();

/** The first turn fills the caches, and is not counted. */
async function compare(
  metric: string,
  unit: string,
  conditions: string,
  systems: Systems,
  turnCount = turns,
): Promise<void> {
  if (!metrics.includes(metric)) return;
  const values = new Map(Object.keys(systems).map((system) => [system, [] as number[]]));
  for (let turn = size === "smoke" ? 1 : 0; turn <= turnCount; turn++) {
    for (const [system, measure] of inTurn(Object.entries(systems), turn)) {
      const value = await measure();
      if (turn > 0) values.get(system)?.push(value);
    }
  }
  emitTurns(emit, { metric, unit, conditions }, values, Object.keys(systems).slice(1));
}

/** Returns its seconds. */
async function load(): Promise<number> {
  const began = performance.now();
  const job = await client.load(`/store/${name}`);
  for await (const { state } of job.progress({ intervalMs: 20 }))
    if (state === "failed") throw new Error("the load failed");
  return (performance.now() - began) / 1000;
}

function cold(measure: () => Promise<number>): () => Promise<number> {
  return async () => {
    await until("an empty cache", 60_000, async () => {
      await client.free(`/store/${name}`);
      return (await client.stat(`/store/${name}`)).cachedBytes === 0;
    });
    return measure();
  };
}

/** With their default settings, and their own cache of the file. */
async function mountPeers(): Promise<string[]> {
  const { rclone, juicefs } = peers;
  const start = async (peer: string, command: string, ...args: readonly string[]): Promise<void> => {
    mkdirSync(at(peer));
    const server = new ServerProcess(peer, command, [...args, at(peer), "--cache-dir", at(`${peer}-cache`)]);
    await until(`mount of ${peer}`, 60_000, async () => {
      if (server.hasExited) throw new Error(`${peer} has exited: ${server.log}`);
      return kernelMounts().some((mount) => mount.directory === at(peer));
    });
  };
  if (rclone !== undefined)
    await start("rclone", rclone, "mount", "--config", "", "--vfs-cache-mode", "full", at("store"));
  if (juicefs !== undefined) {
    const metadata = `sqlite3://${at("juicefs.db")}`;
    await program(
      juicefs,
      "format",
      "--no-agent",
      "--storage",
      "file",
      "--bucket",
      at("juicefs-store/"),
      metadata,
      "peer",
    );
    await start("juicefs", juicefs, "mount", "--no-agent", "--no-usage-report", "--backup-meta", "0", metadata);
    await program("cp", "-r", at("store/weights"), at("juicefs"));
    if (!metrics.includes("find_stat")) return Object.keys(peers);
    // Much faster than creating each file.
    mkdirSync(at("juicefs/tree"));
    await program("cp", "-r", at("store/tree/0"), at("juicefs/tree"));
    for (let i = 1; i < fileCount / filesPerDirectory; i++) {
      await program(juicefs, "clone", "--no-agent", at("juicefs/tree/0"), at(`juicefs/tree/${i}`));
    }
  }
  return Object.keys(peers);
}
