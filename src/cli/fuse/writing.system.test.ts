import assert from "node:assert/strict";
import { mkdir, readdir, rm, stat, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { Readable } from "node:stream";
import { test } from "node:test";
import { formatBytes, KiB, MiB } from "../../base/units.ts";
import { stateLimits } from "../../gateway/fuse/mount-state.ts";
import { transferBytesMax } from "../../gateway/fuse/protocol.ts";
import { writerLimits } from "../../gateway/fuse/write/namespace-writer.ts";
import { spoolLimits } from "../../gateway/fuse/write/spool.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { until } from "../../testing/fuse/mount-stage.ts";
import { type Directory, servedBy, WriteStage } from "../../testing/fuse/write-stage.ts";
import { addAccount } from "../../testing/processes/cluster-security.ts";
import { type Memory, measureMemory, memoryProbeEnvironment } from "../../testing/processes/memory-probe.ts";
import { withSmallDisk } from "../../testing/processes/small-disk.ts";
import { releaseOnly } from "../../testing/release-check.ts";

const options = { skip: whyNoFuse(), timeout: 1_200_000 };
const step = { timeout: 300_000 };
const slowStep = { ...step, skip: releaseOnly };
const smallSecondCache = (index: number, directory: string) =>
  index === 1 ? { dirs: [{ path: join(directory, "worker-1"), capacity: "48MiB" }] } : {};

test("writable mounts", options, (t) =>
  WriteStage.with({ worker: smallSecondCache, environment: memoryProbeEnvironment }, async (writing) => {
    const { stage, root, s3 } = writing;
    const { cluster, client, namespace } = stage;
    const remote = writing.stores.filter((store) => store !== "disk");
    const problems = async (directory: string): Promise<string> =>
      ((await stage.status(directory))?.server?.problems ?? []).map((each) => JSON.stringify(each)).join("\n");
    const spoolFiles = async (): Promise<string[]> =>
      (await readdir(join(cluster.directory, "worker-0", "spool"), { recursive: true })).filter((name) =>
        /\/\d+$/.test(name),
      );

    await t.test("after close, size and bytes are right at once, here and on another mount", step, () =>
      writing.run("close_to_open", remote),
    );

    await t.test("a file is published at fsync and at its writer's close, and at no other close", step, () =>
      writing.run("publish_points", ["runs"]),
    );

    await t.test("a file can be overwritten, and opened for writing right after its close", step, async () => {
      await writing.run("overwrite", ["disk"]);
      const { here, there } = await writing.directory("runs");
      await writing.start("overwrite", there, here).succeeds();
    });

    await t.test("an open file can be renamed or removed", step, () => writing.run("rename_open"));

    await t.test("files can be truncated, extended and punched", step, () => writing.run("sizes", ["disk"]));

    await t.test("of two machines that create a file exclusively, the second to close fails", step, async () => {
      await writing.run("exclusive", remote);
      assert.match(await problems(root.there), /"operation":"publish".*exists/);
    });

    await t.test("an append fails if another node, or a program in the store, has changed the file", step, async () => {
      await writing.run("conflicts", remote);
      const { path, here, there } = await writing.directory("disk");
      await writing.start("conflicts", here, there, join(cluster.directory, "store", basename(path))).succeeds();
      assert.match(await problems(root.here), /renamed was changed by another writer.*open it again/);
      assert.equal(await stage.metric("publish_conflicts_total"), remote.length + 2);
    });

    await t.test("readers on writable and read-only mounts follow a file that grows", step, async () => {
      const { path, here, there } = await writing.directory("disk");
      const { directory } = await stage.mount(path, ...servedBy(stage, 0));
      await writing.start("follow", here, there, directory).succeeds();
    });

    await t.test("renames and a removal wait for uploads without the lock of their directory", step, async (t) => {
      if (s3 === undefined) return t.skip("no S3 server can be installed");
      const writer = writing.start("busy_directory", (await writing.directory("bucket")).here);
      await writer.nextLine();
      s3.freeze();
      try {
        for (const count of [3, 4]) {
          await writer.ask();
          await until(`${count} calls wait`, async () => (await stage.metric("waiting_requests")) === count);
        }
        await writer.ask();
      } finally {
        s3.thaw();
      }
      await writer.succeeds();
    });

    await t.test("what cannot be stored is refused at once", step, async () => {
      await mkdir(join(cluster.directory, "frozen"));
      await client.mount("/data/frozen", `file://${join(cluster.directory, "frozen")}`, { readOnly: true });
      await writing.start("refusals", root.here).succeeds();
      const shown = await problems(root.here);
      assert.match(shown, /under no mount: mount an under store/);
      assert.doesNotMatch(shown, /EPERM/, "a program that tries a hard link is no problem");
    });

    await t.test("a full spool is ENOSPC and leaves the old content", step, async () => {
      const { here, there } = await writing.directory("disk");
      await writing.start("fill", there, here).succeeds();
      assert.match(await problems(root.there), /no space for .* FUSE mount/);
    });

    await t.test("a directory is renamed whole, and no mount sees half of it", step, () =>
      writing.run("rename_directory", remote, 20),
    );

    await t.test("memory stays bounded for 2,000 files, also when the store refuses", slowStep, (t) =>
      withSmallDisk(1, async (full) => {
        await writeFile(join(full, "filling"), Buffer.alloc(MiB));
        await client.mount("/data/full", `file://${full}`);
        const [fileBytes, failures] = [128 * KiB, await stage.metric("publish_failures_total")];
        const memoryAfter = async (count: number): Promise<Memory> => {
          const stored = writing.start(
            "many_files",
            (await writing.directory("runs")).here,
            count,
            fileBytes,
            "stored",
          );
          const refused = writing.start("many_files", `${root.here}/full`, count, fileBytes, "refused");
          await Promise.all([stored.succeeds(), refused.succeeds()]);
          return measureMemory(cluster.workers[0]?.process.pid ?? assert.fail("no worker"));
        };
        // The first files fill the cache's buffer pools, which have limits of their own.
        const [before, after] = [await memoryAfter(50), await memoryAfter(950)];
        const limits: Memory = {
          residentBytes:
            stateLimits.largeWritesMax * transferBytesMax + writerLimits.uploadsMax * 2 * spoolLimits.pieceBytes,
          liveBytes: (2000 * fileBytes) / 8,
        };
        for (const kind of ["residentBytes", "liveBytes"] as const) {
          const growth = `${kind} of the worker grew by ${formatBytes(after[kind] - before[kind])}`;
          t.diagnostic(growth);
          assert.ok(after[kind] - before[kind] < limits[kind], growth);
        }
        assert.equal((await stage.metric("publish_failures_total")) - failures, 1000);
        await until("the spool is empty", async () => (await spoolFiles()).length === 0);
      }),
    );

    await t.test("worker and keeper are upgraded with writes pending and the store away", step, async (t) => {
      if (s3 === undefined) return t.skip("no S3 server can be installed");
      for (const signal of ["SIGTERM", "SIGKILL"] as const) {
        const { here, there } = await writing.directory("bucket");
        const writer = writing.start("pending", here, there);
        await writer.nextLine();
        s3.freeze();
        try {
          writer.child.stdin?.write("\n");
          await until("the close waits", async () => (await stage.metric("waiting_requests")) > 0);
          assert.deepEqual((await stage.status(root.here))?.server?.unpublished, {
            files: 3,
            closedFiles: 0,
            bytes: 9 * MiB + 1,
          });
          await cluster.restartWorker(0, signal);
          await stage.mountOn(root.here, "/data", "--takeover");
        } finally {
          s3.thaw();
        }
        await writer.succeeds();
      }
    });

    await t.test(
      "a large file is uploaded while it is written, and published only as it is at the end",
      step,
      async (t) => {
        if (s3 === undefined) return t.skip("no S3 server can be installed");
        const cache = join(cluster.directory, "worker-0");
        const openWrites = async (): Promise<number> => {
          const text = await (await fetch(`${cluster.master.ready.endpoints["http"]}/metrics`)).text();
          return Number(/^headpond_master_open_writes\S* (\d+)/m.exec(text)?.[1]);
        };
        /** `meanwhile` runs when the early upload has begun. Returns the inode number of the spool. */
        const write = async (
          directory: Directory,
          then: string,
          outcome: string,
          meanwhile?: () => Promise<unknown>,
        ) => {
          const count = () => stage.metric(`early_uploads_total{outcome="${outcome}"`);
          await until("no write is open", async () => (await openWrites()) === 0 && (await spoolFiles()).length === 0);
          const before = await count();
          const writer = writing.start("checkpoint", directory.here, directory.there, then);
          await writer.nextLine();
          await until("the upload has begun", async () => (await openWrites()) > 0 || (await count()) > before);
          const { ino } = await stat(join(cache, "spool", (await spoolFiles())[0] ?? ""));
          await meanwhile?.();
          await writer.succeeds();
          if (outcome !== "lost") assert.equal((await count()) - before, 1, `${then}: ${outcome}`);
          return ino;
        };
        const cachedFile = async (path: string): Promise<number> => {
          await using file = await client.open(path);
          return (await stat(join(cache, "versions", `${file.descriptor.id}.data`))).ino;
        };
        for (const [then, outcome, name] of [
          ["close", "committed", "checkpoint"],
          ["seek back", "abandoned", "checkpoint"],
          ["rename", "abandoned", "renamed"],
        ] as const) {
          const directory = await writing.directory("bucket");
          const spool = await write(directory, then, outcome);
          assert.equal(await cachedFile(`${directory.path}/${name}`), spool, "the spool becomes the cached file");
          const { mode, attributes } = await client.stat(`${directory.path}/${name}`);
          assert.deepEqual([mode, attributes], [0o600, {}]);
        }
        await write(await writing.directory("disk"), "sync, seek back", "committed");

        const losing = await writing.directory("disk");
        const store = join(cluster.directory, "store", basename(losing.path));
        const staged = async () => (await readdir(store)).find((name) => name !== "checkpoint");
        await write(losing, "close", "failed", async () => {
          await until("the store has the staged file", async () => (await staged()) !== undefined);
          await rm(join(store, (await staged()) ?? ""));
        });
        await withSmallDisk(1, async (small) => {
          await client.mount("/data/small", `file://${small}`);
          await write(
            { path: "/data/small", here: `${root.here}/small`, there: `${root.there}/small` },
            "refused",
            "failed",
          );
        });
        await write(await writing.directory("bucket"), "close", "lost", () => cluster.restartWorker(0, "SIGKILL"));
      },
    );

    await t.test("kill -9 of the worker or the master fails no write and loses nothing", step, async () => {
      const { here, there } = await writing.directory("disk");
      const writer = writing.start("busy", here, there);
      await writer.nextLine();
      const hasProgressed = async () =>
        writer.child.exitCode !== null || (await stage.metric("publish_seconds_count")) >= 4;
      for (const role of ["worker", "master", "worker"]) {
        await until("files are being published", hasProgressed);
        await (role === "worker" ? cluster.restartWorker(0, "SIGKILL") : cluster.restartMaster("SIGKILL"));
      }
      await writer.succeeds();
      await until("the spool is empty", async () => (await spoolFiles()).length === 0);
    });

    await t.test("a file is not published after the keeper has failed one of its writes", step, async () => {
      const { directory } = await stage.mount(
        (await writing.directory("disk")).path,
        "-o",
        "rw,timeout=3s",
        ...servedBy(stage, 1),
      );
      const writer = writing.start("unserved", directory);
      await writer.nextLine();
      await cluster.workers[1]?.process.stop("SIGKILL");
      await writer.ask();
      await cluster.restartWorker(1);
      await until("the mount is served", async () => (await stage.status(directory))?.state === "serving");
      await writer.succeeds();
    });

    await t.test("a writer can be killed while its mount has no server", step, async () => {
      const { path } = await writing.directory("disk");
      // Far beyond the time of this test, so that the keeper's timeout cannot be what ends the writer.
      const { directory } = await stage.mount(path, "-o", "rw,timeout=1h", ...servedBy(stage, 1));
      const writer = writing.start("killed_unserved", directory);
      await writer.nextLine();
      await cluster.workers[1]?.process.stop("SIGKILL");
      await writer.ask();
      await cluster.restartWorker(1);
      await writer.succeeds();
    });

    await t.test("an unmount does not report success without a file that could not be saved", slowStep, async () => {
      await client.mount("/data/unreplicated", "workers://", { options: { copies: "5" } });
      const mount = async (options: string) =>
        (await stage.mount("/data/unreplicated", "-o", options, ...servedBy(stage, 1))).directory;
      const [failed, pending, clean] = [await mount("rw,timeout=1s"), await mount("rw"), await mount("rw")];
      await namespace.shell(`echo 1 > '${failed}/latest' || true`);
      const lost = await stage.fuse(["unmount", failed]);
      assert.deepEqual([lost.code, /latest was closed but never published/.test(lost.stdout)], [5, true]);
      await namespace.shell(`(echo 1 > '${pending}/latest') >/dev/null 2>&1 &`);
      await until("it waits", async () => (await stage.status(pending))?.server?.unpublished?.bytes === 2);
      await cluster.workers[1]?.process.stop("SIGKILL");
      assert.equal((await stage.fuse(["unmount", clean])).code, 0);
      assert.match((await stage.fuse(["unmount", pending, "--timeout", "2s"])).stderr, /may have unpublished files/);
      const forced = await stage.fuse(["unmount", pending, "--force"]);
      assert.deepEqual([forced.code, /discarded 1 unpublished file/.test(forced.stdout)], [5, true]);
      await cluster.restartWorker(1);
    });

    await t.test("a user that is not root can list, create, chmod and copystat", step, async () => {
      await writing.run("as_user", ["disk"]);
      const { path } = await writing.directory("runs");
      const { directory } = await stage.mount(path, "-o", "rw,uid=1234", ...servedBy(stage, 0));
      await namespace.run(["setpriv", "--reuid=1234", "--regid=1234", "--clear-groups", "touch", `${directory}/file`]);
      assert.equal((await client.stat(`${path}/file`)).group, "1234");
    });

    await t.test("flock excludes other processes", step, async () => {
      await writing.start("locks", (await writing.directory("disk")).here).succeeds();
    });

    await t.test(
      "cp -a, tar and rsync keep bytes, links, modes, owners and times, and a second rsync skips all",
      step,
      async () => {
        const source = join(cluster.directory, "source");
        await namespace.shell(`mkdir -p ${source}/sub/empty && cd ${source} && head -c 3000000 /dev/urandom > sub/weights
        ln -s sub/weights link && echo run > script && : > empty && chmod 755 script && chmod 600 sub/weights && chmod 750 sub && chown 12:34 script
        find . -exec touch -h -d '2020-02-02 02:02:02' {} +`);
        const describe = (directory: string) =>
          namespace.shell(
            `cd '${directory}' && find . -printf '%p %y %m %U:%G %T@ %l\\n' | sort; find . -type f | sort | xargs md5sum`,
          );
        for (const store of writing.stores.filter((each) => each !== "runs")) {
          const { path, here, there } = await writing.directory(store);
          await namespace.shell(`cp -a ${source} '${here}/cp'; mkdir '${here}/tar'; tar -cC ${source} . | tar -xC '${here}/tar'
          rsync -a ${source}/ '${here}/rsync'`);
          for await (const _ of client.sync(path, { recursive: true }));
          for (const tool of ["cp", "tar", "rsync"])
            assert.equal(await describe(`${there}/${tool}`), await describe(source), `${store} ${tool}`);
          assert.equal(await namespace.shell(`rsync -ai ${source}/ '${there}/rsync'`), "");
        }
      },
    );

    await t.test(
      "a file that is renamed in S3 stays cached, and one whose copy has another etag is read at once",
      step,
      async (t) => {
        if (s3 === undefined) return t.skip("no S3 server can be installed");
        const { path, here, there } = await writing.directory("bucket");
        const { endpoint, region, accessKeyId, secretAccessKey } = s3;
        // In parts of another size, as another program would write it. Only a stream keeps to `partSize` exactly.
        await client.mount("/other", `s3://objects/${basename(path)}/tmp`, {
          options: { endpoint, region, accessKeyId, secretAccessKey, partSize: "6MiB" },
        });
        await client.mkdir(`${path}/tmp`);
        for (const name of ["foreign", "timed"])
          await client.write(`/other/${name}`, Readable.from([Buffer.alloc(7 * MiB, name)]));
        await client.unmount("/other");
        for await (const _ of client.sync(path, { recursive: true }));
        await namespace.shell(
          `cd '${here}' && head -c 1000000 /dev/urandom > tmp/own && touch -d @1000000000 tmp/timed`,
        );
        const [own, foreign] = [await client.stat(`${path}/tmp/own`), await client.stat(`${path}/tmp/foreign`)];
        await namespace.shell(`cd '${here}' && mv tmp/timed timed && mv tmp done`);
        assert.equal(
          await namespace.shell(`cd '${there}' && head -c 7 done/foreign && stat -c ' %Y' timed`),
          "foreign 1000000000",
        );
        assert.notEqual((await client.stat(`${path}/done/foreign`)).etag, foreign.etag);
        const { etag, cachedAs, digest } = await client.stat(`${path}/done/own`);
        assert.deepEqual([etag, cachedAs, digest], [own.etag, own.cachedAs, own.digest]);
      },
    );

    await t.test("a mount is read-only without -o rw, and a revision always", step, async () => {
      const { path } = await writing.directory("runs");
      await client.write(`${path}/model.safetensors`, Buffer.from("weights"));
      const { directory } = await stage.mount(path, "-o", "live", ...servedBy(stage, 0));
      assert.equal(await stage.reader().call("create", `${directory}/new`), "EROFS");
      await client.aliases.set(`${path}@prod`, path, { check: false });
      const refused = await stage.fuse([
        "mount",
        await stage.directory(),
        `${path}@prod`,
        "-o",
        "rw",
        ...servedBy(stage, 0),
      ]);
      assert.match(refused.stderr, /names a revision of a model.*without -o rw/);
    });

    await t.test("an unmount leaves the closed files published, and removes the spool", step, async () => {
      const { path, here } = await writing.directory("disk");
      await namespace.shell(`for i in $(seq 20); do : > '${here}'/$i; done`);
      const spools = () => readdir(join(cluster.directory, "worker-0", "spool"));
      const before = (await spools()).length;
      assert.equal((await stage.fuse(["unmount", root.here])).code, 0);
      assert.equal((await client.stat(path)).childCount, 20);
      await until("the spool is removed", async () => (await spools()).length === before - 1);
    });

    await t.test("a mount writes only where its token may, also if its keeper serves it", step, async () => {
      const [allowed, other] = [await writing.directory("disk"), await writing.directory("disk")];
      await client.write(`${other.path}/file`, Buffer.from("kept"));
      const tokenFile = join(cluster.directory, "token");
      await writeFile(
        tokenFile,
        (await addAccount(client, "team", { "/data": "read", [allowed.path]: "write" })).token,
      );
      const [own, foreign] = [basename(allowed.path), basename(other.path)];
      for (const flags of [servedBy(stage, 0), []]) {
        const directory = await stage.directory();
        // A keeper that cannot reach a worker's socket serves the mount itself.
        if (flags.length === 0) await rm(join(cluster.directory, "worker-0", "fuse.sock"));
        const prefix = ["env", "HEADPOND_WORKER_ID=w0", `XDG_CACHE_HOME=${cluster.directory}`];
        const args = [directory, "/data/disk", "-o", "rw", "--token-file", tokenFile, ...flags];
        const { status } = await stage.startKeeper(args, prefix);
        assert.equal(status.server?.worker === undefined, flags.length === 0);
        await writing.start("permissions", `${directory}/${own}`, `${directory}/${foreign}`).succeeds();
      }
    });
  }),
);
