/** Faults that leave every master running and answering heartbeats, for the fault tests of both journals. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { connect } from "../../client/connect.ts";
import type { MasterNode } from "../processes/master-group.ts";
import type { Stage } from "../processes/masters-stage.ts";
import { SlowDisks } from "../processes/slow-disks.ts";
import { polling } from "../until.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 100 });
const hungMs = 3_600_000;

export async function sickDisks(stage: Stage): Promise<void> {
  const { group } = stage;
  const disks = new SlowDisks(stage.directory);
  const delayAll = (flushMs: number) => Promise.all(group.nodes.map((node) => disks.delay(node, flushMs)));
  const fault = (name: string, strike: () => Promise<unknown>) => stage.fault(name, strike, () => delayAll(0), 3000);
  const isNotReady = async (node: MasterNode): Promise<boolean> => (await node.readiness()).status !== 200;

  await fault("slow storage under all", () => delayAll(600));
  await fault("leader's disk slow", () => replacing(stage, (leader) => disks.delay(leader, 400)));
  await fault("standby's disk hung", async () => {
    const [standby = assert.fail()] = await stage.followers();
    await disks.delay(standby, hungMs);
    await until(`${standby.id} is not ready`, () => isNotReady(standby));
  });
  await until("all are ready", async () => !(await Promise.all(group.nodes.map(isNotReady))).includes(true));
  await fault("leader's disk hung", () => replacing(stage, (leader) => disks.delay(leader, hungMs)));
}

/** Only for Raft, whose masters send each other the entries. */
export async function sickLinks(stage: Stage): Promise<void> {
  const ports = stage.group.nodes.map(({ journal }) => journal.split(":")[1]).join(", ");
  const nft = ({ id }: MasterNode, script: string): void => {
    const [program = "", ...args] = stage.network.prefix(id);
    execFileSync(program, [...args, "nft", "-f", "-"], { input: script });
  };
  const filter = (node: MasterNode, hook: "input" | "output", rule: string): void =>
    nft(
      node,
      `table inet sick { chain ${hook} { type filter hook ${hook} priority 0; tcp dport { ${ports} } ${rule}; }; }`,
    );
  const heal = (): void => stage.group.nodes.forEach((node) => nft(node, "table inet sick\ndelete table inet sick"));

  const refuse = (leader: MasterNode): void => {
    for (const hook of ["input", "output"] as const) filter(leader, hook, "reject with tcp reset");
  };
  await stage.fault("live leader refuses the others", () => replacing(stage, refuse), heal);

  const client = connect({ masters: stage.group.addresses });
  const loseLargePackets = async (leader: MasterNode): Promise<void> => {
    filter(leader, "output", "meta length > 1400 drop");
    await client.mkdir("/large", { attributes: { a: "x".repeat(1000), b: "x".repeat(1000) } });
  };
  await stage.fault("leader loses large packets", () => replacing(stage, loseLargePackets), heal);
  await client.close();
}

/** Strikes the leader, and resolves when another master leads. */
async function replacing(stage: Stage, strike: (leader: MasterNode) => unknown): Promise<void> {
  const leader = await stage.leader();
  await strike(leader);
  await stage.group.leader({ except: leader, timeoutMs: 60_000 });
}
