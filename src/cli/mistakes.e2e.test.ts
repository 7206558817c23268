/** Common mistakes of operators, and whether the command line names them. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { closeSync, existsSync, openSync } from "node:fs";
import { mkdir, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { writeModel } from "../testing/processes/cluster.ts";
import { reusedCli } from "../testing/processes/reused-cli.ts";
import { headpondBin } from "../testing/processes/role-process.ts";

const { runCli, withCluster, withMasters } = reusedCli();
const timeout = 120_000;

test("a client that is given a master's HTTP or journal port is told which one it is", { timeout }, async () => {
  await withMasters(1, async ({ masters, directory }) => {
    const { http = "", journal = "" } = masters.nodes[0] ?? {};
    const listAt = async (address: string) => (await runCli(["fs", "ls", "/", "--masters", address], directory)).stderr;
    assert.match(await listAt(http), /speaks HTTP: use the RPC port \(master\.rpc.* as http:/);
    assert.match(await listAt(journal), /journal port: use the RPC port \(master\.rpc/);
  });
});

test("--version with a value is a usage error, not a success that does nothing", async () => {
  const { code, stderr } = await runCli(["publish", ".", "acme/chat", "--version", "v1"], tmpdir());
  assert.equal(code, 2);
  assert.match(stderr, /--version takes no value\n.*acme\/chat@v1/);
  assert.match((await runCli(["publish", "--version"], tmpdir())).stdout, /^\d+\.\d+\.\d+/);
});

test("mount warns when links leave the mount, as in a Hub cache, and links=all shows them", { timeout }, async () => {
  await withCluster(0, async ({ directory, run }) => {
    await writeModel(directory, { "cache/blobs/1": "{}" });
    await mkdir(join(directory, "cache/snapshots/c0ffee"), { recursive: true });
    await symlink("../../blobs/1", join(directory, "cache/snapshots/c0ffee/config.json"));
    for (const [i, below] of ["snapshots/c0ffee", "snapshots"].entries()) {
      const { code, stderr } = await run("mount", `/m${i}`, `file://${directory}/cache/${below}`);
      assert.equal(code, 0);
      assert.match(stderr, /warning: 1 name in .*c0ffee left out.*links=all/);
    }
    assert.equal((await run("mount", "/whole", `file://${directory}/cache`)).stderr, "");
    const all = await run("mount", "/all", `file://${directory}/cache/snapshots/c0ffee`, "--option", "links=all");
    assert.equal(all.stderr, "");
    assert.match((await run("fs", "ls", "/all")).stdout, /config\.json/);
  });
});

test("a full disk behind standard output is named, and so is a local path without file://", {
  timeout,
  skip: !existsSync("/dev/full") && "there is no /dev/full",
}, async () => {
  await withCluster(1, async ({ directory, run, masterAddress }) => {
    await writeModel(directory, { "store/a.txt": "hello" });
    await run("mount", "/m", `file://${directory}/store`);
    const full = openSync("/dev/full", "w");
    for (const words of [
      ["cat", "/m/a.txt"],
      ["cp", "/m/a.txt", "-"],
      ["ls", "/m", "--json"],
    ]) {
      const args = [headpondBin, "fs", ...words, "--masters", masterAddress];
      const { status, stderr } = spawnSync(process.execPath, args, { stdio: ["ignore", full, "pipe"] });
      assert.equal(status, 1);
      assert.match(String(stderr), /standard output: ENOSPC.*free some disk space.*\(no-space\)/);
    }
    closeSync(full);
    const target = join(directory, "new/copy.txt");
    assert.ok((await run("fs", "cp", "/m/a.txt", target)).stderr.includes(`file://${target}`));
  });
});

test("the progress bar of cp -r shows the size of the whole tree from its first frame", {
  timeout,
  skip: spawnSync("script", ["--version"]).status !== 0 && "needs script from util-linux for a terminal",
}, async () => {
  await withCluster(1, async ({ directory, run, masterAddress }) => {
    await writeModel(directory, { "store/tree/README.md": "small", "store/tree/weights": Buffer.alloc(8 * MiB) });
    await run("mount", "/m", `file://${directory}/store`);
    for (const paths of ["/m/tree ./down", "./down /m/up", "/m/tree /m/within"]) {
      const command = `stty cols 100; "$NODE" "$PROGRAM" fs cp -r ${paths} --masters ${masterAddress}`;
      const env = { ...process.env, NODE: process.execPath, PROGRAM: headpondBin, TERM: "xterm" };
      const { stdout } = spawnSync("script", ["-qec", command, "/dev/null"], { cwd: directory, env, encoding: "utf8" });
      assert.match(/copying[^\r]*/.exec(stdout)?.[0] ?? stdout, / 0 % {2}5 B\/8(\.0)? MiB/, paths);
    }
  });
});
