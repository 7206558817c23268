import assert from "node:assert/strict";
import { open, readdir } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../base/units.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage, until } from "../../testing/fuse/mount-stage.ts";

const options = { skip: whyNoFuse(), timeout: 600_000 };
const step = { timeout: 180_000 };
const reads = 'requests_total{operation="read"}';
const nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
const smallCache = {
  worker: (index: number, directory: string) => ({
    dirs: [{ path: join(directory, `worker-${index}`), capacity: "100MiB" }],
  }),
};

for (const passthrough of ["on", "off"]) {
  test(`reading with passthrough ${passthrough}`, options, (t) =>
    MountStage.with(1, smallCache, async (stage) => {
      const { origin, client, namespace } = stage;
      const flags = ["-o", `passthrough=${passthrough}`];
      const model = stage.putModel("acme/tiny", 3, 12 * MiB + 5);
      stage.putFile("acme/tiny/pytorch_model.bin", 9 * MiB);
      const mounted = await stage.mount("acme/tiny", ...flags);
      const shards = model.shards.map((name) => join(mounted.directory, name));
      const live = (await stage.mount("/models", "-o", "live", ...flags)).directory;
      const reader = stage.reader();

      await t.test("opening and mapping fetch nothing, and a header costs one block", step, async () => {
        for (const shard of shards) assert.equal(await reader.call("map_file", shard), 12 * MiB + 5);
        assert.equal(origin.sentBytes, 0);
        await reader.call("head", shards[0], 1000);
        assert.equal(origin.sentBytes, 4 * MiB);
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

      await t.test("complete files are read by the kernel, or once for all readers", step, async (inner) => {
        if (passthrough === "on" && !mounted.passthrough) return inner.skip(mounted.passthroughProblem);
        await until("all files are closed", async () => (await stage.metric("open_files")) === 0);
        await reader.call("drop_pages", shards[1]);
        const before = await stage.metric("read_bytes_total");
        const sums = await namespace.shell(`for i in {1..8}; do sha256sum < '${shards[1]}' & done; wait`);
        assert.deepEqual(sums.match(/\w{64}/g), Array(8).fill(model.digests[1]));
        assert.equal((await stage.metric("read_bytes_total")) - before, passthrough === "on" ? 0 : 12 * MiB + 5);
        const requests = await stage.metric(reads);
        assert.equal(await reader.call("read", shards[1]), model.digests[1]);
        assert.equal(await stage.metric(reads), requests);
      });

      await t.test("shared and private mappings and direct I/O work on cold and on complete files", step, async () => {
        for (const way of ["shared", "private", "direct"]) {
          const digest = stage.putFile(`ways/${way}`, 5 * MiB + 1);
          const path = join(live, "ways", way);
          for (const state of ["cold", "complete"]) {
            if (way !== "direct") await reader.call("map_file", path, way === "shared");
            const read = way === "direct" ? reader.call("read_direct", path, MiB) : reader.call("read_map", path);
            assert.equal(await read, digest, `${way}, ${state}`);
            await (await client.load(`/models/ways/${way}`)).done();
          }
        }
      });

      await t.test("processes that jump about one cold descriptor cost the store one copy", step, async () => {
        const digest = stage.putFile("jumps.safetensors", 24 * MiB);
        const before = origin.sentBytes;
        assert.deepEqual(await reader.call("read_in_ranks", [join(live, "jumps.safetensors")], 4, true), [digest]);
        assert.equal(origin.sentBytes - before, 24 * MiB);
      });

      await t.test("a file whose store hangs and 10,000 open handles hold up no other file", step, async () => {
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
      });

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
        const { id } = (await client.open("/models/changes")).descriptor;
        await client.free("/models/changes");
        const versions = join(stage.cluster.directory, "worker-0/versions");
        const name = (await readdir(versions, { recursive: true })).find((each) => each.endsWith(`${id}.data`));
        await (await client.load("/models/changes")).done();
        await using data = await open(join(versions, name ?? ""), "r+");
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

      await t.test("a model and a file that are larger than the cache are read once", step, async () => {
        const large = stage.putModel("acme/large", 7, 16 * MiB);
        let before = origin.sentBytes;
        for (const [i, name] of large.shards.entries()) {
          assert.equal(await reader.call("read", join(live, "acme/large", name)), large.digests[i]);
        }
        assert.ok(origin.sentBytes - before <= 1.05 * large.bytes, `${origin.sentBytes - before}`);
        const digest = stage.putFile("huge", 130 * MiB);
        before = origin.sentBytes;
        assert.equal(await reader.call("read_direct", join(live, "huge"), 64 * MiB), digest);
        assert.ok(origin.sentBytes - before <= 1.05 * 130 * MiB, `${origin.sentBytes - before}`);
      });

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

test("ranks on several nodes that map a cold model cost the store one copy", options, (t) =>
  MountStage.with(3, {}, async (stage) => {
    for (const passthrough of ["on", "off"]) {
      await t.test(`passthrough ${passthrough}`, step, async () => {
        const model = stage.putModel(`acme/${passthrough}`, 3, 20 * MiB);
        const mounts = await Promise.all(
          [0, 1, 2].map((index) => {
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
        assert.ok(stage.origin.sentBytes - before <= 1.05 * model.bytes, `${stage.origin.sentBytes - before}`);
      });
    }
  }),
);
