/** `headpond bench` against real masters and workers. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { parseAddress } from "../../base/address.ts";
import type { WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { RpcClient } from "../../rpc/client.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { runCli, type TestCluster, withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { headpondBin } from "../../testing/processes/role-process.ts";
import { releaseOnly } from "../../testing/release-check.ts";
import type { Measurements } from "./measure.ts";
import type { BenchPlan } from "./plan.ts";
import type { Verdict } from "./verdict.ts";

type Report = Measurements & Verdict & { readonly plan: BenchPlan };

const timeout = 600_000;
const quick = ["--duration", "300ms", "--size", "8MiB"];
const shard = new Random(1).bytes(12 * MiB);

const secrets = await mkdtemp(join(tmpdir(), "headpond-bench-"));
after(() => rm(secrets, { recursive: true }));

async function secretFile(name: string, content: string): Promise<string> {
  await writeFile(join(secrets, name), content, { mode: 0o600 });
  return join(secrets, name);
}

async function mountModels({ directory, run }: TestCluster, ...options: readonly string[]): Promise<void> {
  const files = {
    "a/1.bin": shard,
    "a/2.bin": shard.subarray(1),
    "large/1.bin": Buffer.alloc(62 * MiB),
    "other/1.bin": shard,
  };
  await writeModel(join(directory, "models"), files);
  const flags = options.flatMap((option) => ["--option", option]);
  const { code, stderr } = await run("mount", "/m", `file://${directory}/models`, ...flags);
  assert.equal(code, 0, stderr);
}

async function cachedFiles({ directory }: TestCluster): Promise<string[]> {
  const lists = await Promise.all([0, 1].map((i) => readdir(`${directory}/worker-${i}/versions`)));
  // The index of a buffered file has another name until its background sync.
  return lists.flatMap((names) =>
    [...new Set(names.map((name) => name.replace(/\.[^.]+\.unsynced$/, ".index")))].sort(),
  );
}

test("a benchmark asks before it spends, measures every resource, evicts nothing and leaves nothing", {
  timeout,
}, async () => {
  const worker = (index: number, directory: string) => ({
    place: `aws/us-east-1/a/host-${index}`,
    dirs: [{ path: join(directory, `worker-${index}`), capacity: "64MiB" }],
  });
  await withCluster(
    2,
    async (cluster) => {
      const { run, json, masterAddress } = cluster;
      await mountModels(cluster, "place=gcp/us-central1");
      await using client = connect({ masters: [masterAddress] });
      const originBytes = async (): Promise<number> => (await client.egress.report({ path: "/m/a" })).total.bytes;

      const unaccepted = await run("bench", "/m/a", ...quick);
      assert.match(unaccepted.stderr, /egress price of this benchmark is up to \$0\.00[1-9].*add --yes/);

      await (await client.load("/m/other", { to: "all" })).done();
      const before = await cachedFiles(cluster);
      assert.match((await run("bench", "/m/other", "-y")).stderr, /already cache 24(\.0)? MiB/);
      assert.match((await run("bench", "/m/large", "-y")).stderr, /worker w0 has 52(\.0)? MiB unused.*could evict/);

      const report = await json<Report>("bench", "/m/a", "--yes", "--duration", "2s", "--size", "8MiB");
      const rates = [
        ...report.disks.flatMap((disk) => [disk.writeBytesPerSecond, disk.readBytesPerSecond]),
        ...[...report.links, ...report.origin, report.load].map((each) => each?.bytesPerSecond),
      ];
      assert.deepEqual(
        rates.map((rate = 0) => rate > 0),
        Array(8).fill(true),
        JSON.stringify(report),
      );
      assert.deepEqual([report.load?.state, report.load?.bytes], ["succeeded", 24 * MiB - 1]);
      assert.deepEqual(
        report.resources.map(({ name }) => name),
        ["disk", "link", "origin", "cpu", "main-thread"],
      );
      // The origin's measurement and the load, and nothing of the refused run.
      while ((await originBytes()) < 32 * MiB - 1) await new NodeClock().sleep(50);
      assert.equal(await originBytes(), 32 * MiB - 1);
      while ((await cachedFiles(cluster)).length > before.length) await new NodeClock().sleep(50);
      assert.deepEqual(await cachedFiles(cluster), before);
    },
    { worker },
  );
});

test("a slow load is stopped at its time limit or by Ctrl-C, and its blocks are freed", {
  skip: releaseOnly,
  timeout,
}, async () => {
  await withCluster(2, async (cluster) => {
    const { json, masterAddress } = cluster;
    await mountModels(cluster, "originRate=2MB/s");
    await using client = connect({ masters: [masterAddress] });
    const isClean = async (): Promise<void> => {
      assert.equal((await client.jobs())[0]?.state, "cancelled");
      for (const { ready } of cluster.workers) {
        const metrics = await (await fetch(`${ready.endpoints["http"]}/metrics`)).text();
        assert.equal(/^headpond_worker_active_fills (.+)$/m.exec(metrics)?.[1], "0", "no block arrives later");
      }
      assert.equal((await client.planLoad("/m/large", { to: "all" })).cachedBytes, 0);
    };
    const report = await json<Report>(
      "bench",
      "/m/large",
      "--to",
      "2",
      "--skip",
      "Disk, link",
      "--load-timeout",
      "5s",
      ...quick,
    );
    assert.deepEqual([report.load?.state, report.origin[0]?.isRateLimited], ["stopped", true]);
    await isClean();

    const args = [headpondBin, "bench", "/m/large", "--skip", "disk,link,origin", "--masters", masterAddress];
    const child = spawn(process.execPath, args, { stdio: "ignore" });
    const exited = once(child, "exit");
    const isUnderWay = async (): Promise<boolean> =>
      (await client.jobs()).some(({ state, bytesDone }) => state === "running" && bytesDone > 0);
    while (child.exitCode === null && !(await isUnderWay())) await new NodeClock().sleep(50);
    child.kill("SIGINT");
    assert.notEqual((await exited)[0], 0);
    await isClean();
  });
});

test("with access control on, only administrators can measure", { timeout }, async () => {
  await withCluster(
    2,
    async ({ run, directory, masterAddress, workers }) => {
      const as = (token: string, ...args: readonly string[]) =>
        runCli([...args, "--masters", masterAddress], directory, undefined, { HEADPOND_TOKEN: token });
      const on = await run("access", "on");
      assert.equal(on.code, 0, on.stderr);
      const ann = (await run("tokens", "add", "ann")).stdout.trim();
      await run("access", "grant", "ann", "write", "/");
      assert.match((await as(ann, "bench", ...quick)).stderr, /ann may not admin \//);
      const { code, stdout, stderr } = await run("bench", ...quick);
      assert.equal(code, 0, `${stdout}${stderr}`);
      assert.match(stdout, /w0 +w1 +[0-9.]+ .iB\/s[^]*is the limit/);

      const data = workers[0]?.ready.endpoints["data"] ?? "";
      assert.equal((await fetch(`http://${data}/v1/bench?bytes=1`)).status, 401);
      const self = { software: "test", role: "client", name: "test" };
      const parts = { network: new TcpNetwork(), clock: new NodeClock(), logger: silentLogger };
      const direct = new RpcClient({ ...parts, address: parseAddress(data), service: workerService, self });
      const request = { worker: "w0" as WorkerId, durationMs: 1, bytesMax: 0 };
      await assert.rejects(direct.call(workerService.methods.benchDisks, request), { code: "unauthenticated" });
      await direct.close();
    },
    { environment: { HEADPOND_ACCESS_TOKEN_FILE: await secretFile("token", crypto.randomUUID()) } },
  );
});

test("links are measured through TLS", { skip: releaseOnly, timeout }, async () => {
  const nowMs = Date.now();
  const authority = await makeAuthority("test", nowMs, 2);
  const { certificate, key } = await issue(authority, {
    names: ["localhost", "127.0.0.1"],
    use: "master",
    nowMs,
    days: 2,
  });
  const environment = {
    HEADPOND_TLS_CA: await secretFile("ca.pem", authority.certificate),
    HEADPOND_TLS_CERTIFICATE: await secretFile("node.pem", certificate),
    HEADPOND_TLS_KEY: await secretFile("node.key", key),
  };
  const measure = async ({ directory, masterAddress }: TestCluster): Promise<void> => {
    const args = ["bench", "--skip", "disk", "--json", ...quick, "--masters", masterAddress];
    const { stdout } = await runCli(args, directory, undefined, environment);
    const { plan, links } = JSON.parse(stdout) as Report;
    assert.deepEqual(
      [plan.workers[0]?.hasTls, ...links.map(({ bytesPerSecond = 0 }) => bytesPerSecond > 0)],
      [true, true, true],
      stdout,
    );
  };
  await withCluster(2, measure, { environment: { ...environment, HEADPOND_WORKER_THREADS: "2" } });
});
