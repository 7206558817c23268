/**
 * The failover cases that need separate hosts and disks, run inside `runInNamespaces`: a leader partitioned from the
 * other masters (not from its clients) or also from ZooKeeper, and a leader with a hung disk. One JSON line per round.
 *
 * Usage: `failover-in-namespaces.ts cut|cut-zookeeper|hang ROUNDS DIRECTORY`
 */

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import type { MasterGroupOptions, MasterNode } from "../../src/testing/processes/master-group.ts";
import { HostNetwork } from "../../src/testing/processes/network-namespaces.ts";
import { withZooKeeper } from "../../src/testing/processes/zookeeper-ensemble.ts";
import { type Fault, HeadpondMasters } from "./headpond-masters.ts";
import type { FailoverResult } from "./peer.ts";

const ids = ["m1", "m2", "m3"];
/** The host of all three servers. */
const zookeeperHost = "zk";
/** Three sessions. */
const cutMs = 3000;
const imageMiB = 1024;

async function main(kind: string, rounds: number, directory: string): Promise<void> {
  const network = HostNetwork.create([...ids, zookeeperHost]);
  const options: MasterGroupOptions = {
    directory,
    host: (index) => network.address(ids[index] as string),
    prefix: (index) => network.prefix(ids[index] as string),
  };
  if (kind !== "cut-zookeeper") {
    if (kind === "hang") for (const id of ids) await mountImage(join(directory, id), join(directory, `${id}.img`));
    const cut: Fault = { strike: (leader) => network.split([leader.id]), relieve: () => network.heal() };
    const hang: Fault = {
      strike: (leader) => freeze(leader, "--freeze"),
      relieve: (leader) => freeze(leader, "--unfreeze"),
    };
    await strikeOften(options, rounds, (masters) => masters.disabled(kind === "cut" ? cut : hang));
    if (kind === "hang") for (const id of ids) spawnSync("umount", [join(directory, id)]);
    return;
  }
  const host = { host: network.address(zookeeperHost), prefix: network.prefix(zookeeperHost) };
  await withZooKeeper(
    directory,
    async ({ servers }) => {
      const store = join(directory, "shared");
      await mkdir(store);
      const addresses = servers.map((server) => `${server.host}:${server.port}`);
      const zookeeper = { servers: addresses, sessionTimeout: "1s", store: `file://${store}` };
      const cut: Fault = {
        strike: ({ id }) => {
          const others = [...ids.filter((other) => other !== id), zookeeperHost];
          network.cut(...others.map((other) => [id, other] as const));
        },
        relieve: () => network.heal(),
      };
      // The primary continues until the servers expire its session and another master claims an epoch.
      await strikeOften({ ...options, zookeeper }, rounds, (masters) => masters.interrupted(cut, cutMs));
    },
    host,
  );
}

async function strikeOften(
  options: MasterGroupOptions,
  rounds: number,
  strike: (masters: HeadpondMasters) => Promise<FailoverResult>,
): Promise<void> {
  const masters = await HeadpondMasters.start(options);
  try {
    for (let round = 0; round < rounds; round++) process.stdout.write(`${JSON.stringify(await strike(masters))}\n`);
  } finally {
    await masters.close();
  }
}

/** A separate file system, which hangs all writes and flushes while it is frozen. */
async function mountImage(path: string, image: string): Promise<void> {
  await mkdir(path);
  for (const command of [
    ["truncate", "--size", `${imageMiB}M`, image],
    ["mkfs.ext4", "-q", image],
    ["mount", "-o", "loop", image, path],
  ]) {
    const [program = "", ...args] = command;
    const done = spawnSync(program, args);
    if (done.status !== 0) throw new Error(`${command.join(" ")} ended with ${done.status}: ${String(done.stderr)}`);
  }
}

async function freeze({ directory }: MasterNode, how: "--freeze" | "--unfreeze"): Promise<void> {
  const child = spawn("fsfreeze", [how, directory], { stdio: "inherit" });
  const [code] = (await once(child, "close")) as [number];
  if (code !== 0) throw new Error(`fsfreeze ${how} ${directory} ended with ${code}`);
}

const [kind = "", rounds = "", directory = ""] = process.argv.slice(2);
await main(kind, Number(rounds), directory);
