/** Revoked certificates at the ports of three masters and two workers. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempDisposable, writeFile } from "node:fs/promises";
import { get } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { connect as connectTls } from "node:tls";
import { parseAddress } from "../../base/address.ts";
import { present } from "../../base/assert.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import { connect } from "../../client/connect.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { type Issued, type IssueOptions, issue, makeAuthority } from "../../io/tls/authority.ts";
import { formatMaster } from "../../server/master-directory.ts";
import { eventually } from "../../testing/fixtures/master.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePorts, startConfiguredRole } from "../../testing/processes/role-process.ts";

const { runCli } = reusedCli();
const token = `hp_first_${"s".repeat(32)}`;

test("a revoked certificate is refused at every port, on open connections, and after restarts", async (t) => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-revocation-"));
  await using processes = new AsyncDisposableStack();
  const directory = temporary.path;
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 90);
  const ca = authority.certificate;
  const certify = (name: string, use: IssueOptions["use"]) =>
    issue(authority, { names: [name, "127.0.0.1"], use, nowMs, days: 90 });
  const ports = await freePorts(13);
  const at = (i: number): string => `127.0.0.1:${ports[i]}`;
  const masters = ["m1", "m2", "m3"].map((id, i) => ({ id, rpc: at(i), http: at(3 + i), raft: at(6 + i) }));
  const members = Object.fromEntries(masters.map(({ id, raft }) => [id, raft]));
  const rpcs = masters.map(({ rpc }) => rpc);
  const workers = { stays: { data: at(9), http: at(10) }, leaves: { data: at(11), http: at(12) } };
  const initialTokenFile = join(directory, "token");
  await writeFile(initialTokenFile, token);
  await writeFile(join(directory, "ca.pem"), ca);
  const pairs: Record<string, Issued> = {};
  const stop: Record<string, () => Promise<unknown>> = {};
  const start = async (role: "master" | "worker", name: string, config: object): Promise<void> => {
    pairs[name] ??= await certify(name, role);
    const started = await startConfiguredRole(name, role, directory, { tls: { ca, ...pairs[name] }, ...config });
    stop[name] = () => started.process.stop("SIGKILL");
    processes.defer(async () => void (await started.process.stop("SIGKILL")));
  };
  const startMaster = ({ id, rpc, http, raft }: (typeof masters)[number]) =>
    start("master", id, {
      master: { id, dir: join(directory, id), rpc, http },
      journal: { type: "raft", raft: { listen: raft, members, electionTimeout: "2s" } },
      access: { initialTokenFile },
    });
  const startWorker = (id: keyof typeof workers) => {
    const dirs = [{ path: join(directory, id), capacity: "1GiB" }];
    const worker = { id, masters: rpcs, place: `a/a/a/${id}`, advertise: "127.0.0.1", dirs, ...workers[id] };
    return start("worker", id, { worker });
  };
  for (const { id } of masters) {
    const journal = { type: "raft", id: id as MasterId, founders: members, clusterId: "revoke" as ClusterId } as const;
    await formatMaster({ disk: new NodeDisk(), clock: new NodeClock(), directory: join(directory, id), journal });
  }
  await Promise.all([...masters.map(startMaster), startWorker("stays"), startWorker("leaves")]);
  await using admin = connect({ masters: rpcs, token, tls: { ca } });
  const bothLive = () =>
    eventually(
      "both workers are live",
      async () => (await admin.cluster()).workers.filter(({ state }) => state === "live").length === 2,
    );
  const environment = { HEADPOND_MASTERS: rpcs.join(), HEADPOND_TOKEN: token, HEADPOND_TLS_CA: "ca.pem" };
  const cli = async (line: string): Promise<string> => {
    const { stdout, stderr } = await runCli(line.split(" "), directory, undefined, environment);
    return stdout + stderr;
  };
  /** Every listener answers a certificate that it refuses in HTTP. */
  const refuses = (address: string, { certificate: cert, key }: Issued): Promise<boolean> =>
    new Promise((resolve) => {
      const request = get(`https://${address}/v1/alive`, { ca, cert, key, agent: false });
      request.on("response", (response) => resolve(text(response).then((body) => body.includes("was revoked"))));
      request.on("error", () => resolve(false));
    });
  const listeners = [...masters.flatMap(({ rpc, http, raft }) => [rpc, http, raft]), ...Object.values(workers.stays)];
  await bothLive();
  const removed = present(pairs["leaves"], "its pair");
  const alice = await certify("alice", "client");

  await t.test("a leader that has never seen the worker revokes its certificate", async () => {
    const open = connectTls({ ...parseAddress(workers.stays.data), ca, cert: removed.certificate, key: removed.key });
    open.on("error", () => {}).write("GET /v1/alive HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n");
    assert.match(String(await once(open, "data")), /^HTTP\/1.1 204/);
    const asking = setInterval(() => open.write("GET /v1/alive HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n"), 200);
    t.after(() => clearInterval(asking));
    await stop["leaves"]?.();
    await admin.membership.transfer(undefined);
    assert.equal(open.destroyed, false);
    assert.match(await cli("cluster forget leaves"), /revoked the certificate of leaves/);
    await eventually("its open connection ends", () => open.resume().destroyed);
    assert.match(await cli("certs revoke --client alice"), /revoked all client certificates named alice/);
    assert.match(await cli("certs revoked"), /leaves +[0-9a-f]{16} .*\nalice +any client/);
    for (const address of listeners)
      for (const pair of [removed, alice]) await eventually(`${address} refuses`, () => refuses(address, pair));
    assert.equal(await refuses(workers.stays.data, await certify("leaves", "worker")), false);
  });

  await t.test("the certificate of a standby cannot be revoked", async () => {
    const { id } = (await admin.cluster()).masters.find(({ role }) => role !== "leader") ?? assert.fail();
    await writeFile(join(directory, "standby.pem"), pairs[id]?.certificate ?? "");
    assert.match(await cli("certs revoke standby.pem"), new RegExp(`not revoked, because master ${id} uses it`));
  });

  await t.test("nodes that restart without a leader refuse it, and the machine returns with a new key", async () => {
    await Promise.all(Object.values(stop).map((each) => each()));
    await startWorker("stays");
    assert.equal(await refuses(workers.stays.data, removed), true);
    await Promise.all(masters.slice(0, 1).map(startMaster));
    assert.equal(await refuses(at(0), removed), true);
    delete pairs["leaves"];
    await Promise.all([...masters.slice(1, 2).map(startMaster), startWorker("leaves")]);
    await bothLive();
  });

  await t.test("the certificate of a lost master is revoked by its name, once it is removed", async () => {
    const lost = present(pairs["m3"], "its pair");
    assert.match(await cli("certs revoke m3"), /master m3 .*start or remove that master first/);
    assert.match(await cli("cluster remove m3"), /headpond certs revoke m3/);
    assert.equal(await refuses(at(0), lost), false);
    assert.match(await cli("certs revoke M3"), /revoked the certificate of m3/);
    for (const address of [at(0), at(7), workers.stays.data])
      await eventually(`${address} refuses`, () => refuses(address, lost));
    assert.match(await cli("certs revoke m2"), /not revoked, because (the leader|master m2) uses it/);
  });
});
