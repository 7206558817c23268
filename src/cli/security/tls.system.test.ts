/** A cluster of processes with TLS: all that works without it works, strangers are told why they are not let in, and it changes over under readers. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { parseAddress } from "../../base/address.ts";
import type { ClusterStatus } from "../../base/cluster.ts";
import { type ConnectOptions, connect } from "../../client/connect.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { type Issued, issue, makeAuthority } from "../../io/tls/authority.ts";
import { fetchPeerCertificate } from "../../io/tls/expiry.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { NodeTlsOptions } from "../../io/tls/options.ts";
import { runCli, type TestCluster, withCluster, withMasters, writeModel } from "../../testing/processes/cluster.ts";
import {
  freePortBlock,
  freePorts,
  headpondBin,
  ServerProcess,
  type StartedRole,
  startConfiguredRole,
  startRole,
} from "../../testing/processes/role-process.ts";
import { releaseOnly } from "../../testing/release-check.ts";

const directory = mkdtempSync(join(tmpdir(), "headpond-tls-"));
after(() => rmSync(directory, { recursive: true }));
const clock = new NodeClock();
const weights = randomBytes(9_000_000);
const modelFile = "/models/acme/tiny/model.safetensors";

/** `headpond certs ...` as people call it. */
async function certs(...args: readonly string[]): Promise<Record<string, string>> {
  const { code, stdout, stderr } = await runCli(["certs", ...args, "--json"], directory);
  assert.equal(code, 0, `${stdout}${stderr}`);
  return JSON.parse(stdout) as Record<string, string>;
}

async function issueFor(name: string, ...more: readonly string[]): Promise<NodeTlsOptions> {
  const { ca = "", certificate = "", key = "" } = await certs("issue", name, ...more);
  return { ca: join(directory, ca), certificate: join(directory, certificate), key: join(directory, key) };
}

/** One for all nodes, by an authority of its own. */
async function readyMade(name: string, ageDays = 0): Promise<NodeTlsOptions> {
  const nowMs = clock.wallMs() - ageDays * 86_400_000;
  const authority = await makeAuthority(name, nowMs, 5);
  const issued = await issue(authority, { names: ["localhost", "127.0.0.1"], use: "master", nowMs, days: 5 });
  const at = (kind: string): string => join(directory, `${name}.${kind}`);
  writeFileSync(at("ca"), authority.certificate);
  writeFileSync(at("pem"), issued.certificate);
  writeFileSync(at("key"), issued.key);
  return { ca: at("ca"), certificate: at("pem"), key: at("key") };
}

/** For the roles that are started, and for the command line of this test. */
function environmentOf({ ca, certificate, key }: NodeTlsOptions, mode: string): Record<string, string> {
  const environment = {
    HEADPOND_TLS_CA: ca,
    HEADPOND_TLS_CERTIFICATE: certificate,
    HEADPOND_TLS_KEY: key,
    HEADPOND_TLS_MODE: mode,
  };
  Object.assign(process.env, environment);
  return environment;
}

function clearEnvironment(): void {
  for (const name of Object.keys(process.env)) if (name.startsWith("HEADPOND_TLS_")) delete process.env[name];
}

async function loadModel({ directory: place, run }: TestCluster): Promise<void> {
  await writeModel(join(place, "store"), { "acme/tiny/model.safetensors": weights });
  const mounted = await run("mount", "/models", `file://${join(place, "store")}`);
  assert.equal(mounted.code, 0, mounted.stderr);
  const loaded = await run("load", "/models/acme/tiny", "--to", "all");
  assert.equal(loaded.code, 0, loaded.stderr);
}

async function readModel(options: ConnectOptions): Promise<Uint8Array> {
  const client = connect({ timeoutMs: 20_000, ...options });
  try {
    const file = await client.open(modelFile);
    return await file.read({ position: 0, length: file.sizeBytes });
  } finally {
    await client.close();
  }
}

test("with TLS a model is loaded, read and served as without, and only to clients that the CA has certified", async (context) => {
  context.after(clearEnvironment);
  const { key: caKey = "" } = await certs("init");
  const machine = await issueFor("node.internal");
  const tls = await issueFor("alice", "--client");
  for (const path of [join(directory, caKey), machine.key, tls.key]) assert.equal(statSync(path).mode & 0o077, 0, path);
  environmentOf(machine, "require");
  await withCluster(2, async (cluster) => {
    await loadModel(cluster);
    const { masterAddress: masters, workers } = cluster;
    assert.ok(Buffer.from(await readModel({ masters, tls })).equals(weights));

    const findings = await cluster.json<{ check: string; state: string; message: string }[]>("doctor");
    const found = findings.find(({ check }) => check === "certificates");
    assert.deepEqual([found?.state, found?.message], ["ok", "the first expires in 364 days"]);
    const http = cluster.master.ready.endpoints["http"] ?? "";
    assert.match(await (await fetch(`${http}/metrics`)).text(), /^headpond_tls_expiry_days 364\.9/m);

    // A stock client brings no certificate, and checks the worker's.
    const files = new URL(workers[0]?.ready.endpoints["files"] ?? "");
    const served = await new Promise<Buffer>((resolve, reject) => {
      const options = { host: "localhost", port: files.port, path: modelFile, ca: readFileSync(machine.ca) };
      const asked = request(options, (response) => {
        response.toArray().then((chunks) => resolve(Buffer.concat(chunks as Buffer[])), reject);
      });
      asked.on("error", reject);
      asked.end();
    });
    assert.ok(served.equals(weights));

    await refuseOthers(cluster, tls);
    await takeRenewed(masters, machine);
    environmentOf(machine, "require");
    await joinByToken(cluster);
  });
});

async function refuseOthers(cluster: TestCluster, tls: NodeTlsOptions): Promise<void> {
  const { masterAddress: masters } = cluster;
  const nowMs = clock.wallMs();
  const ours: Issued = {
    certificate: readFileSync(tls.ca, "utf8"),
    key: readFileSync(join(directory, "certs", "ca.key"), "utf8"),
  };
  const longAgoMs = nowMs - 10 * 86_400_000;
  const expired = await issue(ours, { names: ["alice"], use: "client", nowMs: longAgoMs, days: 5 });
  const others = await makeAuthority("others", nowMs, 5);
  const foreign = await issue(others, { names: ["alice"], use: "client", nowMs, days: 5 });
  const refused = (message: RegExp): object => ({ code: "unauthenticated", message });
  await assert.rejects(readModel({ masters }), refused(/takes TLS only/));
  await assert.rejects(
    readModel({ masters, tls: { ...foreign, ca: tls.ca } }),
    refused(/shown comes from another authority/),
  );
  await assert.rejects(readModel({ masters, tls: { ...expired, ca: tls.ca } }), refused(/shown has expired/));
  await assert.rejects(
    readModel({ masters, tls: { ...tls, ca: others.certificate } }),
    refused(/master.* comes from another/),
  );
  clearEnvironment();
  const { code, stderr } = await cluster.run("fs", "ls", "/models");
  assert.equal(code, 6, "denied");
  assert.match(stderr, /takes TLS only: set tls\.ca/);
}

async function takeRenewed(masters: string, machine: NodeTlsOptions): Promise<void> {
  const clusterTls = new MutualTls({ ...machine, clock });
  const shown = async (): Promise<string | undefined> =>
    (await fetchPeerCertificate(clusterTls, parseAddress(masters), 10_000))?.fingerprint256;
  const before = await shown();
  await issueFor("node.internal");
  while ((await shown()) === before) await clock.sleep(200);
}

/** A machine that has nothing but the word: no certificate, and no address of a master. */
async function joinByToken({ directory: place, masterAddress, json }: TestCluster): Promise<void> {
  const [listen = 0, data, http] = await freePorts(3);
  const words = ["--dir", join(directory, "certs"), "--listen", `127.0.0.1:${listen}`, "--masters", masterAddress];
  const inviter = new ServerProcess("invite", process.execPath, [headpondBin, "certs", "invite", ...words, "--json"]);
  let worker: StartedRole | undefined;
  try {
    const lines = createInterface({ input: inviter.stdout })[Symbol.asyncIterator]();
    const { token } = JSON.parse(String((await lines.next()).value)) as { token: string };
    const settings = {
      worker: {
        id: "newcomer",
        advertise: "127.0.0.1",
        dirs: [{ path: join(place, "newcomer", "cache"), capacity: "1GiB" }],
        data: `127.0.0.1:${data}`,
        http: `127.0.0.1:${http}`,
      },
    };
    const bare = Object.entries(process.env).filter(([name]) => !name.startsWith("HEADPOND_TLS_"));
    const options = { environment: Object.fromEntries(bare), args: ["--join", token] };
    worker = await startConfiguredRole("newcomer", "worker", place, settings, options);
    const issued = JSON.parse(String((await lines.next()).value)) as { names: readonly string[] };
    assert.ok(issued.names.includes("127.0.0.1"));
    assert.equal(statSync(join(place, "tls", "newcomer", "machine.key")).mode & 0o077, 0);
    const isLive = async (): Promise<boolean> => {
      const { workers } = await json<{ workers: { id: string; state: string }[] }>("cluster", "status");
      return workers.some(({ id, state }) => id === "newcomer" && state === "live");
    };
    while (!(await isLive())) await clock.sleep(200);
    // The same command again, as a service's file has it: nobody is asked for a certificate any more.
    await worker.process.stop("SIGTERM");
    worker = await startConfiguredRole("newcomer", "worker", place, settings, options);
    await worker.process.stop("SIGTERM");
    worker = await startConfiguredRole("newcomer", "worker", place, settings, { ...options, args: [] });
    while (!(await isLive())) await clock.sleep(200);
    const findings = await json<{ check: string; message: string }[]>("doctor");
    const warned = findings.find(({ check }) => check === "worker certificates")?.message ?? "";
    assert.match(warned, /grants full access/);
    assert.doesNotMatch(warned, /newcomer/);
    // Commands on that machine use its certificate, which is only a worker's.
    clearEnvironment();
    const there = (...words: string[]) => runCli([...words, "--config", join(place, "newcomer.yaml")], place);
    const loaded = await there("load", "/models/acme/tiny", "--to", "all");
    assert.equal(loaded.code, 0, loaded.stderr);
    assert.match((await there("secrets", "rotate")).stderr, /has a worker certificate.*run the command on a master/);
  } finally {
    await Promise.all([inviter.stop("SIGKILL"), worker?.process.stop("SIGKILL")]);
  }
}

test("`up` uses and remembers TLS settings, and refuses those that it cannot honour", async (context) => {
  context.after(clearEnvironment);
  const tls = await readyMade("up");
  const base = await freePortBlock(20);
  const words = ["up", "--dir", join(directory, "up"), "--port-base", String(base), "--mount", "/own=workers://"];
  const masters = `127.0.0.1:${base}`;
  for (const settings of [environmentOf(tls, "require"), {}]) {
    clearEnvironment();
    const up = await startRole("up", words, { environment: { ...process.env, ...settings } });
    try {
      await using secure = connect({ masters, tls });
      await using plain = connect({ masters });
      await secure.stat("/own");
      await assert.rejects(plain.stat("/own"), /takes TLS only/);
    } finally {
      await up.process.stop();
    }
  }
  const environment = { ...process.env, HEADPOND_WORKER_DATA: "127.0.0.1:1" };
  await assert.rejects(startRole("up", words, { environment }), /HEADPOND_WORKER_DATA: `headpond up` decides this/);
});

test("status names a worker whose certificate is about to expire", async (context) => {
  context.after(clearEnvironment);
  const environment = environmentOf(await readyMade("old", 4.9), "require");
  await withCluster(
    1,
    async ({ json }) => {
      const problems = async () => (await json<ClusterStatus>("status")).workers[0]?.problems ?? [];
      // The worker reports its problems with a heartbeat.
      for (let tries = 0; tries < 30 && (await problems()).length === 0; tries++) await clock.sleep(500);
      assert.match((await problems()).join(), /certificate.* expires at/);
    },
    { environment },
  );
});

test("a node that requires TLS says at its start that other machines use https", async (context) => {
  context.after(clearEnvironment);
  environmentOf(await readyMade("banner"), "require");
  const words = ["up", "--dir", join(directory, "banner"), "--port-base", String(await freePortBlock(20))];
  const up = new ServerProcess("up", process.execPath, [headpondBin, ...words]);
  context.after(() => up.stop());
  let printed = "";
  for await (const line of createInterface({ input: up.stdout })) {
    printed += `${line}\n`;
    if (line.startsWith("ready")) break;
  }
  assert.match(printed, /^tls +required: clients on other machines use https:/m, up.log);
});

/** Runs in each thread before the thread's own code. */
const inTlsThreads = (code: string): string => {
  const module = `import { parentPort } from "node:worker_threads"; if (parentPort) { ${code} }`;
  return `--import data:text/javascript,${encodeURIComponent(module)}`;
};
const dies = `let left = 6; const on = parentPort.on; parentPort.on = (name, listener) => on.call(parentPort, name, (order) => {
  if (order.name === "accept-connection" && left-- === 0) throw new Error("planted");
  listener(order);
});`;
const threadFaults = [
  { what: "threads speak it", code: "", complaints: 0 },
  { what: "its threads die again and again", code: dies, complaints: 1 },
  { what: "no thread can be started for it", code: 'throw new Error("planted");', complaints: 1 },
];

for (const { what, code, complaints } of threadFaults) {
  test(`a model is loaded and read by TLS where ${what}`, { skip: code !== dies && releaseOnly }, async (context) => {
    context.after(clearEnvironment);
    const tls = await readyMade("threads");
    const environment = { ...environmentOf(tls, "require"), NODE_OPTIONS: inTlsThreads(code) };
    const use = async (cluster: TestCluster): Promise<void> => {
      await loadModel(cluster);
      await using client = connect({ masters: cluster.masterAddress, tls, timeoutMs: 60_000 });
      // Each read opens a connection, and each of the four threads survives six.
      for (let i = 0; i < (code === dies ? 4 * 6 + 1 : 8); i++) {
        assert.ok(Buffer.from(await readModel({ masters: cluster.masterAddress, tls })).equals(weights));
      }
      const logs = cluster.workers.map(({ process }) => process.log).join("\n");
      assert.equal(Math.min(1, logs.split("an I/O thread has failed").length - 1), complaints, logs);
      assert.ok(cluster.workers.every(({ process }) => !process.hasExited));
      if (complaints > 0) return;
      await (await client.open(modelFile)).read({ position: 0, length: 10 });
      const pages = cluster.workers.map(async ({ ready }) =>
        (await fetch(`${ready.endpoints["http"]}/metrics`)).text(),
      );
      assert.match((await Promise.all(pages)).join(""), /^headpond_worker_tls_thread_connections [1-9]/m);
    };
    await withCluster(2, use, { environment, worker: () => ({ threads: 2 }) });
  });
}

test("three masters replicate over TLS, and survive the loss of one", async (context) => {
  context.after(clearEnvironment);
  environmentOf(await readyMade("three"), "require");
  await withMasters(3, async (cluster) => {
    await cluster.ok("fs", "mkdir", "/one");
    await (await cluster.masters.leader()).kill();
    await cluster.ok("fs", "mkdir", "/two");
    assert.match(await cluster.ok("fs", "ls", "/"), /one[^]*two/);
  });
});

test("a cluster goes from plain text to TLS and back by rolling restarts, and no read of a running program fails", {
  skip: releaseOnly,
}, async (context) => {
  context.after(clearEnvironment);
  const tls = await readyMade("rolling");
  const environment: Record<string, string> = {};
  const use = async (cluster: TestCluster): Promise<void> => {
    await loadModel(cluster);
    const { masterAddress: masters } = cluster;
    const client = connect({ masters, tls: { ...tls, mode: "accept" } });
    const file = await client.open(modelFile);
    let [reads, isOver] = [0, false];
    const reading = (async () => {
      while (!isOver) {
        const position = (reads * 1_234_567) % 8_000_000;
        const bytes = await file.read({ position, length: 500_000 });
        assert.ok(Buffer.from(bytes).equals(weights.subarray(position, position + 500_000)));
        reads++;
      }
    })();
    try {
      for (const mode of ["accept", "require", "accept", "off"]) {
        Object.assign(environment, environmentOf(tls, mode));
        await cluster.restartMaster("SIGTERM");
        for (const index of [0, 1]) {
          await cluster.restartWorker(index, "SIGTERM");
          const before = reads;
          while (reads < before + 3) await Promise.race([reading, client.stat(modelFile)]);
        }
        const status = await cluster.json<{ workers: { state: string }[] }>("cluster", "status");
        const states = status.workers.map(({ state }) => state);
        assert.deepEqual(states, ["live", "live"], mode);
      }
    } finally {
      isOver = true;
      await reading;
      await client.close();
    }
  };
  await withCluster(2, use, { environment });
});
