/** The CLI with only a token and a standby's HTTP port, against masters with TLS and access control. */

import assert from "node:assert/strict";
import { mkdtempDisposable, readFile, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { ClusterStatus } from "../../base/cluster.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import type { Finding } from "../../base/status/checks.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { formatMaster } from "../../server/master-directory.ts";
import { eventually } from "../../testing/fixtures/master.ts";
import { writeModel } from "../../testing/processes/cluster.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePorts, startConfiguredRole } from "../../testing/processes/role-process.ts";

const { runCli } = reusedCli();
const token = `hp_first_${"s".repeat(32)}`;

test("one forwarded port and a token are enough for metadata and for data", async (t) => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-tunnel-"));
  await using processes = new AsyncDisposableStack();
  const directory = temporary.path;
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 90);
  // As in the chart, no certificate names the address that the laptop dials.
  const { certificate, key } = await issue(authority, { names: ["nodes.test"], use: "master", nowMs, days: 90 });
  const tls = { ca: authority.certificate, certificate, key, serverName: "nodes.test" };
  const ports = (await freePorts(11)).map((port) => `127.0.0.1:${port}`);
  const masters = ["m1", "m2", "m3"].map((id, i) => ({ id, rpc: ports[i], http: ports[3 + i], raft: ports[6 + i] }));
  const members = Object.fromEntries(masters.map(({ id, raft = "" }) => [id, raft]));
  const initialTokenFile = join(directory, "token");
  await writeFile(initialTokenFile, token);
  const start = async (role: "master" | "worker", name: string, config: object): Promise<void> => {
    const started = await startConfiguredRole(name, role, directory, { tls, ...config });
    processes.defer(() => started.process.stop("SIGKILL"));
  };
  for (const { id } of masters) {
    const journal = { type: "raft", id: id as MasterId, founders: members, clusterId: "tunnel" as ClusterId } as const;
    await formatMaster({ disk: new NodeDisk(), clock: new NodeClock(), directory: join(directory, id), journal });
  }
  await Promise.all(
    masters.map(({ id, rpc, http, raft }) =>
      start("master", id, {
        master: { id, dir: join(directory, id), rpc, http },
        journal: { type: "raft", raft: { listen: raft, members, electionTimeout: "2s" } },
        access: { initialTokenFile, quotas: { chat: "40%" } },
      }),
    ),
  );
  const dirs = [{ path: join(directory, "cache"), capacity: "1GiB" }];
  const rpcs = masters.map(({ rpc }) => rpc);
  await start("worker", "w", {
    worker: { masters: rpcs, advertise: "127.0.0.1", dirs, data: ports[9], http: ports[10] },
  });
  const weights = Buffer.alloc(3 * MiB, "weights");
  await writeModel(join(directory, "store/acme/a"), { "config.json": "{}", "model.bin": weights });

  const through = (http = "", given = token) => connect({ masters: http, via: `http://${http}`, token: given });
  await using first = through(masters[0]?.http);
  await first.mount("/models", `file://${join(directory, "store")}`);
  const leader = (await first.cluster()).masters.find(({ role }) => role === "leader")?.id;
  const standby = masters.find(({ id }) => id !== leader)?.http;
  const environment = { HEADPOND_MASTERS: `http://${standby}`, HEADPOND_TOKEN: token };
  const cli = (...words: string[]) => runCli(words, directory, undefined, environment);
  const ok = async (...words: string[]): Promise<string> => {
    const { code, stdout, stderr } = await cli(...words);
    assert.equal(code, 0, stdout + stderr);
    return stdout;
  };

  await t.test("commands reach the leader, each master and the workers", async () => {
    const status = JSON.parse(await ok("status", "--json")) as ClusterStatus;
    assert.equal(status.masters.filter(({ reachable }) => reachable !== false).length, 3);
    await ok("load", "/models/acme/a");
    const findings = JSON.parse((await cli("doctor", "--json")).stdout) as Finding[];
    assert.equal(findings.filter(({ message }) => message.startsWith("answers in")).length, 3);
    assert.match(findings.find(({ code }) => code === "certificates")?.message ?? "", /expires in (89|90) days/);
    assert.ok(findings.every(({ code }) => code !== undefined));
    await ok("fs", "cp", "/models/acme/a/model.bin", "./copy.bin");
    assert.ok(weights.equals(await readFile(join(directory, "copy.bin"))));
    await ok("fs", "cp", "./copy.bin", "/models/upload.bin");
    assert.ok(weights.equals(await readFile(join(directory, "store/upload.bin"))));
    assert.match(await ok("logs", "level"), /worker +info/);
    assert.match(await ok("quota", "set", "search", "1GiB"), /chat +40% +settings\s+search +1GiB +command/);
    await assert.rejects(first.quotas.set("chat", "1GiB"), /access.quotas/);
    const metrics = await (await fetch(`http://${standby}/metrics`)).text();
    assert.match(metrics, /^headpond_master_tunnels \d$/m);
  });

  await t.test("a standby's chart and the table of several clusters know a stuck pod", async () => {
    await first.reportKubernetes({ pods: [{ pod: "chat/a", node: "w", model: "a", sinceMs: 0, cause: "denied" }] });
    await writeFile(
      join(directory, "all.yaml"),
      `clusters: { eu: { masters: ["http://${standby}"], tokenFile: token } }`,
    );
    assert.match((await runCli(["status", "--clusters", "all.yaml"], directory)).stdout, /eu .*pod chat.a on w cannot/);
    const headers = { authorization: `Bearer ${token}`, accept: "text/html" };
    const page = async () => (await fetch(`http://${standby}/pods`, { headers })).text();
    await eventually("the chart has a sample", async () => /Longest wait for a volume/.test(await page()) || undefined);
  });

  await t.test("a tunnel needs a token, leads only to nodes, and never lends a certificate", async () => {
    await using stranger = through(standby, "hp_first_wrong");
    await assert.rejects(stranger.cluster(), { code: "unauthenticated", message: /token first is not known/ });
    // The client retries until its deadline, because the address could still become a node's.
    const notANode = /is not a master or worker of this cluster/;
    const refusal = Promise.withResolvers();
    const onWait = (reason: Error) => notANode.test(reason.message) && refusal.reject(reason);
    await using lost = connect({ masters: masters[0]?.raft ?? "", via: `http://${standby}`, token, onWait });
    await assert.rejects(Promise.race([lost.cluster(), refusal.promise]), notANode);
    await assert.rejects(first.membership.secretKeys({ step: "seal" }), /needs a client certificate/);
    const added = JSON.parse(await ok("tokens", "add", "node", "--part", "--json")) as { token: string };
    await using node = through(standby, added.token);
    await assert.rejects(node.cluster(), /a node's token needs a client certificate/);
    assert.throws(() => through("master.invalid:7071"), /neither encrypted nor on this machine/);
  });
});
