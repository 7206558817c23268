/** Headpond's masters as a benchmark subject: processes on loopback with either journal, driven through the SDK. */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { safetensors } from "../../src/testing/fixtures/weight-files.ts";
import { writeModel } from "../../src/testing/processes/cluster.ts";
import { MasterGroup, type MasterGroupOptions, type MasterNode } from "../../src/testing/processes/master-group.ts";
import { isSmoke, runOutstanding } from "./benchmark.ts";
import { LostWriteProbe, type LostWrites } from "./lost-writes.ts";
import {
  type Change,
  type FailoverLoad,
  type FailoverResult,
  type LoadResult,
  measureFailover,
  measureGap,
  measureLoad,
  usualFailoverLoad,
  workload,
} from "./peer.ts";
import { StaleReadProbe, type StaleReads } from "./stale-reads.ts";

const { models, directories, fileBytes } = workload;
const content = Buffer.alloc(fileBytes, "x");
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

export class HeadpondMasters {
  /** `headpond-raft`, `headpond-zookeeper-directory`, `headpond-zookeeper-s3`. */
  readonly system: string;
  readonly group: MasterGroup;
  readonly client: HeadpondClient;
  #counter = 0;
  #switches = 0;

  private constructor(group: MasterGroup, store: string | undefined) {
    const kind = store?.startsWith("s3:") === true ? "zookeeper-s3" : "zookeeper-directory";
    this.system = `headpond-${store === undefined ? "raft" : kind}`;
    this.group = group;
    this.client = connect({ masters: group.addresses });
  }

  /** `options` override the group's defaults, e.g. its hosts. */
  static async start(options: MasterGroupOptions, count = 3): Promise<HeadpondMasters> {
    const group = new MasterGroup({
      // The default, instead of the short one of tests.
      master: { workerTimeout: undefined },
      ...(isSmoke && { segmentBytes: smokeSegmentBytes }),
      ...options,
    });
    try {
      await group.found(count);
      const masters = new HeadpondMasters(group, options.zookeeper?.store);
      await masters.#prepare(join(options.directory, `store-${group.clusterId}`));
      return masters;
    } catch (error) {
      await group.close();
      throw error;
    }
  }

  /** Mounts a directory with two versions of each model, and points each alias to the first. */
  async #prepare(store: string): Promise<void> {
    const files = { "config.json": "{}", "model.safetensors": safetensors([64]) };
    await runOutstanding(2 * models, 16, (i) => writeModel(join(store, `acme/m${i >> 1}/v${1 + (i & 1)}`), files));
    await runOutstanding(directories, 16, (i) => mkdir(join(store, `files/d${i}`), { recursive: true }));
    await this.client.mount("/models", `file://${store}`);
    await runOutstanding(models, 16, () => this.switchAlias());
  }

  get conditions(): string {
    const durable = {
      "headpond-raft": "durable on a majority",
      "headpond-zookeeper-directory":
        "durable in one directory on a local disk, three ZooKeeper servers (tickTime 500) beside them",
      "headpond-zookeeper-s3":
        "stored by versitygw on loopback (posix backend, which does not fsync), three ZooKeeper servers (tickTime 500) beside them",
    }[this.system];
    return `${this.group.nodes.length} masters on loopback, ${durable}, one SDK client, ${models} models in a mounted directory`;
  }

  /** The SDK repeats a call until a leader answers, so few are needed. More would queue, and the queue would be measured. */
  get failoverLoad(): FailoverLoad {
    return { ...usualFailoverLoad, write: () => this.switchAlias(), pacedMax: 2 };
  }

  /** Points the next model's alias to its other version. */
  switchAlias(): Promise<unknown> {
    const i = this.#switches++;
    const model = `/models/acme/m${i % models}`;
    return this.client.aliases.set(`${model}@prod`, `${model}/v${1 + (Math.floor(i / models) % 2)}`);
  }

  /** Files need a worker. */
  async changes(change: Change, outstanding: number, seconds: number): Promise<LoadResult> {
    if (change === "file") return measureLoad(outstanding, seconds, () => this.#writeFile());
    const before = await this.#aliasVersions();
    const load = await measureLoad(outstanding, seconds, () => this.switchAlias());
    // Setting an alias to its present target is not journaled, so it must not count.
    const count = Math.min(load.count, (await this.#aliasVersions()) - before);
    return { ...load, count, perSecond: (load.perSecond * count) / load.count };
  }

  /** Lengthens the log by `count` entries of the cheapest kind. */
  async fillLog(count: number): Promise<void> {
    await runOutstanding(count, 256, () => this.client.create(`/empty-${this.#counter++}`));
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
    const result = await measureGap(this.failoverLoad, async () => {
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
    const result = await measureGap(this.failoverLoad, async () => {
      successor = await this.client.membership.transfer(undefined);
    });
    if (successor === undefined || successor === id) throw new Error(`${id} handed over to ${successor ?? "nobody"}`);
    await this.level();
    return result;
  }

  /** Applies the usual load and one fault, and measures the time until a write that began after it is acknowledged. */
  struck(strike: () => unknown, prepare: () => Promise<void>): Promise<FailoverResult> {
    return measureFailover(this.failoverLoad, strike, prepare);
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

  #writeFile(): Promise<unknown> {
    const i = this.#counter++;
    return this.client.write(`/models/files/d${i % directories}/f${i}`, content);
  }

  async #aliasVersions(): Promise<number> {
    const aliases = await this.client.aliases.list({ historyMax: 0 });
    return aliases.reduce((sum, { version }) => sum + version, 0);
  }
}

/** The applied index that a master reports for itself. */
export async function appliedBy(node: MasterNode): Promise<number | undefined> {
  return (await node.status())?.masters.find(({ id }) => id === node.id)?.appliedIndex;
}

function pause(ms: number): Promise<void> {
  return new Promise((done) => setTimeout(done, ms));
}
