/** Lets a release write a Raft journal and a shared one, each with a checkpoint and entries after it. */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { formatAddress } from "../../base/address.ts";
import type { ZooKeeperEnsemble } from "../processes/zookeeper-ensemble.ts";
import { changeNames } from "./record-home.ts";
import { host, type ReleaseProgram } from "./release-program.ts";
import { type Report, reportOf } from "./report.ts";

const rpc = `${host}:7270`;

/** Leaves `raft` and `raft-backup`. */
export function recordRaft(program: ReleaseProgram, directory: string): Promise<Report> {
  const listen = `${host}:7272`;
  const journal = { type: "raft", raft: { listen, members: { m1: listen } } };
  return record(program, join(directory, "raft"), journal, join(directory, "raft-backup"));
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
  return record(program, join(directory, "shared"), { type: "zookeeper", zookeeper });
}

async function record(program: ReleaseProgram, dir: string, journal: object, backup?: string): Promise<Report> {
  const config = { cluster: { id: crypto.randomUUID() }, master: { dir, rpc, http: `${host}:7271` }, journal };
  await program.run(["format"], config);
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
