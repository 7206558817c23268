/**
 * `npm run soak -- drives`: the integrity checker on real drives (docs/internals/testing.md). A round injects each fault
 * once, in an order that the seed decides, while engines keep their models mapped. It runs in a private mount namespace.
 */

import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdir, mkdtemp, readlink, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { Random } from "../../base/random.ts";
import { connect } from "../../client/connect.ts";
import { type TestCluster, withCluster } from "../processes/cluster.ts";
import { plantedEnvironment } from "../simulators/planted-process.ts";
import { driveFaults } from "./drive-faults.ts";
import { driveMutations } from "./drive-mutations.ts";
import { DriveNode, driveCapacityBytes, Violation } from "./drive-node.ts";
import { RealDrive, whyNoRealDrives } from "./real-drive.ts";

export const drivesUsage =
  "npm run soak -- drives [--fs ext4|xfs] [--minutes M | --rounds R] [--seed S] [--faults REGEX] [--plant BUG]";

/** Names the mount namespace of the first process, which the second must have left. */
const namespaceVariable = "DRIVE_CHECKER_PARENT";
const logLinesShown = 30;

/** Returns the exit code. */
export async function soakDrives(args: readonly string[]): Promise<number> {
  const text = { type: "string" } as const;
  const options = { fs: text, minutes: text, rounds: text, seed: text, faults: text, plant: text };
  const { values } = parseArgs({ args, options });
  const { fs = "ext4", plant } = values;
  const seed = Number(values.seed ?? randomInt(1, 2 ** 31));
  const minutes = Number(values.minutes ?? Number.POSITIVE_INFINITY);
  const rounds = Number(values.rounds ?? (values.minutes === undefined ? 1 : Number.POSITIVE_INFINITY));
  const mutation = driveMutations.find(({ name }) => name === plant);
  const faults = driveFaults.filter(({ name }) => new RegExp(values.faults ?? mutation?.faults ?? "").test(name));
  const isValid = Number.isSafeInteger(seed) && minutes > 0 && rounds > 0 && faults.length > 0;
  if ((fs !== "ext4" && fs !== "xfs") || !isValid || (plant !== undefined && mutation === undefined)) {
    console.error(`usage: ${drivesUsage}`);
    return 2;
  }
  const obstacle = whyNoRealDrives(fs);
  if (obstacle !== false) {
    console.error(`the drive checker cannot run: ${obstacle}`);
    return 2;
  }
  const namespace = await readlink("/proc/self/ns/mnt");
  if ((process.env[namespaceVariable] ?? namespace) === namespace) return inPrivateNamespace(namespace);

  const interrupted = new AbortController();
  for (const name of ["SIGINT", "SIGTERM"]) process.on(name, () => interrupted.abort());
  const startMs = performance.now();
  const seconds = (): number => Math.round((performance.now() - startMs) / 1000);
  const counts = new Map<string, number>();
  const count = (name: string): void => void counts.set(name, (counts.get(name) ?? 0) + 1);
  const isOver = (): boolean => interrupted.signal.aborted || seconds() >= minutes * 60;

  await using stack = new AsyncDisposableStack();
  const directory = await mkdtemp(join(tmpdir(), "headpond-drives-"));
  stack.defer(() => rm(directory, { recursive: true, force: true }));
  const masterDrive = stack.use(await RealDrive.create(join(directory, "master"), fs));
  const drives: RealDrive[] = [];
  for (const name of ["a", "b"]) drives.push(stack.use(await RealDrive.create(join(directory, name), fs)));
  const store = join(directory, "store");
  await mkdir(store);

  const check = async (cluster: TestCluster): Promise<string | undefined> => {
    await using client = connect({ masters: [cluster.masterAddress] });
    const node = new DriveNode({ cluster, client, masterDrive, drives, store, count });
    const random = new Random(seed);
    let current = "the start";
    try {
      await client.mount("/models", `file://${store}`);
      for (let round = 0; round < rounds && !isOver(); round++) {
        for (const { name, inject } of random.shuffle([...faults])) {
          if (isOver()) break;
          current = name;
          await inject(node, random);
          await node.checkEngines("evict");
          await node.trim();
          count(`fault: ${name}`);
        }
      }
      return undefined;
    } catch (error) {
      const logs = [cluster.master, ...cluster.workers].map(
        ({ process: { name, log } }) => `log of ${name}:\n${log.split("\n").slice(-logLinesShown).join("\n")}`,
      );
      const what = error instanceof Violation ? error.message : `the run failed: ${(error as Error).stack}`;
      const leases = await client.leases.list({ timeoutMs: 2000 }).catch(() => []);
      const leased = leases.map(({ kind, directory }) => `${kind} lease on ${directory}`);
      return [`VIOLATION in "${current}": ${what}`, ...leased, ...logs].join("\n");
    } finally {
      await node.close();
    }
  };
  const violation = await withCluster(1, check, {
    master: { dir: join(masterDrive.path, "master"), workerTimeout: "10s" },
    worker: () => ({
      files: "ready",
      dirs: drives.map(({ path }) => ({ path: join(path, "cache"), capacity: `${driveCapacityBytes}B` })),
    }),
    environment: mutation === undefined ? {} : plantedEnvironment(mutation.edits),
  });
  for (const name of [...counts.keys()].sort()) console.log(`${String(counts.get(name)).padStart(8)}  ${name}`);
  console.log(`drives: ${fs}, seed ${seed}, ${seconds()} s: ${violation ?? "no violation"}`);
  return violation === undefined ? 0 : 1;
}

async function inPrivateNamespace(namespace: string): Promise<number> {
  const words = ["--mount", "--propagation", "private", process.execPath, ...process.argv.slice(1)];
  const child = spawn("unshare", words, { stdio: "inherit", env: { ...process.env, [namespaceVariable]: namespace } });
  for (const name of ["SIGINT", "SIGTERM"] as const) process.on(name, () => child.kill(name));
  await once(child, "exit");
  return child.exitCode ?? 1;
}
