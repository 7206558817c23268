import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage, type Reader, until } from "../../testing/fuse/mount-stage.ts";

const options = { skip: whyNoFuse(), timeout: 600_000 };
const step = { timeout: 180_000 };
const ways = ["on", "off"];

/** A reader with its own mount and pid namespaces, which sees the directory only as `/mnt`. */
function inContainer(stage: MountStage, directory: string): Reader {
  const script = 'mount --bind "$0" /mnt && umount --lazy "$0" && exec "$@"';
  return stage.reader(["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", script, directory]);
}

const isGone = (pid: number | undefined): boolean => !existsSync(`/proc/${pid}/fd/0`);

test("restarts, with and without passthrough", options, (t) =>
  MountStage.with(1, {}, async (stage) => {
    const { cluster, origin, client } = stage;
    const complete = stage.putFile("complete", 5 * MiB);
    await (await client.load("/models/complete")).done();
    const mountAll = (...flags: string[]) =>
      Promise.all(
        ways.map((way, i) => stage.mountOn(directories[i] ?? "", "/models", "-o", `passthrough=${way}`, ...flags)),
      );
    const directories = [await stage.directory(), await stage.directory()];
    let mounts = await mountAll();
    const readers = directories.map((directory) => inContainer(stage, directory));
    const all = (...call: Parameters<Reader["call"]>) => Promise.all(readers.map((reader) => reader.call(...call)));
    await all("hold", "/mnt/complete");
    let files = 0;

    /** Page faults wait for the store while `disturb` runs, and must then end with the right bytes. */
    const survives = async (disturb: () => Promise<unknown>): Promise<void> => {
      const name = `cold-${++files}`;
      const digest = stage.putFile(name, 6 * MiB);
      origin.decide = (asked) => (asked === name ? "silent" : undefined);
      await all("map_file", `/mnt/${name}`);
      const read = all("read_map", `/mnt/${name}`);
      await until("the faults wait", async () => (await stage.metric("waiting_requests")) >= readers.length);
      await disturb();
      origin.decide = () => undefined;
      await (await origin.down())();
      assert.deepEqual(await read, [digest, digest]);
      await all("drop_pages", "/mnt/complete");
      assert.deepEqual(await all("read_held", "/mnt/complete"), [complete, complete]);
      assert.deepEqual(await all("read", "/mnt/complete"), [complete, complete]);
    };

    await t.test("a killed worker fails no call", step, () => survives(() => cluster.restartWorker(0, "SIGKILL")));

    await t.test("a worker that is stopped and started fails no call", step, () =>
      survives(() => cluster.restartWorker(0, "SIGTERM")),
    );

    await t.test("a killed master fails no call", step, async () => {
      await cluster.master.process.stop("SIGKILL");
      const digest = stage.putFile("unseen", 100);
      const read = all("read", "/mnt/unseen");
      await cluster.restartMaster();
      assert.deepEqual(await read, [digest, digest]);
    });

    await t.test("a new keeper takes over without failing a call, and then outlives the worker", step, () =>
      survives(async () => {
        const again = await stage.fuse(["mount", directories[0] ?? "", "/models"]);
        assert.match(again.stderr, /already mounted.*--takeover/);
        const old = mounts;
        mounts = await mountAll("--takeover");
        await until("the old keepers have exited", () => old.every(({ keeper }) => isGone(keeper.pid)));
        await cluster.restartWorker(0);
      }),
    );

    await t.test("the worker serves on without a killed keeper, and gives the mount to the next", step, () =>
      survives(async () => {
        for (const { keeper } of mounts) process.kill(keeper.pid, "SIGKILL");
        assert.equal((await stage.status(directories[0] ?? ""))?.state, "no-keeper");
        mounts = await mountAll();
        await cluster.restartWorker(0);
      }),
    );

    await t.test("a forced unmount ends waiting calls and the keeper", step, async () => {
      stage.putFile("hangs", MiB);
      origin.decide = () => "silent";
      const holder = stage.reader();
      await holder.call("hold", join(directories[0] ?? "", "complete"));
      const read = all("read", "/mnt/hangs");
      await until("the reads wait", async () => (await stage.metric("waiting_requests")) >= readers.length);
      assert.match((await stage.fuse(["unmount", directories[0] ?? ""])).stderr, /is in use.*--force/);
      assert.equal((await stage.fuse(["unmount", directories[0] ?? "", "--force"])).code, 0);
      process.kill(mounts[1]?.keeper.pid ?? Number.NaN, "SIGTERM");
      for (const outcome of await read) assert.match(outcome, /^E(NOTCONN|CONNABORTED|IO)$/);
      await until("the keepers have exited", () => mounts.every(({ keeper }) => isGone(keeper.pid)));
      await until("the worker has let go", async () => (await stage.metric("mounts")) === 0);
      assert.equal(await stage.namespace.shell(`grep -c '${cluster.directory}' /proc/self/mountinfo || true`), "0");
      origin.decide = () => undefined;
    });

    await t.test("without a worker calls fail after the timeout, and a dead mount is replaced", step, async () => {
      const { directory, keeper } = await stage.mount("/models", "-o", "timeout=3s");
      const [reader, path] = [stage.reader(), join(directory, "complete")];
      await cluster.workers[0]?.process.stop("SIGKILL");
      assert.equal(await reader.call("read", path), "EIO");
      assert.equal((await stage.status(directory))?.state, "failing");
      await cluster.restartWorker(0);
      await until("the mount works again", async () => (await reader.call("read", path)) === complete);
      process.kill(keeper.pid, "SIGKILL");
      await cluster.restartWorker(0);
      assert.equal(await reader.call("read", path), "ENOTCONN");
      await stage.mountOn(directory, "/models");
      assert.equal(await reader.call("read", path), complete);
    });
  }),
);
