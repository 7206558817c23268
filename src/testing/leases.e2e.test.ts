import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { mkdtempDisposable, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { WorkerId } from "../base/ids.ts";
import type { LeaseStatus } from "../base/models/leases.ts";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { runCli, type TestCluster, withCluster, writeModel } from "./processes/cluster.ts";
import { untilRegistered } from "./processes/registration.ts";
import { polling } from "./until.ts";

const until = polling({ timeoutMs: 90_000, intervalMs: 50 });

const worker = "w0" as WorkerId;
const path = "/models/acme/a";
const nodeSecret = "0123456789abcdef".repeat(4);

/** One worker with space for one of two models. */
function withModels(use: (cluster: TestCluster) => Promise<void>, environment = {}): Promise<void> {
  const settings = (_: number, directory: string) => ({
    files: "ready",
    dirs: [{ path: join(directory, "cache"), capacity: "3MiB" }],
  });
  return withCluster(
    1,
    async (cluster) => {
      for (const name of ["a", "b"]) {
        const weights = Buffer.alloc(2 * MiB, name);
        await writeModel(join(cluster.directory, "store/acme", name), { "config.json": name, "model.bin": weights });
      }
      await using client = connect({ masters: cluster.masterAddress });
      await client.mount("/models", `file://${join(cluster.directory, "store")}`);
      await use(cluster);
    },
    { worker: settings, environment },
  );
}

function leaseFiles({ directory }: TestCluster): string[] {
  return readdirSync(join(directory, "cache/leases"));
}

test("a printed path stays through another load, free and a killed worker, until its leases end", async () => {
  await withModels(async (cluster) => {
    const { run, json } = cluster;
    const { directory } = await json<{ directory: string }>("load", path, "--path");
    assert.match((await run("free", path)).stdout, /2 files are leased/);
    await using client = connect({ masters: cluster.masterAddress });
    const lost: string[] = [];
    const request = { worker, path, directory, holder: "an engine", durationMs: 20_000 };
    const renewed = await client.leases.acquire({ ...request, onLost: ({ code }) => lost.push(code) });
    const permanent = await client.leases.acquire({ ...request, kind: "permanent", holder: "a pod" });

    await cluster.restartWorker(0);
    await untilRegistered([cluster.master], cluster.workers);
    await until("the leases are back", async () => (await client.leases.list()).length === 3);
    assert.match((await run("models", "ls", "-v")).stdout, /LEASED BY\n.*load --path on /);
    const second = await run("load", "/models/acme/b", "--path");
    assert.deepEqual([second.code, second.stdout], [1, ""], second.stderr);
    assert.ok(existsSync(join(directory, "model.bin")));

    await cluster.master.process.stop("SIGKILL");
    await permanent.release();
    await cluster.restartMaster();
    await until("the worker has reported", async () => (await client.leases.list()).length === 2);
    const released = await json<LeaseStatus[]>("leases", "release", "--model", "acme/a");
    assert.deepEqual(
      released.map(({ kind }) => kind),
      ["timed", "renewed"],
    );
    await until("the holder learns of it", () => lost.length > 0);
    await renewed.release();
    assert.equal((await run("load", "/models/acme/b", "--path")).code, 0);
    assert.equal(existsSync(directory), false);
    assert.deepEqual(lost, ["not-found"]);
  });
});

test("a lease needs read, a permanent one load, and only its owner or an administrator controls it", async () => {
  await using secrets = await mkdtempDisposable(join(tmpdir(), "headpond-leases-"));
  await writeFile(join(secrets.path, "node"), nodeSecret);
  await withModels(
    async ({ run, json, masterAddress: masters }) => {
      const { directory } = await json<{ directory: string }>("load", path, "--path", "--lease", "0");
      await using node = connect({ masters, token: nodeSecret });
      const adminToken = (await run("access", "on")).stdout.trim();
      await using admin = connect({ masters, token: adminToken });
      const reader = async (name: string, root: string) => {
        const token = (await run("tokens", "add", name)).stdout.trim();
        await run("access", "grant", name, "read", root);
        return connect({ masters, token });
      };
      await using ann = await reader("ann", path);
      await using bob = await reader("bob", "/models/acme");
      const request = { worker, path, directory, holder: "ann's engine" };

      await assert.rejects(ann.leases.acquire({ ...request, kind: "permanent" }), { code: "denied" });
      await assert.rejects(ann.leases.acquire({ ...request, path: "/models/acme/b" }), { code: "denied" });
      const { id, owner } = await ann.leases.acquire(request);
      assert.equal(owner, "ann");
      const address = (await node.workers()).workers[0]?.data ?? "";
      const withoutTicket = ann.leases.acquire({ ...request, address, timeoutMs: 1000 });
      await assert.rejects(withoutTicket, { code: "unauthenticated" });

      const holders = async (client: typeof ann) => [
        (await client.leases.list())[0]?.holder,
        (await client.models({ path }))[0]?.places[0]?.leases?.[0]?.holder,
      ];
      await until("the leader knows it", async () => (await admin.leases.list()).length === 1);
      assert.deepEqual(await holders(ann), ["ann's engine", "ann's engine"]);
      assert.deepEqual(await holders(bob), ["(another caller)", "(another caller)"]);
      await assert.rejects(bob.leases.revoke(id), { code: "denied" });
      await ann.leases.revoke(id);
      await admin.leases.revoke((await bob.leases.acquire(request)).id);
      assert.deepEqual(await admin.leases.list(), []);
    },
    { HEADPOND_ACCESS_TOKEN_FILE: join(secrets.path, "node") },
  );
});

test("load --path waits for the sync of its lease only with --lease", async () => {
  await using control = await mkdtempDisposable(join(tmpdir(), "headpond-leases-"));
  const delayFile = join(control.path, "delay");
  const environment = {};
  await withModels(async (cluster) => {
    const preload = new URL("./processes/slow-flushes.ts", import.meta.url).href;
    Object.assign(environment, { NODE_OPTIONS: `--import=${preload}`, FLUSH_DELAY_FILE: delayFile });
    await cluster.restartWorker(0);
    await untilRegistered([cluster.master], cluster.workers);
    assert.equal((await cluster.run("load", path)).code, 0);
    await until("its files are synced", () => existsSync(join(cluster.directory, "cache/files/acme/a")));
    await writeFile(delayFile, "600000");
    const durable = cluster.run("load", path, "--path", "--lease", "10m");
    await until("its lease is being written", () => leaseFiles(cluster).length > 0);
    assert.equal((await cluster.run("load", path, "--path")).code, 0);
    assert.equal(await Promise.race([durable, Promise.resolve("waiting")]), "waiting");
    await writeFile(delayFile, "0");
    assert.equal((await durable).code, 0);
  }, environment);
});

test("run keeps control of its lease if the master dies as the engine starts", async () => {
  await withModels(async (cluster) => {
    const { directory, master, masterAddress } = cluster;
    const engine = ["sh", "-c", `kill -9 ${master.process.pid}`];
    const flags = ["--masters", masterAddress, "--no-artifacts"];
    const environment = { XDG_CACHE_HOME: directory, HF_HUB_OFFLINE: "1" };
    // It returns when the helper has closed its pipes too.
    const { code, stderr } = await runCli(["run", path, ...flags, "--", ...engine], directory, undefined, environment);
    assert.deepEqual([code, leaseFiles(cluster)], [0, []], stderr);
    assert.doesNotMatch(stderr, /cannot renew/);
  });
});
