/** Full disks under real processes: small file systems in memory, mounted by the test, which needs root for it. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdir, rm, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import type { ClusterStatus } from "../../base/cluster.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { sha256, writeModel } from "../processes/cluster.ts";
import { reusedCli } from "../processes/reused-cli.ts";
import { whyNoMounts, withSmallDisk } from "../processes/small-disk.ts";
import { testSeed } from "../seed.ts";
import { polling } from "../until.ts";

const { withCluster } = reusedCli();

const until = polling({ timeoutMs: 90_000, intervalMs: 500 });

const skip = whyNoMounts();

/** The master makes its spare segments in the background: the space that is left once it has. */
async function settledSpace(disk: string): Promise<{ readonly bavail: number; readonly bsize: number }> {
  let last = await statfs(disk);
  for (let quietRounds = 0; quietRounds < 10;) {
    await new Promise((done) => setTimeout(done, 200));
    const now = await statfs(disk);
    quietRounds = now.bavail === last.bavail ? quietRounds + 1 : 0;
    last = now;
  }
  return last;
}

test("a master whose disk is full returns no-space, still serves reads, and accepts changes again when there is space", {
  timeout: 120_000,
  skip,
}, async () => {
  // Space for three log segments of 64 MiB and for the state that they produce. The ballast takes the third segment's
  // and the state's share.
  await withSmallDisk(512, async (disk) => {
    await withCluster(
      0,
      async (cluster) => {
        await using client = connect({ masters: [cluster.masterAddress] });
        const attributes = Object.fromEntries(Array.from({ length: 15 }, (_, n) => [`k${n}`, "x".repeat(4000)]));
        await client.create("/before", { attributes });
        const ballast = join(disk, "ballast");
        const { bavail, bsize } = await settledSpace(disk);
        await writeFile(ballast, Buffer.alloc(Math.max(0, bavail * bsize - MiB)));
        const acknowledged: string[] = [];
        const refused: unknown[] = [];
        // The current segment takes some more entries, and then no new one can be created.
        for (let n = 0; refused.length === 0 && n < 4000; n++) {
          const path = `/f${n}`;
          await client.create(path, { attributes, timeoutMs: 5000 }).then(
            () => acknowledged.push(path),
            (error: unknown) => refused.push(error),
          );
        }
        const [error] = refused;
        assert.ok(isHeadpondError(error, "no-space"), String(error));
        assert.equal(error.outcome, "none");
        assert.match(error.message, /free some space, the journal then resumes automatically/);
        assert.deepEqual((await client.stat("/before")).attributes, attributes);
        assert.equal((await client.stat(acknowledged.at(-1) ?? "")).kind, "file");
        const doctor = await cluster.run("doctor");
        assert.match(doctor.stdout, /master: disk +problem .*free in .*make room/);
        const http = cluster.master.ready.endpoints["http"] ?? "";
        await until("the state cannot be flushed", async () => (await fetch(`${http}/readyz`)).status === 503);
        assert.match(await (await fetch(`${http}/readyz`)).text(), /no space for .*state\.mdb.*make room/);

        await rm(ballast);
        await until("changes are taken again", () =>
          client.create("/after", { attributes, timeoutMs: 5000 }).then(
            () => true,
            (again: unknown) => !isHeadpondError(again, "no-space"),
          ),
        );
        await until("it is ready again", async () => (await fetch(`${http}/readyz`)).status === 200);
        await cluster.restartMaster("SIGKILL");
        for (const path of ["/before", "/after", ...acknowledged]) {
          assert.equal(Object.keys((await client.stat(path)).attributes).length, 15, `${path} is not whole`);
        }
        assert.equal((await cluster.run("journal", "verify")).code, 0);

        const left = await settledSpace(disk);
        await writeFile(ballast, Buffer.alloc(left.bavail * left.bsize));
        await cluster.restartMaster("SIGTERM");
        assert.equal((await client.stat("/before")).kind, "file");
      },
      { master: { dir: join(disk, "master") } },
    );
  });
});

test("a worker reserves no more than its disk has, evicts when others fill it, and caches again when there is space", {
  timeout: 180_000,
  skip,
}, async () => {
  const seed = testSeed();
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  await withSmallDisk(24, async (disk) => {
    await withCluster(
      1,
      async (cluster) => {
        const held = random.bytes(12 * MiB + 7);
        const other = random.bytes(30 * MiB);
        const store = join(cluster.directory, "store");
        await mkdir(store);
        await writeModel(store, { "held.bin": held, "other.bin": other });
        assert.equal((await cluster.run("mount", "/m", `file://${store}`)).code, 0);
        assert.equal((await cluster.run("load", "/m/held.bin")).code, 0);
        const refused = await cluster.run("load", "/m/other.bin");
        assert.notEqual(refused.code, 0);
        assert.match(refused.stderr, /no-space/);
        const problems = async (): Promise<string> => {
          const { workers } = await cluster.json<ClusterStatus>("cluster", "status");
          return workers[0]?.problems.join("; ") ?? "";
        };
        await until("the problem is reported", async () =>
          /has room for .* of a capacity of 1 GiB/.test(await problems()),
        );
        assert.equal(sha256((await cluster.run("fs", "cat", "/m/held.bin")).bytes), sha256(held));
        // A file that does not fit is still read completely, or refused with an error. It is never silently truncated.
        const read = await cluster.run("fs", "cat", "/m/other.bin");
        if (read.code === 0) assert.equal(sha256(read.bytes), sha256(other));
        else assert.match(read.stderr, /\(no-space\)|the file system is full/);

        // Other programs write there too, so the cache evicts.
        const { bavail, bsize } = await statfs(disk);
        const ballast = join(disk, "ballast");
        await writeFile(ballast, Buffer.alloc(bavail * bsize));
        await until("there is space again", async () => {
          const space = await statfs(disk);
          return space.bavail * space.bsize > 2 * MiB;
        });
        await rm(ballast);

        const grown = spawnSync("mount", ["-o", "remount,size=96m", disk]);
        assert.equal(grown.status, 0, String(grown.stderr));
        await until("the file is taken", async () => (await cluster.run("load", "/m/other.bin")).code === 0);
        for (const [name, bytes] of [
          ["held.bin", held],
          ["other.bin", other],
        ] as const) {
          assert.equal(sha256((await cluster.run("fs", "cat", `/m/${name}`)).bytes), sha256(bytes));
        }
      },
      // With I/O threads, as on machines with many CPUs.
      { worker: () => ({ threads: 2, dirs: [{ path: join(disk, "cache"), capacity: "1GiB" }] }) },
    );
  });
});
