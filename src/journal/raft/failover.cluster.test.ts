/** Failover without the election timeout, with the real peer transport, in virtual time. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { ClusterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import type { Network } from "../../io/network.ts";
import { ListMachine } from "../../testing/contracts/list-machine.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { MemoryNetwork } from "../../testing/memory/memory-network.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { defaultWalLimits } from "../log/wal.ts";
import { TcpPeers } from "../peers/tcp-peers.ts";
import { formatJournal } from "./format.ts";
import { RaftJournal } from "./raft-journal.ts";

const timing = { electionTimeoutMs: 1500, heartbeatMs: 150, tickMs: 50 };
const command = new TextEncoder().encode("x");

type Member = { readonly id: string; readonly journal: RaftJournal<string>; readonly kill: () => Promise<void> };
type Setup = { readonly count?: number; readonly latencyMs?: number };

async function start(t: TestContext, { count = 3, latencyMs = 1 }: Setup) {
  const clock = new RunningClock();
  const network = new MemoryNetwork({ clock, latencyMs });
  const ids = Array.from({ length: count }, (_, i) => `m${i + 1}`);
  let refusing: string | undefined;
  const open = async (id: string, seed: number): Promise<Member> => {
    const common = { disk: new MemoryDisk(), clock, directory: "/journal", clusterId: "c" as ClusterId };
    const founders = Object.fromEntries(ids.map((each) => [each, `${each}:1`]));
    await formatJournal({ ...common, segmentBytes: 65_536, raft: { id, incarnation: id, founders } });
    const own = network.at(id);
    const connect: Network["connect"] = (to, signal) =>
      id === refusing || to.host === refusing ? Promise.reject(new Error("ECONNREFUSED")) : own.connect(to, signal);
    const parts = { clock, logger: silentLogger, random: new Random(seed) };
    const snapshots = { disk: common.disk, directory: "/journal/incoming" };
    const peers = new TcpPeers({ ...parts, network: { ...own, connect }, listen: { host: id, port: 1 }, snapshots });
    const journal = new RaftJournal({
      ...common,
      ...parts,
      id,
      peers,
      metrics: new Metrics(),
      machine: new ListMachine(common.disk),
      bootId: "boot",
      addresses: () => ({ rpc: `${id}:2`, http: `${id}:3` }),
      limits: {
        wal: { ...defaultWalLimits, segmentBytes: 65_536, reserveBytes: 0 },
        raft: timing,
      },
      onFatal: (error) => assert.fail(error),
    });
    await journal.start();
    const kill = (): Promise<void> => {
      journal.abandon();
      return peers.close();
    };
    return { id, journal, kill };
  };
  const members = await Promise.all(ids.map(open));
  t.after(() => Promise.all(members.map(({ kill }) => kill())).then(() => clock.stop()));
  const leaderBesides = async (old?: Member): Promise<Member> => {
    for (; ; await clock.sleep(2)) {
      // Reads keep the old leader's lease as long as it can be.
      void old?.journal.mayRead;
      const found = members.find((member) => member !== old && member.journal.role === "leader");
      if (found !== undefined) return found;
    }
  };
  const leader = await leaderBesides();
  await clock.sleep(timing.electionTimeoutMs);
  await leader.journal.propose(command);
  const refuse = (): void => {
    refusing = leader.id;
    for (const id of ids) if (id !== leader.id) network.cut(leader.id, id);
  };
  /** Strikes the leader, and returns once another has committed a command. */
  const failOver = async (strike: () => unknown) => {
    const { term } = leader.journal.status();
    const beganMs = clock.monotonicMs();
    await strike();
    const next = await leaderBesides(leader);
    await next.journal.propose(command);
    const hasTimedOut = clock.monotonicMs() - beganMs >= timing.electionTimeoutMs - timing.heartbeatMs;
    return { hasTimedOut, elections: next.journal.status().term - term, hasStaleLease: leader.journal.mayRead };
  };
  return { clock, leader, refuse, failOver };
}

for (const count of [3, 5]) {
  for (const latencyMs of [1, 60]) {
    const setup = `${count} masters ${latencyMs} ms apart`;
    test(`${setup} replace a crashed leader in one election, without the timeout`, async (t) => {
      const { leader, failOver } = await start(t, { count, latencyMs });
      assert.deepEqual(await failOver(leader.kill), { hasTimedOut: false, elections: 1, hasStaleLease: false });
    });

    test(`${setup} that wrongly find their leader gone commit nothing while its lease lasts`, async (t) => {
      const { refuse, failOver } = await start(t, { count, latencyMs });
      assert.deepEqual(await failOver(refuse), { hasTimedOut: false, elections: 1, hasStaleLease: false });
    });
  }
}

test("reads keep up a lease that is shorter than the heartbeat interval", async (t) => {
  const { clock, leader } = await start(t, {});
  await leader.journal.readBarrier();
  for (let read = 0; read < 200; read++, await clock.sleep(5)) assert.ok(leader.journal.mayRead, `read ${read}`);
});

test("a leader that is further from the others than its lease is long confirms every read", async (t) => {
  const { leader } = await start(t, { latencyMs: 60 });
  await leader.journal.readBarrier();
  assert.equal(leader.journal.mayRead, false);
});
