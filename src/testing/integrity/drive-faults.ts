/** The faults of the drive checker. Each ends with a node that works. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Random } from "../../base/random.ts";
import { polling } from "../until.ts";
import { type DriveNode, type Engine, Violation } from "./drive-node.ts";
import { RealDrive } from "./real-drive.ts";

export type DriveFault = { readonly name: string; readonly inject: (node: DriveNode, random: Random) => Promise<void> };

const until = polling({ timeoutMs: 60_000, intervalMs: 50 });
/** Enough new names to make the master's state file grow. */
const listedNames = 4000;

export const driveFaults: readonly DriveFault[] = [
  { name: "power cut after a load", inject: (node, random) => cutAfter(node, random, (name) => node.load(name)) },
  {
    name: "power cut after a start",
    inject: (node, random) =>
      cutAfter(node, random, (name) => node.start(name, random.pick(["renewed", "long"] as const))),
  },
  { name: "power cut while the state grows", inject: cutWhileStateGrows },
  { name: "writes fail for a moment", inject: (node) => refuseWrites(node, "briefly") },
  { name: "writes keep failing", inject: (node) => refuseWrites(node, "for good") },
  { name: "drive hangs", inject: hang },
  { name: "drive stalls", inject: stall },
  { name: "drive dies", inject: die },
  { name: "drive is slow", inject: slow },
  { name: "drive is full", inject: fill },
  { name: "worker killed", inject: killWorker },
];

async function cutAfter(node: DriveNode, random: Random, act: (name: string) => Promise<unknown>): Promise<void> {
  const name = await node.publish();
  await act(name);
  // As soon as the name appears, or at any time before that.
  const { drives, cluster } = node.parts;
  const isNamed = (): boolean => drives.some(({ path }) => existsSync(join(path, "cache/files/acme", name)));
  const endMs = performance.now() + random.pick([random.between(0, 1500), 10_000, 10_000]);
  while (!isNamed() && performance.now() < endMs) await sleep(10);
  cluster.workers[0]?.process.child.kill("SIGSTOP");
  for (const drive of drives) await drive.commitJournal();
  await node.powerCycle();
  await node.start(name);
}

async function cutWhileStateGrows(node: DriveNode, random: Random): Promise<void> {
  const { client, cluster, masterDrive, store } = node.parts;
  // A clean stop syncs the file, so that its first pages are overwritten in place from now on.
  await cluster.restartMaster("SIGTERM");
  const folder = `names-${random.uint32()}`;
  await mkdir(join(store, folder));
  for (let i = 0; i < listedNames; i++) await writeFile(join(store, folder, String(i).padStart(120, "0")), "");
  for await (const _ of client.sync(`/models/${folder}`, { recursive: true }));
  // The state reaches its file in the background.
  await sleep(2000);
  await node.powerCycle([join(masterDrive.path, "master/state/state.mdb")]);
  await rm(join(store, folder), { recursive: true });
}

async function refuseWrites(node: DriveNode, duration: "briefly" | "for good"): Promise<void> {
  const { drives, cluster, client } = node.parts;
  const name = await node.publish();
  // The blocks of a model that the start evicts would still take writes.
  await client.free("/models");
  // A small file is synced at once, so it would fail the start.
  await node.load(`${name}/config.json`);
  await node.untilSynced();
  const worker = cluster.workers[0]?.process ?? assert.fail();
  const logStart = worker.log.length;
  await whileAll(drives, "whileRefusingWrites", async () => {
    await node.start(name);
    const hasFailed = (): boolean => /a background write has failed|directory failed/.test(worker.log);
    // If only its index is refused, the file rightly waits until there is space.
    const isFull = (): boolean => worker.log.includes("no space: fills stop", logStart);
    await until("its sync ends", async () => hasFailed() || isFull() || (await node.isSynced()));
    // Blocks that the file system has freed in the meantime still take writes.
    node.parts.count(hasFailed() ? "syncs that were refused" : "syncs that escaped the refusal");
    // The other drive takes over from the failed one, and may then lack the space for an index in the same way.
    const isOtherFull = (): boolean => /directory failed.*no space: fills stop/s.test(worker.log);
    if (duration === "for good" && hasFailed()) await node.untilSynced(isOtherFull);
  });
  await node.untilSynced();
  await node.checkEngines("evict", { mayFail: true });
  // A refused block of a new directory makes ext4 read-only.
  await node.untilWhole({ mayHaveEnded: true });
  // The drive would take only direct writes for ten minutes.
  await node.powerCycle();
  await node.start(name);
}

async function hang(node: DriveNode): Promise<void> {
  const engine = await syncedEngine(node);
  const drive = node.driveOf(engine);
  const others = node.engines.filter((each) => node.driveOf(each) !== drive);
  const cold = await node.publish();
  await drive.whileHung(async () => {
    node.atFault = `${drive.path}/cache`;
    // A timed lease waits for the drive.
    const starts = [
      node.start(engine.name, "short"),
      node.start(cold),
      ...others.map(({ name }) => node.start(name, "short")),
    ];
    const [moved] = await Promise.all(starts);
    await requireMoved(node, moved ?? assert.fail(), drive);
  });
  await node.untilWhole();
}

/** Just after a start, so that its files are usually not synced yet. A further start waits or moves. */
async function stall(node: DriveNode, random: Random): Promise<void> {
  const seconds = random.between(10, 120);
  const cold = await node.publish();
  const engine = await node.start(await node.publish());
  const drive = node.driveOf(engine);
  const { started } = await drive.whileHung(async () => {
    node.atFault = `${drive.path}/cache`;
    node.parts.count((await node.isSynced()) ? "stalls after the sync" : "stalls before the sync");
    const starting = node.start(random.pick([engine.name, cold]), "short");
    starting.catch(() => {});
    await sleep(seconds * 1000);
    if (seconds > 30) await node.requireDoctor(node.atFault);
    return { started: starting };
  });
  await started;
  await node.untilSynced();
  await node.untilWhole();
}

async function die(node: DriveNode): Promise<void> {
  const engine = await syncedEngine(node);
  const drive = node.driveOf(engine);
  await RealDrive.cutPower([drive]);
  node.atFault = `${drive.path}/cache`;
  await requireMoved(node, await node.start(engine.name), drive);
  await node.checkEngines("evict", { mayFail: true });
  await node.powerCycle();
}

async function slow(node: DriveNode, random: Random): Promise<void> {
  const name = await node.publish();
  await whileAll(node.parts.drives, "whileSlow", async () => {
    await node.start(name, random.pick(["renewed", "short", "long"] as const));
    await node.start(name, "short");
    await node.untilSynced();
  });
}

async function fill(node: DriveNode): Promise<void> {
  const engine = await syncedEngine(node);
  await node.driveOf(engine).whileFull(async () => {
    await node.start(engine.name, "short");
    await node.start(engine.name);
  });
  // The worker would notice the free space only at its next check.
  await node.parts.cluster.restartWorker(0, "SIGTERM");
  await node.untilLive();
}

async function killWorker(node: DriveNode): Promise<void> {
  const engine = await node.start(await node.publish());
  await node.parts.cluster.restartWorker(0);
  await node.untilLive();
  const leases = await node.parts.client.leases.list();
  if (!leases.some(({ holder }) => holder === engine.holder)) throw new Violation("a lease did not survive its worker");
}

async function syncedEngine(node: DriveNode): Promise<Engine> {
  const engine = await node.start(await node.publish(), "long");
  await node.untilSynced();
  return engine;
}

async function requireMoved(node: DriveNode, engine: Engine, from: RealDrive): Promise<void> {
  if (node.driveOf(engine) === from) throw new Violation(`${engine.name} was started from the drive that has stopped`);
  await node.requireDoctor(`${from.path}/cache`);
}

function whileAll(
  [drive, ...others]: readonly RealDrive[],
  fault: "whileSlow" | "whileRefusingWrites",
  act: () => Promise<void>,
): Promise<void> {
  return drive === undefined ? act() : drive[fault](() => whileAll(others, fault, act));
}
