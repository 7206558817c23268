/** Backup, restore, repair and diff with real processes, as in an operator's disaster recovery. */

import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { MasterNode } from "../../testing/processes/master-group.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePorts, startConfiguredRole } from "../../testing/processes/role-process.ts";
import { findS3Server, startS3Server } from "../../testing/processes/s3-server.ts";
import { hasZooKeeper, withZooKeeper } from "../../testing/processes/zookeeper-ensemble.ts";
import { releaseOnly } from "../../testing/release-check.ts";

const { runCli, withCluster, withMasters } = reusedCli();

const timeout = 180_000;

/** Starts a master on a restored directory, and lists `/` there. */
async function namesIn(directory: string, masterDirectory: string, journal: object): Promise<string[]> {
  const [rpc, http] = await freePorts(2);
  const master = await startConfiguredRole("restored", "master", directory, {
    cluster: { name: "restored" },
    master: { id: "m1", dir: masterDirectory, rpc: `127.0.0.1:${rpc}`, http: `127.0.0.1:${http}` },
    journal,
  });
  try {
    const { code, stdout, stderr } = await runCli(
      ["fs", "ls", "/", "--json", "--masters", `127.0.0.1:${rpc}`],
      directory,
    );
    assert.equal(code, 0, stderr);
    const rows = stdout.split("\n").filter((line) => line !== "");
    return rows.map((line) => (JSON.parse(line) as { path: string }).path);
  } finally {
    await master.process.stop();
  }
}

test("a backup of a running master is restored, whole and as of an earlier entry", { timeout }, async () => {
  await withCluster(0, async ({ directory, run, json }) => {
    await json("fs", "mkdir", "/first");
    const { appliedIndex } = await json<{ appliedIndex: number }>("journal", "status");
    await json("fs", "mkdir", "/second");
    const backup = join(directory, "backup");
    const taken = await json<{ fromIndex: number; toIndex: number }>("journal", "backup", backup);
    assert.equal(taken.fromIndex, 0);
    assert.ok(taken.toIndex > appliedIndex);
    assert.equal((await run("journal", "backup", backup)).code, 1, "a backup does not overwrite another");

    const whole = join(directory, "whole");
    const restored = await json<{ clusterId: string; formerClusterId: string }>(
      "journal",
      "restore",
      backup,
      "--dir",
      whole,
    );
    assert.notEqual(restored.clusterId, restored.formerClusterId);
    assert.deepEqual(await namesIn(directory, whole, { type: "local" }), ["/first", "/second"]);

    const earlier = join(directory, "earlier");
    const [port] = await freePorts(1);
    const listen = `127.0.0.1:${port}`;
    await json("journal", "restore", backup, "--dir", earlier, "--index", String(appliedIndex), "--listen", listen);
    assert.deepEqual(await namesIn(directory, earlier, { type: "raft", raft: { listen } }), ["/first"]);
  });
});

test("the last of three masters starts a new cluster, with a warning of what may be lost", { timeout }, async () => {
  await withMasters(3, async ({ directory, masters, run, json }) => {
    await json("fs", "mkdir", "/kept");
    const taken = await json<{ master: string }>("journal", "backup", join(directory, "backup"));
    assert.notEqual(taken.master, (await masters.leader()).id, "a standby was asked");
    const [first, second, last] = masters.nodes as [MasterNode, MasterNode, MasterNode];
    await Promise.all([first.kill(), second.kill()]);
    const backup = (to: string): readonly string[] => ["journal", "backup", join(directory, to), "--timeout", "5s"];
    let leaderless = await run(...backup("leading-0"));
    // A leader that has just lost the others keeps leading for a moment.
    for (let n = 1; leaderless.code === 0; n++) leaderless = await run(...backup(`leading-${n}`));
    assert.match(leaderless.stderr, /no master leads.*with --local/);
    assert.equal((await json<{ master: string }>(...backup("leaderless"), "--local")).master, last.id);
    const [awaited] = await Promise.all([run("journal", "backup", join(directory, "elected")), masters.start(first)]);
    assert.equal(awaited.code, 0, awaited.stderr);
    await Promise.all([first.kill(), last.kill()]);
    const survivor = masters.nodes[2]?.directory as string;
    const plain = await run("journal", "restore", survivor, "--dir", join(directory, "plain"));
    assert.notEqual(plain.code, 0);
    assert.match(plain.stderr, /--force-new-cluster/);
    const next = join(directory, "next");
    const forced = await run("journal", "restore", survivor, "--force-new-cluster", "--dir", next);
    assert.equal(forced.code, 0, forced.stderr);
    assert.match(forced.stdout, /may be lost/);
    assert.deepEqual(await namesIn(directory, next, { type: "local" }), ["/kept"]);
  });
});

test("a stopped master is repaired from its peers' state, keeps its log, and then agrees with them", {
  timeout,
}, async () => {
  await withMasters(3, async ({ masters, run, json }) => {
    for (const name of ["/a", "/b", "/c"]) await json("fs", "mkdir", name);
    const leader = await masters.leader();
    const sick = masters.nodes.find(({ id }) => id !== leader.id);
    assert.ok(sick);
    assert.match((await run("journal", "repair", "--dir", sick.directory)).stderr, /in use/);
    await sick.kill();
    await json("fs", "mkdir", "/d");
    // Simulate disk corruption.
    await rm(join(sick.directory, "state"), { recursive: true });
    // Use the other standby, which has never made a checkpoint, so that the one it sends is current.
    const other = masters.nodes.find(({ id }) => id !== leader.id && id !== sick.id);
    const { lastIndex } = await json<{ lastIndex: number }>("journal", "status");
    const repaired = await run("journal", "repair", "--dir", sick.directory, "--from", other?.id ?? "", "--json");
    assert.equal(repaired.code, 0, repaired.stderr);
    const { from, index } = JSON.parse(repaired.stdout) as { from: string; index: number };
    assert.equal(from, other?.id);
    assert.ok(index >= lastIndex, `a state as of ${index}, the log reached ${lastIndex}`);
    await masters.start(sick);
    await masters.settled();
    const compared = await run("journal", "diff", "--json");
    assert.equal(compared.code, 0, compared.stdout);
    for (const node of masters.nodes) await node.kill();
    const [left, right] = [leader, sick].map(({ directory }) => directory);
    const offline = await run("journal", "diff", left as string, right as string);
    assert.equal(offline.code, 0, offline.stdout);
    assert.match(offline.stdout, /same/);
  });
});

type Store = { readonly uri: (name: string) => string; readonly options: Readonly<Record<string, string>> };

/** Every tool for journals on three masters that share `store`, and what is restored from them. */
async function useSharedTools(directory: string, { uri, options }: Store): Promise<void> {
  await withZooKeeper(directory, async (ensemble) => {
    const servers = ensemble.servers.map(({ host, port }) => `${host}:${port}`);
    const journalIn = (name: string) => ({
      ...{ servers, root: `/${name}`, sessionTimeout: "1s" },
      ...{ store: uri(name), storeOptions: options },
    });
    const settings = Object.entries(options).map(([name, value]) => `${name}=${value}`);
    const given = (flag: string): string[] => (settings.length === 0 ? [] : [flag, ...settings]);
    const stored = ["--store", uri("first"), ...given("--store-option")];
    await withMasters(
      3,
      async ({ masters, run, json }) => {
        type Status = { readonly type: string; readonly appliedIndex: number; readonly lastIndex: number };
        await json("fs", "mkdir", "/a");
        const made = await json<{ index: number }>("journal", "checkpoint");
        await json("fs", "mkdir", "/b");
        const { type, appliedIndex } = await json<Status>("journal", "status");
        assert.equal(type, "zookeeper");
        await json("fs", "mkdir", "/c");

        const backup = join(directory, "backup");
        const taken = await json<{ master: string; fromIndex: number; toIndex: number }>("journal", "backup", backup);
        const leader = await masters.leader();
        assert.notEqual(taken.master, leader.id, "a standby was asked");
        assert.ok(taken.fromIndex <= appliedIndex && taken.toIndex > appliedIndex, JSON.stringify({ taken, made }));

        const sick = masters.nodes.find(({ id }) => id !== leader.id);
        assert.ok(sick);
        assert.match((await run("journal", "repair", "--dir", sick.directory)).stderr, /in use/);
        await sick.kill();
        await json("fs", "mkdir", "/d");
        await rm(join(sick.directory, "state"), { recursive: true });
        const repaired = await run("journal", "repair", "--dir", sick.directory);
        assert.equal(repaired.code, 0, repaired.stderr);
        await masters.start(sick);
        await masters.settled();
        const compared = await run("journal", "diff");
        assert.equal(compared.code, 0, compared.stdout);

        const { lastIndex } = await json<Status>("journal", "status", ...stored);
        assert.equal(lastIndex, (await json<Status>("journal", "status")).lastIndex);
        for (const which of [[], stored]) assert.equal((await run("journal", "verify", ...which)).code, 0);
        const dumped = await run("journal", "dump", ...stored, "--from", String(appliedIndex + 1));
        assert.match(dumped.stdout, /"\/c"[^]*"\/d"/);

        const whole = join(directory, "whole");
        await json("journal", "restore", backup, "--dir", whole);
        assert.deepEqual(await namesIn(directory, whole, { type: "local" }), ["/a", "/b", "/c"]);
        const earlier = [backup, "--store", uri("second"), ...given("--store-option"), "--index", String(appliedIndex)];
        await json("journal", "restore", ...earlier);
        const second = { type: "zookeeper", zookeeper: journalIn("second") };
        assert.deepEqual(await namesIn(directory, join(directory, "m-second"), second), ["/a", "/b"]);
        const last = join(directory, "last");
        await json("journal", "restore", uri("first"), ...given("--source-option"), "--dir", last);
        assert.deepEqual(await namesIn(directory, last, { type: "local" }), ["/a", "/b", "/c", "/d"]);
        const other = await run("journal", "diff", uri("first"), uri("second"), ...given("--store-option"));
        assert.equal(other.code, 1, other.stderr);
        assert.match(other.stdout, /two clusters/);
      },
      { zookeeper: journalIn("first") },
    );
  });
}

const s3 = await findS3Server();
const noZooKeeper = (await hasZooKeeper()) ? false : "zookeeper (Debian) is not installed";

test("masters over a shared directory are backed up, restored, repaired, compared and inspected", {
  timeout,
  skip: releaseOnly || noZooKeeper,
}, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-tools-"));
  try {
    for (const name of ["first", "second"]) await mkdir(join(directory, name));
    await useSharedTools(directory, { uri: (name) => `file://${join(directory, name)}`, options: {} });
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
});

test("masters over a bucket are backed up, restored, repaired, compared and inspected", {
  timeout,
  skip: releaseOnly || ("missing" in s3 ? s3.missing : noZooKeeper),
}, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-tools-"));
  const server = await startS3Server(s3 as Extract<typeof s3, { binary: string }>);
  try {
    server.makeBucket("journals");
    const { endpoint, region, accessKeyId, secretAccessKey } = server;
    const options = { endpoint, region, accessKeyId, secretAccessKey };
    await useSharedTools(directory, { uri: (name) => `s3://journals/${name}`, options });
  } finally {
    await server.close();
    await rm(directory, { recursive: true, force: true });
  }
});
