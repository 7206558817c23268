/** Several masters, as an operator meets them: real processes on loopback, the command line, and nothing else. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterStatus } from "../base/cluster.ts";
import { connect } from "../client/connect.ts";
import type { MasterNode } from "../testing/processes/master-group.ts";
import { reusedCli } from "../testing/processes/reused-cli.ts";
import { polling } from "../testing/until.ts";

const { withMasters } = reusedCli();
const until = polling({ timeoutMs: 90_000, intervalMs: 100 });

test("three masters form a cluster, survive the leader's kill -9, and report their status", {
  timeout: 240_000,
}, async (t) => {
  await withMasters(3, async (cluster) => {
    const { masters } = cluster;
    await cluster.ok("fs", "mkdir", "/a");

    await t.test(
      "status shows voters, the leader, each master's progress, and that their states are equal",
      async () => {
        await masters.settled();
        const status = await cluster.json<ClusterStatus>("cluster", "status");
        assert.equal(status.journal, "raft");
        assert.equal(status.clusterId, masters.clusterId);
        assert.ok(status.term >= 1);
        const leader = await masters.leader();
        assert.equal(status.leader, leader.rpc);
        assert.deepEqual(
          status.masters.map(({ id, address, role, voter }) => ({ id, address, role, voter })),
          masters.nodes.map((node) => ({
            id: node.id,
            address: node.rpc,
            role: node === leader ? "leader" : "standby",
            voter: true,
          })),
        );
        // A session that ends in between is one more entry for all of them.
        await until("the states of all are the same", async () => {
          const { masters: rows } = await cluster.json<ClusterStatus>("cluster", "status");
          const [first] = rows;
          return rows.every(
            ({ digest, appliedIndex, lagEntries }) =>
              digest === first?.digest && appliedIndex === first.appliedIndex && lagEntries === 0,
          );
        });
      },
    );

    await t.test("every master is ready, the standbys too", async () => {
      for (const node of masters.nodes) assert.deepEqual(await node.readiness(), { status: 200, text: "ready" });
    });

    await t.test("the leader's death loses nothing and stalls no client for long", async () => {
      const leader = await masters.leader();
      await leader.kill();
      await cluster.ok("fs", "mkdir", "/b");
      const successor = await masters.leader({ except: leader });
      assert.notEqual(successor.id, leader.id);
      assert.equal((await cluster.run("fs", "stat", "/a")).code, 0);
      const { masters: rows } = await cluster.json<ClusterStatus>("cluster", "status");
      assert.equal(rows.find(({ id }) => id === leader.id)?.reachable, false);
      await masters.start(leader);
      await masters.settled();
    });

    await t.test("leadership is transferred to the named master, or to any other", async () => {
      const before = await masters.leader();
      const target = masters.nodes.find((node) => node !== before) as MasterNode;
      const named = await cluster.json<{ leader: string }>("cluster", "transfer", target.id);
      assert.equal(named.leader, target.id);
      assert.equal((await masters.leader()).id, target.id);
      await cluster.ok("cluster", "transfer");
      assert.notEqual((await masters.leader({ except: target })).id, target.id);
      assert.equal((await cluster.run("cluster", "transfer", "m9")).code, 3);
    });

    await t.test("a leader that is stopped hands over first, and comes back as a standby", async () => {
      const leader = await masters.leader();
      await leader.role?.process.stop("SIGTERM");
      assert.match(leader.log, /handed over the leadership/);
      assert.equal(leader.role?.process.child.exitCode, 0, leader.log);
      await cluster.ok("fs", "mkdir", "/c");
      await masters.start(leader);
      await masters.settled();
    });

    await t.test("without a majority no master leads or is ready; with one the cluster resumes", async () => {
      const [one, two, three] = masters.nodes as [MasterNode, MasterNode, MasterNode];
      await Promise.all([one.kill(), two.kill()]);
      await until("the last master is not ready", async () => (await three.readiness()).status === 503);
      assert.match((await three.readiness()).text, /no leader is known/);
      const { code, stdout } = await cluster.run("fs", "mkdir", "/d", "--timeout", "1s", "--json");
      assert.ok(code === 4 || code === 7, `${code} ${stdout}`);
      await masters.start(one);
      await masters.leader();
      await cluster.ok("fs", "mkdir", "/e");
      await masters.start(two);
      await masters.settled();
    });

    await t.test("a standby passes HTTP requests on to the leader, with the caller's permissions", async () => {
      const [standby] = await masters.standbys();
      const call = async (method: string, body: object, token?: string) => {
        const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
        const request = { method: "POST", headers, body: JSON.stringify(body) };
        return (await fetch(`http://${standby?.http}/api/v1/rpc/${method}`, request)).status;
      };
      assert.equal(await call("mkdir", { path: "/open" }), 200);
      const { token: admin } = await cluster.json<{ token: string }>("access", "on");
      const ann = (await cluster.ok("tokens", "add", "ann")).trim();
      await until("the standby knows the new token", async () => (await call("identify", { token: ann })) === 200);
      const statuses = [undefined, ann, admin].map((token) => call("mkdir", { path: "/closed" }, token));
      assert.deepEqual(await Promise.all(statuses), [401, 403, 200]);
      const refused = await cluster.json<{ caller: string; target?: string }[]>("audit", "--refused");
      assert.ok(refused.some(({ caller, target }) => caller === "ann" && target === "/closed"));
    });
  });
});

test("all masters are restarted one after the other, and a writer notices nothing but a wait", {
  timeout: 240_000,
}, async () => {
  await withMasters(3, async ({ masters, ...cluster }) => {
    await using client = connect({ masters: masters.addresses });
    await client.mkdir("/log");
    const acknowledged: string[] = [];
    const failures: string[] = [];
    let stopped = false;
    const writer = (async () => {
      for (let number = 0; !stopped; number++) {
        const path = `/log/${number}`;
        await client.create(path, { exclusive: true }).then(
          () => acknowledged.push(path),
          (error: unknown) => failures.push(`${path}: ${String(error)}`),
        );
      }
    })();
    try {
      const leader = await masters.leader();
      for (const node of masters.nodes.filter((each) => each !== leader)) {
        await masters.restart(node, "SIGTERM");
        await masters.leader();
      }
      await cluster.ok("cluster", "transfer");
      await masters.restart(leader, "SIGTERM");
      await masters.leader();
    } finally {
      stopped = true;
      await writer;
    }
    assert.deepEqual(failures, []);
    assert.ok(acknowledged.length > 50, `${acknowledged.length} were acknowledged`);
    const found: string[] = [];
    for await (const { path } of client.list("/log")) found.push(path);
    assert.deepEqual(found.sort(), acknowledged.sort());
    await masters.settled();
  });
});
