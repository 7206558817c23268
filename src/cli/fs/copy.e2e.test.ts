/** `fs cp` against what local disks hold, and lack. */

import assert from "node:assert/strict";
import { mkdir, readdir, readFile, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { whyNoMounts, withSmallDisk } from "../../testing/processes/small-disk.ts";

test("a tree of links like the Hub's cache is copied with the links' targets, and skipped entries are named", {
  timeout: 60_000,
}, async () => {
  await withCluster(1, async (cluster) => {
    const store = join(cluster.directory, "store");
    await mkdir(store);
    assert.equal((await cluster.run("mount", "/models", `file://${store}`)).code, 0);
    await writeModel(join(cluster.directory, "hub"), { "blobs/1": "weights", "blobs/more/2": "tokens" });
    const snapshot = join(cluster.directory, "hub/snapshots/main");
    await mkdir(snapshot, { recursive: true });
    await symlink("../../blobs/1", join(snapshot, "model.safetensors"));
    await symlink("../../blobs/more", join(snapshot, "more"));
    const copied = await cluster.run("fs", "cp", "-r", "./hub/snapshots/main", "/models/whole", "--json");
    assert.equal(copied.code, 0, copied.stderr);
    assert.deepEqual(JSON.parse(copied.stdout), { files: 2, bytes: 13 });
    assert.equal(await readFile(join(store, "whole/model.safetensors"), "utf8"), "weights");
    assert.equal(await readFile(join(store, "whole/more/2"), "utf8"), "tokens");

    await symlink("nothing", join(snapshot, "dangling"));
    await symlink("..", join(snapshot, "up"));
    const partly = await cluster.run("fs", "cp", "-r", "./hub/snapshots/main", "/models/partly");
    assert.equal(partly.code, 5);
    assert.match(partly.stderr, /left out: .*main\/dangling: a link to nothing/);
    assert.match(partly.stderr, /left out: .*main\/up\/main: a link to its own ancestor/);
    assert.equal(await readFile(join(store, "partly/model.safetensors"), "utf8"), "weights");

    const names = ["z.safetensors", "model.index.json", "_SUCCESS"];
    await writeModel(join(cluster.directory, "step"), Object.fromEntries(names.map((name) => [name, name])));
    assert.equal((await cluster.run("fs", "cp", "-r", "./step", "/models/step")).code, 0);
    await using client = connect({ masters: cluster.masterAddress });
    const rows = await Promise.all(names.map((name) => client.stat(`/models/step/${name}`)));
    const created = rows.toSorted((a, b) => a.inodeId - b.inodeId).map(({ path }) => path.split("/").at(-1));
    assert.deepEqual(created, names, "markers are copied last");
  });
});

test("a copy that does not fit on the local disk fails, and leaves nothing that looks like the file", {
  timeout: 60_000,
  skip: whyNoMounts(),
}, async () => {
  await withSmallDisk(1, async (disk) => {
    await withCluster(1, async (cluster) => {
      const store = join(cluster.directory, "store");
      await mkdir(store);
      assert.equal((await cluster.run("mount", "/m", `file://${store}`)).code, 0);
      // So much too much that the end of the room lies within the last bytes that come at once, whatever their number.
      for (const [index, surplus] of [1, 5 * KiB, 60 * KiB, 600 * KiB].entries()) {
        await writeFile(join(store, `f${index}`), new Random(index).bytes(MiB + surplus));
        const copied = await cluster.run("fs", "cp", `/m/f${index}`, `file:${disk}/copy`);
        assert.equal(copied.code, 1, `${surplus} bytes too many`);
        assert.match(copied.stderr, /copy: ENOSPC.*free some disk space.*no-space/);
        assert.deepEqual(await readdir(disk), []);
      }
    });
  });
});

test("familiar Unix flags work: ls -l, du -sh, find -name, cp -R of several sources, rm -rf, completion", {
  timeout: 120_000,
}, async () => {
  await withCluster(1, async (cluster) => {
    const output = async (...args: readonly string[]): Promise<string> => {
      const { code, stdout, stderr } = await cluster.run(...args);
      assert.equal(code, 0, `${args.join(" ")}: ${stderr}`);
      return stdout;
    };
    await writeModel(cluster.directory, { "a.json": "1", "b.json": "22", "tree/c.json": "333" });
    await mkdir(join(cluster.directory, "store"));
    await output("mount", "/m", `file://${cluster.directory}/store`);
    await output("fs", "mkdir", "/m/one", "/m/two");
    await output("fs", "cp", "-R", "./a.json", "./b.json", "./tree", "/m/one");
    assert.match(await output("fs", "ls", "-lah", "/m/one"), /a\.json\n.*b\.json\n.*tree\/\n/);
    assert.match(await output("fs", "ls", "/m/one/*.json"), /a\.json\n.*b\.json\n$/);
    assert.match(await output("fs", "du", "-sh", "/m/one"), /^6 B in 3 files/);
    assert.equal(await output("fs", "find", "/m/one", "-name", "c*", "-type", "f"), "/m/one/tree/c.json\n");
    await output("fs", "cp", "-r", "/m/one/tree", "/m/two");
    assert.equal(await output("fs", "cat", "/m/two/tree/c.json", "/m/one/a.json"), "3331");
    assert.equal(await output("completion", "paths", "/m/one/t"), "/m/one/tree/\n");
    const elsewhere = await cluster.run("fs", "cp", "/m/one/a.json", `${cluster.directory}/copy.json`);
    assert.match(elsewhere.stderr, /on this machine is written file:/);
    await output("fs", "rm", "-rf", "/m/one/*", "/m/nothing");
    assert.equal(await output("fs", "find", "/m/one"), "");
  });
});
