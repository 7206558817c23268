/**
 * A master that is ready for a journal move is paused during it, far longer than the others wait. When it resumes, it
 * completes the move by itself (docs/internals/migration.md).
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { withMasters } from "../processes/cluster.ts";
import type { MasterGroup, MasterNode } from "../processes/master-group.ts";
import { hasZooKeeper, withZooKeeper } from "../processes/zookeeper-ensemble.ts";
import { polling } from "../until.ts";

/** The old journal is closed after 30 s unless a member is awaited. */
const asleepMs = 45_000;
const skip = (await hasZooKeeper()) ? false : "zookeeper (Debian) is not installed";

type Report = Awaited<ReturnType<HeadpondClient["membership"]["move"]>>;

class Mover {
  readonly #masters: MasterGroup;
  readonly #clients: ReadonlyMap<MasterNode, HeadpondClient>;

  constructor(masters: MasterGroup) {
    this.#masters = masters;
    this.#clients = new Map(masters.nodes.map((node) => [node, connect({ masters: [node.rpc], follow: false })]));
  }

  async close(): Promise<void> {
    await Promise.all([...this.#clients.values()].map((client) => client.close()));
  }

  ask(node: MasterNode, request: Parameters<HeadpondClient["membership"]["move"]>[0]): Promise<Report> {
    const client = this.#clients.get(node);
    assert.ok(client !== undefined);
    return client.membership.move(request, { timeoutMs: 30_000 });
  }

  /** All are ready, one is put to sleep, the others move; later it wakes up. */
  async moveWithoutWaiting(to: "raft" | "zookeeper", settingsOf: (node: MasterNode) => object): Promise<void> {
    const { nodes } = this.#masters;
    const move = randomBytes(8).toString("hex");
    for (const node of nodes) {
      const address = to === "raft" ? node.journal : "";
      await this.ask(node, { step: "prepare", move, to, address, settings: JSON.stringify(settingsOf(node)) });
    }
    const ready = await this.#reports(nodes, ({ phase }) => phase === "ready");
    const leader = await this.#masters.leader();
    const sleeper = nodes.findLast((node) => node !== leader);
    assert.ok(sleeper !== undefined);
    sleeper.pause();
    const others = nodes.filter((node) => node !== sleeper);
    const members = JSON.stringify(Object.fromEntries(ready.map(({ id, member }) => [id, member])));
    await this.ask(leader, { step: "commit", move, members });
    await this.#reports(others, ({ phase }) => phase === "moved");
    const client = connect({ masters: others.map(({ rpc }) => rpc) });
    for (let n = 0; n < 100; n++) await client.mkdir(`/while-${sleeper.id}-slept-through-${to}-${n}`);
    await client.close();
    await sleep(asleepMs);
    sleeper.resume();
    const [arrived] = await this.#reports([sleeper], ({ phase }) => phase === "moved");
    assert.equal(arrived?.type, to);
    const { appliedIndex } = await this.#masters.settled(60_000);
    console.log(`${sleeper.id} slept through the move to ${to} and is level at ${appliedIndex}`);
  }

  #reports(nodes: readonly MasterNode[], holds: (report: Report) => boolean): Promise<readonly Report[]> {
    let reports: Report[] = [];
    const until = polling({ timeoutMs: 60_000, intervalMs: 100, details: () => JSON.stringify(reports) });
    return until(String(holds), async () => {
      reports = await Promise.all(nodes.map((node) => this.ask(node, { step: "report" })));
      return reports.every(holds) && reports;
    });
  }
}

test("masters that are paused during a move from Raft to ZooKeeper, or back, catch up when they resume", {
  timeout: 280_000,
  skip,
}, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-asleep-"));
  await withZooKeeper(directory, async ({ servers }) => {
    const store = join(directory, "store");
    await mkdir(store);
    await withMasters(3, async ({ masters }) => {
      const mover = new Mover(masters);
      try {
        await mover.moveWithoutWaiting("zookeeper", () => ({
          "journal.zookeeper.servers": servers.map(({ host, port }) => `${host}:${port}`),
          "journal.zookeeper.root": "/asleep",
          "journal.zookeeper.store": `file://${store}`,
        }));
        await mover.moveWithoutWaiting("raft", ({ journal }) => ({ "journal.raft.listen": journal }));
      } finally {
        await mover.close();
        if (process.env["SHOW"] !== undefined) for (const node of masters.nodes) console.log(node.id, node.log);
      }
    });
  });
  await rm(directory, { recursive: true, force: true });
});
