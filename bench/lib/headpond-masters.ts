/** Headpond's masters as a benchmark subject: processes on loopback with either journal, driven through the SDK. */

import { MiB } from "../../src/base/units.ts";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { MasterGroup, type MasterGroupOptions, type MasterNode } from "../../src/testing/processes/master-group.ts";
import { isSmoke, runOutstanding } from "./benchmark.ts";
import { LostWriteProbe, type LostWrites } from "./lost-writes.ts";
import {
  type FailoverResult,
  type LoadResult,
  measureFailover,
  measureGap,
  measureLoad,
  usualFailoverLoad,
} from "./peer.ts";
import { cpuSeconds } from "./processes.ts";
import { StaleReadProbe, type StaleReads } from "./stale-reads.ts";

const directories = isSmoke ? 100 : 1000;
/** Each master fills two segments with zeros before it begins. */
const smokeSegmentBytes = 16 * MiB;
/** Maximum wait for a lagging follower before the next fault. */
const levelTimeoutMs = 60_000;
/** How long a successor runs before its predecessor returns, and how long the predecessor is then watched. */
const usefulMs = 500;
const attemptsMax = 5;

/** The Raft settings of the Helm chart. */
export const chartTiming = { electionTimeout: "1s", heartbeat: "100ms" };
/** With those, a restarted master grants no vote for this long, so a kill that follows sooner would measure that. */
export const restartedVoterMs = 1000;

/** A fault that is injected into a leader, and how to end it. */
export type Fault = {
  readonly strike: (leader: MasterNode) => unknown;
  readonly relieve: (leader: MasterNode) => unknown;
};

export type CpuShares = {
  readonly leaderUs: number;
  readonly followerUs: number;
  /** Commands per flush of the leader's log. The cost of a command depends on it. */
  readonly batch: number;
};

export class HeadpondMasters {
  /** `headpond-raft`, `headpond-zookeeper-directory`, `headpond-zookeeper-s3`. */
  readonly system: string;
  readonly group: MasterGroup;
  readonly client: HeadpondClient;
  #counter = 0;

  private constructor(group: MasterGroup, store: string | undefined) {
    const kind = store?.startsWith("s3:") === true ? "zookeeper-s3" : "zookeeper-directory";
    this.system = `headpond-${store === undefined ? "raft" : kind}`;
    this.group = group;
    this.client = connect({ masters: group.addresses });
  }

  /** `options` override the group's defaults, e.g. its hosts. */
  static async start(options: MasterGroupOptions, count = 3): Promise<HeadpondMasters> {
    const group = new MasterGroup(isSmoke ? { segmentBytes: smokeSegmentBytes, ...options } : options);
    try {
      await group.found(count);
      const masters = new HeadpondMasters(group, options.zookeeper?.store);
      await masters.prepare();
      return masters;
    } catch (error) {
      await group.close();
      throw error;
    }
  }

  /** Creates the parent directories for `writes`. */
  async prepare(): Promise<void> {
    for (let i = 0; i < directories; i += 100) {
      await Promise.all(Array.from({ length: 100 }, (_, k) => this.client.mkdir(`/d${i + k}`)));
    }
  }

  get conditions(): string {
    const durable = {
      "headpond-raft": "durable on a majority",
      "headpond-zookeeper-directory":
        "durable in one directory on a local disk, three ZooKeeper servers (tickTime 500) beside them",
      "headpond-zookeeper-s3":
        "stored by versitygw on loopback (posix backend, which does not fsync), three ZooKeeper servers (tickTime 500) beside them",
    }[this.system];
    return `${this.group.nodes.length} masters on loopback, ${durable}, one connection, parents at random among ${directories} directories`;
  }

  create(client: HeadpondClient = this.client): Promise<unknown> {
    return client.create(pathOf(this.#counter++));
  }

  writes(outstanding: number, seconds: number): Promise<LoadResult> {
    return measureLoad({ outstanding, seconds, task: () => this.create(), servers: this.#processes() });
  }

  /** Makes `count` creates, without a time limit. */
  async writeMany(count: number, outstanding: number): Promise<void> {
    await runOutstanding(count, outstanding, () => this.create());
  }

  /** Linearizable, at the leader. */
  reads(outstanding: number, seconds: number): Promise<LoadResult> {
    const task = (): Promise<unknown> => this.client.stat(this.#somePath());
    return measureLoad({ outstanding, seconds, task, servers: this.#processes() });
  }

  /** Linearizable reads from all masters in rotation. Standbys ask the leader for a read index. */
  readsOfAll(outstanding: number, seconds: number): Promise<LoadResult> {
    const task = (): Promise<unknown> => this.client.stat(this.#somePath(), { from: "any" });
    return measureLoad({ outstanding, seconds, task, servers: this.#processes() });
  }

  /** CPU of the leader and of a follower (their mean) while `run` runs, over `count()` operations of it. */
  async cpuShares(run: () => Promise<LoadResult>): Promise<{ readonly load: LoadResult; readonly cpu: CpuShares }> {
    const leader = await this.group.leader();
    const followers = this.group.nodes.filter((node) => node !== leader && node.isRunning);
    const now = (nodes: readonly MasterNode[]): number =>
      nodes.reduce((sum, node) => sum + (node.role === undefined ? 0 : cpuSeconds(node.role.process)), 0);
    const flushedBefore = await flushed(leader);
    const began = { leader: now([leader]), followers: now(followers) };
    const load = await run();
    const flushedAfter = await flushed(leader);
    const us = (seconds: number): number => (seconds / load.count) * 1e6;
    return {
      load,
      cpu: {
        leaderUs: us(now([leader]) - began.leader),
        followerUs: us((now(followers) - began.followers) / followers.length),
        batch: (flushedAfter.entries - flushedBefore.entries) / (flushedAfter.flushes - flushedBefore.flushes),
      },
    };
  }

  /** Kills the leader under load and brings it back. */
  async killed(): Promise<FailoverResult> {
    let leader = await this.group.leader();
    const result = await this.struck(
      () => leader.role?.process.child.kill("SIGKILL"),
      async () => {
        leader = await this.group.leader();
      },
    );
    await this.group.restart(leader);
    await this.level();
    return result;
  }

  /**
   * Disables the leader under load with `strike`, without ending its process. Waits until another master acknowledges
   * writes, and a while longer, and then resumes it with `relieve`. Meanwhile the old leader is probed for stale reads.
   */
  async disabled(fault: Fault): Promise<FailoverResult & { readonly reads: StaleReads; readonly writes: LostWrites }> {
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const leader = await this.group.leader();
      const probe = await StaleReadProbe.start(this.client, leader.rpc, `/probe-${this.#counter++}`);
      const writeProbe = await LostWriteProbe.start(this.client, leader.rpc, `/writes-${this.#counter++}`);
      let result: FailoverResult;
      let reads: StaleReads;
      let writes: LostWrites;
      // On a starved machine another one may lead by now: then this round proves nothing.
      let isLeader = false;
      try {
        result = await this.struck(
          () => isLeader && fault.strike(leader),
          async () => {
            isLeader = (await this.group.leader()) === leader;
          },
        );
        // The successor has taken over. Now the old leader resumes, with requests waiting.
        await pause(usefulMs);
      } finally {
        if (isLeader) await fault.relieve(leader);
        await pause(usefulMs);
        reads = await probe.stop();
        writes = await writeProbe.stop();
      }
      await this.level();
      if (isLeader) return { ...result, reads, writes };
    }
    throw new Error(`the leader changed by itself in each of ${attemptsMax} rounds`);
  }

  /**
   * Strikes the leader for `forMs` under load, whether or not it keeps leading. `ms` is the longest time without an
   * acknowledgement. As in `disabled`, it is probed for stale reads.
   */
  async interrupted(
    blow: Fault,
    forMs: number,
  ): Promise<FailoverResult & { readonly reads: StaleReads; readonly writes: LostWrites }> {
    const leader = await this.group.leader();
    const probe = await StaleReadProbe.start(this.client, leader.rpc, `/probe-${this.#counter++}`);
    const writeProbe = await LostWriteProbe.start(this.client, leader.rpc, `/writes-${this.#counter++}`);
    const result = await measureGap({ write: () => this.create(), ...usualFailoverLoad }, async () => {
      await blow.strike(leader);
      await pause(forMs);
      await blow.relieve(leader);
    });
    const reads = await probe.stop();
    const writes = await writeProbe.stop();
    await this.level();
    return { ...result, reads, writes };
  }

  /** Ends the leader by SIGTERM under load, as an operator does, and brings it back. */
  async closed(): Promise<FailoverResult> {
    let leader = await this.group.leader();
    const result = await this.struck(
      () => leader.role?.process.child.kill("SIGTERM"),
      async () => {
        leader = await this.group.leader();
      },
    );
    await this.group.restart(leader, "SIGTERM");
    await this.level();
    return result;
  }

  /** Hands over under load. `ms`: the longest time without an acknowledgement. */
  async transferred(): Promise<FailoverResult> {
    const { id } = await this.group.leader();
    let successor: string | undefined;
    const result = await measureGap({ write: () => this.create(), ...usualFailoverLoad }, async () => {
      successor = await this.client.membership.transfer(undefined);
    });
    if (successor === undefined || successor === id) throw new Error(`${id} handed over to ${successor ?? "nobody"}`);
    await this.level();
    return result;
  }

  /** Applies the usual load and one fault, and measures the time until a write that began after it is acknowledged. */
  struck(strike: () => unknown, prepare: () => Promise<void>): Promise<FailoverResult> {
    return measureFailover({ write: () => this.create(), ...usualFailoverLoad }, strike, prepare);
  }

  /** Resolves when all running masters have caught up with the leader's state at the call. */
  async level(): Promise<void> {
    const endMs = performance.now() + levelTimeoutMs;
    const leader = await this.group.leader();
    const wanted = await appliedBy(leader);
    for (;;) {
      const running = this.group.nodes.filter((node) => node.isRunning);
      const applied = await Promise.all(running.map(appliedBy));
      if (wanted !== undefined && applied.every((index) => index !== undefined && index >= wanted)) return;
      if (performance.now() > endMs) throw new Error(`masters are not level: ${applied.join(", ")}, not ${wanted}`);
      await pause(50);
    }
  }

  async close(): Promise<void> {
    await this.client.close();
    await this.group.close();
  }

  #somePath(): string {
    return pathOf(Math.floor(Math.random() * this.#counter));
  }

  #processes() {
    return this.group.nodes.flatMap(({ role }) => (role === undefined || role.process.hasExited ? [] : [role.process]));
  }
}

/** The applied index that a master reports for itself. */
export async function appliedBy(node: MasterNode): Promise<number | undefined> {
  return (await node.status())?.masters.find(({ id }) => id === node.id)?.appliedIndex;
}

async function flushed({ http }: MasterNode): Promise<{ readonly entries: number; readonly flushes: number }> {
  const text = await (await fetch(`http://${http}/metrics`)).text();
  const read = (name: string): number => Number(new RegExp(`^${name}\\S* ([0-9.e+]+)$`, "m").exec(text)?.[1]);
  return { entries: read("headpond_journal_entries_total"), flushes: read("headpond_journal_flush_seconds_count") };
}

function pause(ms: number): Promise<void> {
  return new Promise((done) => setTimeout(done, ms));
}

function pathOf(i: number): string {
  return `/d${(Math.imul(i, 2654435761) >>> 0) % directories}/file-${i}`;
}
