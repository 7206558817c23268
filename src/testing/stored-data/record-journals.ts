/** Lets a release write a Raft journal and a shared one, each with a checkpoint and entries after it. */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { formatAddress } from "../../base/address.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import type { ZooKeeperEnsemble } from "../processes/zookeeper-ensemble.ts";
import { changeNames } from "./record-home.ts";
import { host, type ReleaseProgram } from "./release-program.ts";
import { type Report, reportOf } from "./report.ts";

const rpc = `${host}:7270`;
const http = `${host}:7271`;

/** Leaves `raft` and `raft-backup`. */
export async function recordRaft(program: ReleaseProgram, directory: string): Promise<Report> {
  const dir = join(directory, "raft");
  const listen = `${host}:7272`;
  const clusterId = crypto.randomUUID() as string as ClusterId;
  await program.format(dir, { type: "raft", id: "m1" as MasterId, founders: { m1: listen }, clusterId });
  const journal = { type: "raft", raft: { listen } };
  return record(program, { master: { dir, rpc, http }, journal }, join(directory, "raft-backup"));
}

/** Leaves `shared` and `shared-store`. */
export async function recordShared(
  program: ReleaseProgram,
  directory: string,
  { servers }: ZooKeeperEnsemble,
): Promise<Report> {
  const store = join(directory, "shared-store");
  await mkdir(store);
  const zookeeper = {
    servers: servers.map(formatAddress),
    root: `/${crypto.randomUUID()}`,
    sessionTimeout: "10s",
    store: `file://${store}`,
  };
  const config = { master: { dir: join(directory, "shared"), rpc, http }, journal: { type: "zookeeper", zookeeper } };
  await program.run(["format"], config);
  return record(program, config);
}

async function record(program: ReleaseProgram, config: object, backup?: string): Promise<Report> {
  const master = await program.start("master", config);
  await using client = await program.connect({ masters: [rpc] });
  await changeNames(client, "/before");
  await client.journalCheckpoint();
  await changeNames(client, "/after");
  await client.remove("/before/größer/empty");
  const report = await reportOf(client, program.release);
  if (backup !== undefined) await program.backUp(rpc, backup);
  await client.close();
  await master.stop();
  return report;
}
