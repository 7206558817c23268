/** Reading through a FUSE mount. Many tests repeat failures that users of other FUSE file systems have reported. */

import assert from "node:assert/strict";
import { open, readdir, readFile, statfs, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../base/units.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage, until } from "../../testing/fuse/mount-stage.ts";
import { releaseOnly } from "../../testing/release-check.ts";

const options = { skip: whyNoFuse(), timeout: 600_000 };
const step = { timeout: 180_000 };
const reads = 'requests_total{operation="read"}';
const nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
const tmpfsMagic = 0x01021994;
const filler = Buffer.alloc(18 * MiB, "filler");
const smallCache = {
  worker: (index: number, directory: string) => ({
    dirs: [{ path: join(directory, `worker-${index}`), capacity: "100MiB" }],
  }),
};

/** What the leader reads of each shard, once. */
const headerBytes = 16 * 1024;

for (const passthrough of ["on", "off"]) {
  const skip = (passthrough === "off" && releaseOnly) || options.skip;
  test(`reading with passthrough ${passthrough}`, { ...options, skip }, (t) =>
    MountStage.with(1, smallCache, async (stage) => {
      const { origin, client, namespace } = stage;
      const flags = ["-o", `passthrough=${passthrough}`];
      const model = stage.putModel("acme/tiny", 3, 12 * MiB + 5);
      stage.putFile("acme/tiny/pytorch_model.bin", 9 * MiB);
      // With several quantizations, the mount loads nothing before a read.
      for (const name of ["tiny-Q4_K_M.gguf", "tiny-Q8_0.gguf"]) stage.putFile(`acme/tiny/${name}`, 100);
      const mounted = await stage.mount("acme/tiny", ...flags);
      const shards = model.shards.map((name) => join(mounted.directory, name));
      const live = (await stage.mount("/models", "-o", "live", ...flags)).directory;
      const reader = stage.reader();
      const allClosed = () => until("all files are closed", async () => (await stage.metric("open_files")) === 0);
      const load = async (name: string) => (await client.load(`/models/${name}`)).done();
      /** The worker's copy, if it has one. */
      const dataFile = async (name: string): Promise<string | undefined> => {
        const { id } = (await client.open(`/models/${name}`)).descriptor;
        const versions = join(stage.cluster.directory, "worker-0/versions");
        const found = (await readdir(versions, { recursive: true })).find(
          (each) => each.endsWith(`/${id}.data`) || each === `${id}.data`,
        );
        return found && join(versions, found);
      };
      /** Loads more than the cache holds, which evicts everything that is not protected. */
      const crowdOut = async (): Promise<void> => {
        for (let i = 0; i < 6; i++) {
          origin.put(`crowd/${i}`, filler);
          await load(`crowd/${i}`);
        }
      };

      await t.test("opening and mapping fetch nothing, and a header costs one block", step, async () => {
        // The leader has read the index and the headers, to check that the model is whole.
        const checkedBytes = origin.sentBytes;
        assert.ok(checkedBytes < (shards.length + 1) * headerBytes, `${checkedBytes}`);
        for (const shard of shards) assert.equal(await reader.call("map_file", shard), 12 * MiB + 5);
        assert.equal(origin.sentBytes, checkedBytes);
        await reader.call("head", shards[0], 1000);
        assert.equal(origin.sentBytes, checkedBytes + 4 * MiB);
        assert.deepEqual(await client.jobs(), []);
      });

      await t.test("the first read of a shard's body loads all shards once, and no other format", step, async () => {
        await reader.call("touch", shards[0], 6 * MiB);
        await until("a load has started", async () => (await client.jobs()).length > 0);
        await stage.loaded();
        const [job, ...others] = await client.jobs();
        assert.deepEqual([job?.state, job?.path, others], ["succeeded", "/models/acme/tiny", []]);
        assert.ok(origin.sentBytes >= model.bytes && origin.sentBytes < model.bytes + MiB, `${origin.sentBytes}`);
        for (const [i, shard] of shards.entries()) assert.equal(await reader.call("read_map", shard), model.digests[i]);
      });

      await t.test("a mount of one model loads one format before any read, unless prefetch is off", step, async () => {
        const [eager, lazy] = ["acme/eager", "acme/lazy"].map((name) => stage.putModel(name, 2, MiB));
        stage.putFile("acme/eager/pytorch_model.bin", MiB);
        const [before, jobs] = [origin.sentBytes, (await client.jobs()).length];
        const mounts = [await stage.mount("acme/lazy", "-o", "prefetch=off"), await stage.mount("acme/eager")];
        await until("a load has started", async () => (await client.jobs()).length > jobs);
        await stage.loaded();
        const fetched = origin.sentBytes - before;
        assert.ok(fetched >= (eager?.bytes ?? 0) && fetched < 2.5 * MiB, `${fetched}`);
        assert.equal(
          await reader.call("read", join(mounts[0]?.directory ?? "", lazy?.shards[0] ?? "")),
          lazy?.digests[0],
        );
        for (const { directory } of mounts) await namespace.run(["umount", directory]);
      });

      await t.test("eight readers share one read, and a second read sends no READ", step, async (inner) => {
        if (passthrough === "on" && !mounted.passthrough)
          return inner.skip(`no FUSE passthrough: ${mounted.passthroughProblem}`);
        await allClosed();
        await reader.call("drop_pages", shards[1]);
        const before = await stage.metric("read_bytes_total");
        const sums = await namespace.shell(`for i in {1..8}; do sha256sum < '${shards[1]}' & done; wait`);
        assert.deepEqual(sums.match(/\w{64}/g), Array(8).fill(model.digests[1]));
        assert.equal((await stage.metric("read_bytes_total")) - before, passthrough === "on" ? 0 : 12 * MiB + 5);
        const requests = await stage.metric(reads);
        assert.equal(await reader.call("read", shards[1]), model.digests[1]);
        assert.equal(await stage.metric(reads), requests);
      });

      await t.test(
        "a file that becomes complete while it is open can be opened again, also through an overlay",
        step,
        async () => {
          const digest = stage.putFile("acme/late/model.safetensors", 9 * MiB);
          const late = await stage.mount("acme/late", ...flags, "-o", "prefetch=file");
          await namespace.shell(`cd /run; mkdir late late-upper late-work
          mount -t overlay overlay -o 'lowerdir=${late.directory},upperdir=late-upper,workdir=late-work' late`);
          const [path, above] = [join(late.directory, "model.safetensors"), "/run/late/model.safetensors"];
          const holder = stage.reader();
          await holder.call("hold", above);
          const inode = await holder.call("inode", path);
          await load("acme/late");
          assert.equal(await reader.call("read", path), digest);
          assert.equal(await reader.call("read", above), digest);
          assert.equal(await holder.call("read_held", above), digest);
          assert.equal(await holder.call("inode", path), inode);
          holder.child.kill();
          await holder.ended;
          await allClosed();
          const opens = 'opens_total{mode="passthrough"}';
          const before = await stage.metric(opens);
          assert.equal(await reader.call("read", above), digest);
          assert.equal((await stage.metric(opens)) - before, late.passthrough ? 1 : 0);
          await namespace.shell(`umount /run/late '${late.directory}'`);
        },
      );

      await t.test("a sequential mapping that is read backwards is not read page by page", step, async () => {
        const digest = stage.putFile("backwards", 16 * MiB);
        await reader.call("map_file", join(live, "backwards"), false, "MADV_SEQUENTIAL");
        const before = await stage.metric(reads);
        assert.equal(await reader.call("read_map_backwards", join(live, "backwards")), digest);
        const requests = (await stage.metric(reads)) - before;
        assert.ok(requests < (16 * MiB) / 4096 / 4, `${requests} requests`);
      });

      await t.test(
        "shared and private mappings and direct I/O work on cold, complete and small files",
        step,
        async () => {
          for (const way of ["shared", "private", "direct"]) {
            const path = join(live, "ways", way);
            let digest = "";
            for (const state of ["cold", "complete", "small and cold", "small and packed"]) {
              if (state.endsWith("cold")) digest = stage.putFile(`ways/${way}`, state === "cold" ? 5 * MiB + 1 : 5000);
              if (way !== "direct") await reader.call("map_file", path, way === "shared");
              const read = way === "direct" ? reader.call("read_direct", path, MiB) : reader.call("read_map", path);
              assert.equal(await read, digest, `${way}, ${state}`);
              await load(`ways/${way}`);
              await allClosed();
              await reader.call("drop_pages", path);
            }
          }
        },
      );

      await t.test("processes that jump about one cold descriptor get one read-ahead of the file", step, async () => {
        // Weights would get a load job, which can start after the `free` below.
        const digest = stage.putFile("jumps", 24 * MiB);
        const [before, requestsBefore] = [origin.sentBytes, origin.reads.length];
        assert.deepEqual(await reader.call("read_in_ranks", [join(live, "jumps")], 4, true), [digest]);
        assert.equal(origin.sentBytes - before, 24 * MiB);
        assert.ok(origin.reads.length - requestsBefore <= 6, "96 jumps cost at most one request per block");
        // The rest of a file comes after one jump, without waiting for further ones, if that evicts no model.
        await allClosed();
        // `free` acts on the worker's last report, and returns before the worker has evicted.
        await until("it is reported", async () => (await client.location("/models/jumps")).holders.length > 0);
        await client.free("/models/jumps");
        await until("it is freed", async () => (await dataFile("jumps")) === undefined);
        stage.putFile("one-jump", 24 * MiB);
        await reader.call("map_file", join(live, "one-jump"), false, "MADV_RANDOM");
        await reader.call("touch", join(live, "one-jump"), 17 * MiB);
        await until("the whole file has come", () => origin.sentBytes - before >= 48 * MiB);
        await reader.call("read_map", join(live, "one-jump"));
      });

      await t.test("one thread's blocks are fetched in parallel, ahead of its reads", step, async () => {
        const digest = stage.putFile("one-thread", 24 * MiB);
        // Read-ahead evicts no model before a good part of the file was read.
        await client.free("/models");
        const [path, before] = [join(live, "one-thread"), origin.reads.length];
        await reader.call("head", path, 1000);
        origin.decide = (name) => (name === "one-thread" ? "silent" : undefined);
        const read = reader.call("read", path);
        const asked = () => origin.reads.slice(before).reduce((sum, { lengthBytes }) => sum + lengthBytes, 0);
        await until(
          "all of the file is requested while the reader waits for its second block",
          () => asked() >= 24 * MiB,
        );
        origin.decide = () => undefined;
        await (await origin.down())();
        assert.equal(await read, digest);
      });

      await t.test("faults on reclaimed pages of a cached file need neither store nor master", step, async () => {
        const digest = stage.putFile("reclaimed", 8 * MiB);
        await load("reclaimed");
        const [path, cached] = [join(live, "reclaimed"), await dataFile("reclaimed")];
        await reader.call("map_file", path);
        const [faults, requests] = [await reader.call<number>("major_faults"), origin.reads.length];
        const master = stage.cluster.master.process.child;
        master.kill("SIGSTOP");
        try {
          for (let pass = 0; pass < 2; pass++)
            assert.equal(await reader.call("read_map_reclaimed", path, cached), digest);
        } finally {
          master.kill("SIGCONT");
        }
        // Pages of a tmpfs can only be swapped.
        const isReclaimable = passthrough === "off" || (await statfs(stage.cluster.directory)).type !== tmpfsMagic;
        const majorFaults = (await reader.call<number>("major_faults")) - faults;
        assert.ok(majorFaults >= 2 || !isReclaimable, "each pass finds the pages reclaimed");
        assert.equal(origin.reads.length, requests);
        assert.equal(await reader.call("read_map", path), digest);
      });

      await t.test("no read has wrong bytes or ends early during loads, eviction and repair", step, async () => {
        const names = ["a", "b", "c"].map((name) => `churn/${name}`);
        const digests = names.map((name) => [stage.putFile(name, 8 * MiB + 3)]);
        const [stop, progress] = [join(stage.cluster.directory, "stop"), join(stage.cluster.directory, "progress")];
        await writeFile(progress, "");
        const paths = names.map((name) => join(live, name));
        const readers = [0, 1].map(() => stage.reader().call("read_until", stop, paths, progress));
        const rounds = async (): Promise<void> => {
          const wanted = (await readFile(progress)).length + 2;
          await until("the readers go on", async () => (await readFile(progress)).length >= wanted);
        };
        await rounds();
        await client.free("/models/churn");
        await Promise.all([crowdOut(), rounds()]);
        await Promise.all([load("churn"), rounds()]);
        await writeFile(stop, "");
        for (const found of await Promise.all(readers)) assert.deepEqual(found, digests);
        // Damage that happens before a file is opened is found also with passthrough.
        await load("churn");
        await allClosed();
        await truncate((await dataFile("churn/a")) ?? "", 5 * MiB);
        await using data = await open((await dataFile("churn/b")) ?? "", "r+");
        await data.write(Buffer.alloc(MiB), 0, MiB, 6 * MiB);
        for (const path of paths) await reader.call("drop_pages", path);
        for (const [i, path] of paths.entries()) assert.deepEqual([await reader.call("read", path)], digests[i]);
      });

      await t.test("prefetched shards that were not opened yet survive eviction", step, async () => {
        for (const view of ["model", "tree", "live"]) {
          const ahead = stage.putModel(`acme/${view}`, 3, 5 * MiB);
          const source = view === "model" ? "acme/model" : "/models/acme";
          const { directory } = await stage.mount(source, ...flags, ...(view === "live" ? ["-o", "live"] : []));
          const paths = ahead.shards.map((name) => join(directory, view === "model" ? "" : view, name));
          assert.equal(await reader.call("read", paths[0]), ahead.digests[0]);
          await until(
            "the model is cached",
            async () => (await client.stat(`/models/acme/${view}/${ahead.shards[2]}`)).cachedBytes === 5 * MiB,
          );
          await stage.loaded();
          await allClosed();
          if (view === "model") await crowdOut();
          // Eviction takes a complete model whole or not at all, but this takes each file that is not protected.
          await client.free(`/models/acme/${view}`);
          const before = origin.sentBytes;
          for (const i of [1, 2]) assert.equal(await reader.call("read", paths[i]), ahead.digests[i]);
          assert.equal(
            origin.reads
              .filter(
                ({ name, lengthBytes }) => name.endsWith(`${view}/${ahead.shards[2]}`) && lengthBytes !== headerBytes,
              )
              .reduce((sum, each) => sum + each.lengthBytes, 0),
            5 * MiB,
            view,
          );
          assert.ok(origin.sentBytes - before < MiB, view);
          await stage.loaded();
          await namespace.run(["umount", directory]);
        }
      });

      await t.test(
        "a file whose store hangs is logged, and it and 10,000 open handles hold up no other file",
        step,
        async () => {
          const [hung, other] = [stage.putFile("hangs", 6 * MiB), stage.putFile("other", 6 * MiB)];
          origin.decide = (name) => (name === "hangs" ? "silent" : undefined);
          const [killed, signalled, holder] = [stage.reader(), stage.reader(), stage.reader()];
          killed.call("read_direct", join(live, "hangs"), 64 * 1024).catch(() => {});
          await until("reads wait", async () => (await stage.metric("waiting_requests")) >= 4);
          await signalled.call("signal_often");
          await signalled.call("map_file", join(live, "hangs"), false, "MADV_RANDOM");
          const touched = signalled.call<number>("touch", join(live, "hangs"), 5 * MiB);
          assert.equal(await holder.call("hold_many", shards[2], 10_000), 10_000);
          assert.equal(await reader.call("read", join(live, "other")), other);
          const log = (): string => stage.cluster.workers[0]?.process.log ?? "";
          await until("the slow call is logged", () => /"path":"\/hangs".*"process":"python3".*is slow/.test(log()));
          assert.equal((await stage.status(live))?.server?.slowest?.path, "/hangs");
          // Long enough for an interrupted call to be given up, if it were.
          await sleep(2000);
          for (const each of [killed, holder]) each.child.kill("SIGKILL");
          origin.decide = () => undefined;
          await (await origin.down())();
          await Promise.all([killed.ended, holder.ended]);
          assert.equal(typeof (await touched), "number", "signals do not turn a waiting page fault into SIGBUS");
          assert.equal(await signalled.call("read_map", join(live, "hangs")), hung);
        },
      );

      await t.test("a process that waits for a hung store can be killed", step, async () => {
        stage.putFile("hangs", 6 * MiB);
        origin.decide = (name) => (name === "hangs" ? "silent" : undefined);
        const waiting = stage.reader();
        await waiting.call("map_file", join(live, "hangs"), false, "MADV_RANDOM");
        waiting.call("touch", join(live, "hangs"), 0).catch(() => {});
        await until("the fault waits", async () => (await stage.metric("waiting_requests")) > 0);
        waiting.child.kill("SIGTERM");
        assert.equal((await waiting.ended).code, "SIGTERM");
        origin.decide = () => undefined;
        await (await origin.down())();
      });

      await t.test("open files keep their content when they are replaced, freed or damaged", step, async () => {
        const path = join(live, "changes");
        const first = stage.putFile("changes", 9 * MiB);
        await reader.call("hold", path);
        assert.equal(await reader.call("read_held", path), first);
        await client.free("/models/changes");
        await load("changes");
        await using data = await open((await dataFile("changes")) ?? "", "r+");
        await data.write(Buffer.alloc(MiB), 0, MiB, 5 * MiB);
        await reader.call("drop_pages", path);
        assert.equal(await reader.call("read_held", path), first);
        for (const sizeBytes of [100, 0, 5 * MiB]) {
          const next = stage.putFile("changes", sizeBytes);
          assert.equal(await reader.call("read", path), next, "a new open has the new content at once");
        }
        assert.equal(await reader.call("read_held", path), first);
      });

      await t.test("a model mount stays on its commit, and keeps its cached files", step, async () => {
        stage.putModel("acme/tiny", 3, MiB);
        await client.free("/models/acme/tiny");
        assert.notEqual(await reader.call("read", join(live, "acme/tiny", model.shards[0] ?? "")), model.digests[0]);
        for (const [i, shard] of shards.entries()) {
          await reader.call("drop_pages", shard);
          assert.equal(await reader.call("read", shard), model.digests[i]);
        }
        await reader.call("hold", join(mounted.directory, "pytorch_model.bin"));
        stage.putFile("acme/tiny/pytorch_model.bin", 9 * MiB);
        assert.equal(await reader.call("read_held", join(mounted.directory, "pytorch_model.bin")), "EIO");
        assert.match((await stage.status(mounted.directory))?.server?.problems.at(-1)?.message ?? "", /no longer/);
      });

      await t.test("a model that is larger than the cache is read once", step, async () => {
        const large = stage.putModel("acme/large", 7, 16 * MiB);
        const before = origin.sentBytes;
        for (const [i, name] of large.shards.entries()) {
          assert.equal(await reader.call("read", join(live, "acme/large", name)), large.digests[i]);
        }
        assert.ok(origin.sentBytes - before <= 1.05 * large.bytes, `${origin.sentBytes - before}`);
      });

      await t.test(
        "a file larger than the cache takes parallel direct reads of 64 MiB, and mappings",
        step,
        async () => {
          const digest = stage.putFile("huge", 130 * MiB);
          const before = origin.sentBytes;
          assert.equal(await reader.call("read_direct", join(live, "huge"), 64 * MiB), digest);
          assert.ok(origin.sentBytes - before <= 1.05 * 130 * MiB, `${origin.sentBytes - before}`);
          const start = await reader.call("head", join(live, "huge"), MiB);
          for (const isShared of [true, false]) {
            await reader.call("drop_pages", join(live, "huge"));
            await reader.call("map_file", join(live, "huge"), isShared);
            assert.equal(await reader.call("read_map", join(live, "huge"), MiB), start);
          }
        },
      );

      await t.test(
        "another user can list and copy, nobody can write, and an overlay can lie on top",
        step,
        async () => {
          const user = stage.reader();
          await user.call("become", 65534);
          assert.deepEqual(await user.call("list_names", join(live, "ways")), ["direct", "private", "shared"]);
          assert.equal(await user.call("read", shards[0]), model.digests[0]);
          await namespace.run([...nobody, "bash", "-ec", `d=$(mktemp -d); cp -a '${shards[0]}' $d; rm -r $d`]);
          assert.equal(await reader.call("create", join(mounted.directory, "new")), "EROFS");
          for (const missing of ["missing", "config.json/below", "x".repeat(300)]) {
            assert.match(await reader.call("read", join(mounted.directory, missing)), /^E(NOENT|NOTDIR|NAMETOOLONG)$/);
          }
          const layers = `lowerdir=${mounted.directory},upperdir=upper,workdir=work`;
          const script = `cd /run; mkdir upper work top; mount -t overlay overlay -o '${layers}' top; touch top/new`;
          const sum = await namespace.shell(`${script}; sha256sum top/${model.shards[0]}; umount top`);
          assert.equal(sum.slice(0, 64), model.digests[0]);
        },
      );
    }),
  );
}

test("eight ranks on each of eight mounts that map a cold model cost the store one copy", options, (t) =>
  MountStage.with(4, {}, async (stage) => {
    for (const passthrough of ["on", "off"]) {
      await t.test(`passthrough ${passthrough}`, { ...step, skip: passthrough === "off" && releaseOnly }, async () => {
        const model = stage.putModel(`acme/${passthrough}`, 3, 12 * MiB);
        const mounts = await Promise.all(
          [0, 1, 2, 3, 0, 1, 2, 3].map((index) => {
            const socket = join(stage.cluster.directory, `worker-${index}/fuse.sock`);
            return stage.mount(`acme/${passthrough}`, "--socket", socket, "-o", `passthrough=${passthrough}`);
          }),
        );
        const before = stage.origin.sentBytes;
        const read = mounts.map(({ directory }) => {
          const shards = model.shards.map((name) => join(directory, name));
          return stage.reader().call("read_in_ranks", shards, 8, false);
        });
        for (const digests of await Promise.all(read)) assert.deepEqual(digests, model.digests);
        await stage.loaded();
        const [sentBytes, { master, workers }] = [stage.origin.sentBytes - before, stage.cluster];
        const logs = [master, ...workers].map(({ process }) => process.log).join("\n");
        assert.ok(sentBytes <= 1.05 * model.bytes, `${sentBytes}\n${logs}`);
      });
    }
  }),
);

test("reading the header and the footer of a file evicts no model, and reading all of it does", options, () =>
  MountStage.with(1, smallCache, async (stage) => {
    const { client, origin } = stage;
    const served = `/models/acme/served/${stage.putModel("acme/served", 1, 60 * MiB).shards[0]}`;
    const other = stage.putModel("acme/other", 1, 48 * MiB);
    await (await client.load("/models/acme/served")).done();
    const path = join((await stage.mount("acme/other", "-o", "prefetch=file")).directory, other.shards[0] ?? "");
    const reader = stage.reader();
    const before = origin.sentBytes;
    await reader.call("head", path, 8);
    await reader.call("map_file", path, false, "MADV_RANDOM");
    await reader.call("touch", path, 48 * MiB - 1);
    assert.ok(origin.sentBytes - before <= 12 * MiB, `${origin.sentBytes - before}`);
    assert.equal((await client.stat(served)).cachedBytes, 60 * MiB);
    assert.equal(await reader.call("read", path), other.digests[0]);
    await until("the old model is evicted", async () => (await client.stat(served)).cachedBytes === 0);
  }),
);
