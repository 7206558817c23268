import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { chown, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import type { MountStatus } from "../../gateway/fuse/messages.ts";
import { prefetchLimits } from "../../gateway/fuse/prefetcher.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage, until } from "../../testing/fuse/mount-stage.ts";
import { startFakeHub } from "../../testing/hub/fake-hub.ts";
import { sha256 } from "../../testing/processes/cluster.ts";
import { addAccount } from "../../testing/processes/cluster-security.ts";

const options = { skip: whyNoFuse(), timeout: 600_000 };
const step = { timeout: 180_000 };
/** It may still read the checkout, wherever that is. */
const asNobody = [
  ...["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"],
  ...["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search", "env", "XDG_RUNTIME_DIR=/run/user"],
];

test("what a mount shows, and to whom", options, async (t) => {
  const hub = await startFakeHub();
  t.after(() => hub.close());
  const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint };
  await MountStage.with(1, { environment, worker: () => ({ files: "ready" }) }, async (stage) => {
    const { cluster, client, namespace } = stage;
    const first = stage.putModel("acme/chat", 1, 5 * MiB);
    const shard = first.shards[0] ?? "";
    const reader = stage.reader();

    await t.test("names and aliases link to commits, and a working directory stays on its commit", step, async () => {
      await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat", { check: false });
      await (await client.load("/models/acme/chat")).done();
      const { commit } = await client.revision("/models/acme/chat");
      const { directory } = await stage.mount("/models");
      const inMount = (script: string) => namespace.shell(`cd '${directory}'; ${script}`);
      assert.equal(await inMount("ls acme | xargs"), "chat chat@prod");
      const target = `../.versions/acme/chat/${commit}`;
      assert.equal(await inMount("readlink acme/chat acme/chat@prod | xargs"), `${target} ${target}`);
      const cache = ".hub/models--acme--chat";
      assert.equal(
        await inMount(`cat ${cache}/refs/prod ${cache}/snapshots/$(cat ${cache}/refs/main)/config.json`),
        `${commit}{}`,
      );
      const inside = stage.reader(["env", `--chdir=${directory}/acme/chat`]);
      assert.equal(await inside.call("read", shard), first.digests[0]);
      const second = stage.putModel("acme/chat", 1, 5 * MiB);
      const byName = join(directory, "acme/chat", shard);
      await until("the name has moved", async () => (await reader.call("read", byName)) === second.digests[0]);
      await cluster.restartWorker(0);
      await inside.call("drop_pages", shard);
      assert.equal(await inside.call("read", shard), first.digests[0]);
    });

    await t.test("without passthrough, a READY model can link into files/", step, async () => {
      await (await client.load("/models/acme/chat")).done();
      const files = join(cluster.directory, "worker-0/files");
      const { directory } = await stage.mount("/models", "-o", `passthrough=off,ready=${files}`);
      const target = () => namespace.run(["readlink", "-e", join(directory, "acme/chat")]);
      await until("the link leads into files/", async () =>
        (await target()).startsWith(`${files}/.versions/acme/chat/`),
      );
    });

    await t.test(
      "a large directory is listed whole, and changes elsewhere show before the cache expires",
      step,
      async () => {
        const names = Array.from({ length: 2100 }, (_, i) => `é ${i}`);
        await client.mkdir("/many");
        await Promise.all(names.map((name) => client.mkdir(`/many/${name}`)));
        await client.create("/many/file");
        const { directory } = await stage.mount("/many", "-o", "cache=1h,uid=7");
        assert.deepEqual(await reader.call("list_names", directory), ["file", ...names].sort());
        assert.equal(await reader.call("hold", join(directory, "file")), 0);
        const describe = () => namespace.shell(`stat -c '%u %a' '${directory}/file' || true`);
        await client.setAttributes("/many/file", { mode: 0o600 });
        await until("the mode has changed", async () => (await describe()) === "7 600");
        await client.remove("/many/file");
        await until("the file is gone", async () => (await describe()) === "");
        assert.equal(await reader.call("read_held", join(directory, "file")), sha256(""));
      },
    );

    await t.test("a revision on the Hub is mounted and loaded, but a data set is not loaded", step, async () => {
      hub.addCommit("org/rows", { "train.parquet": "rows", "means.safetensors": "means" }, { kind: "dataset" });
      for (let i = 0; i <= prefetchLimits.separateWeightsMax; i++) stage.putFile(`acme/latents/${i}.pt`, 10);
      for (const source of ["hf://datasets/org/rows", "/models/acme/latents"]) await stage.mount(source);
      const weights = Buffer.alloc(9 * MiB, "v1");
      const commit = hub.addCommit("org/name", { "config.json": "{}", "model.safetensors": weights });
      hub.addTag("org/name", "v1", commit);
      hub.addCommit("org/name", { "model.safetensors": Buffer.alloc(MiB) });
      const { directory } = await stage.mount("hf://org/name@v1");
      assert.equal(await reader.call("read", join(directory, "model.safetensors")), sha256(weights));
      await until("its load is listed", async () => (await client.jobs()).some(({ path }) => path.includes(commit)));
      const paths = (await client.jobs()).map(({ path }) => path);
      assert.doesNotMatch(paths.join(), /rows|latents/);
    });

    await t.test("a tree shows the Hub's models that the cluster knows, unless the name is taken", step, async () => {
      const tagged = hub.addCommit("other/lazy", { "config.json": "old", "model.safetensors": "" });
      hub.addTag("other/lazy", "v1", tagged);
      const weights = Buffer.alloc(5 * MiB, "main");
      const commit = hub.addCommit("other/lazy", { "config.json": "new", "model.safetensors": weights });
      for (const name of ["acme/chat", "other/unknown"]) hub.addCommit(name, { "model.safetensors": "from the Hub" });
      for (const name of ["acme/chat", "other/lazy"]) await client.resolveModel(`hf://${name}`);
      await client.aliases.set("/hub/models--other--lazy@prod", `/hub/models--other--lazy/snapshots/${tagged}`);
      const { directory } = await stage.mount("/models");
      const inMount = (script: string) => namespace.shell(`cd '${directory}'; ${script}`);
      assert.equal(
        await inMount("echo * other/* .hub/*other*"),
        "acme org other other/lazy other/lazy@prod .hub/models--other--lazy",
      );
      assert.equal(await inMount("readlink other/lazy"), `../.versions/other/lazy/${commit}`);
      assert.equal(
        await inMount("cat other/lazy{,@v1,@prod}/config.json acme/chat{,@main}/config.json"),
        "newoldold{}{}",
      );
      const cache = ".hub/models--other--lazy";
      assert.equal(
        await inMount(`cat ${cache}/refs/{main,v1} ${cache}/snapshots/${tagged}/config.json`),
        `${commit}${tagged}old`,
      );
      for (const missing of ["other/unknown", "other/lazy@none", "acme/chat@none", "nobody"]) {
        assert.equal(await reader.call("list_names", join(directory, missing)), "ENOENT", missing);
      }
      assert.equal(await reader.call("read", join(directory, "other/lazy/model.safetensors")), sha256(weights));
      await until("its load is listed", async () => (await client.jobs()).some(({ path }) => path.includes(commit)));
      const whole = await stage.mount("/");
      assert.equal(await reader.call("read", join(whole.directory, "models/other/lazy/config.json")), sha256("new"));
    });

    await t.test("mistakes are refused before anything is mounted", step, async () => {
      const directory = await stage.directory();
      const refusals: [string[], RegExp][] = [
        [[directory, "/nothing"], /no such path/],
        [[directory, "/models/acme/chat/config.json"], /is a file: mount its directory/],
        [[cluster.directory, "/"], /overlaps a cache directory/],
      ];
      for (const [args, message] of refusals)
        assert.match((await stage.fuse(["mount", ...args, "-f"])).stderr, message);
    });

    await t.test("a cache directory in a mount is refused", step, async () => {
      const inside = join((await stage.mount("/models")).directory, "acme");
      const config = join(cluster.directory, "worker-0.yaml");
      const worker = await stage.start(["worker", "--config", config, "--set", `worker.dirs=${inside}=64MiB`]).ended;
      assert.match(worker.stderr, /cannot be a cache directory: it lies in Headpond's FUSE mount/);
    });

    const withHelper = {
      ...step,
      skip: spawnSync("fusermount3", ["-V"]).status !== 0 && "fusermount3 is not installed",
    };
    await t.test("a user without root mounts, and the keeper serves", withHelper, async () => {
      const model = stage.putModel("acme/own", 2, 9 * MiB);
      // Distributions open the device to all users. This copy exists only in the test's namespace.
      await namespace.shell(
        "mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse; install -d -o 65534 /run/user",
      );
      const directory = await stage.directory();
      await chown(directory, 65534, 65534);
      const { stdout, stderr } = await stage.fuse(["mount", directory, "acme/own", "--json"], asNobody);
      const { method, passthrough, server } = JSON.parse(stdout) as MountStatus;
      assert.deepEqual([method, passthrough, server?.worker], ["fusermount3", false, undefined], stdout + stderr);
      const user = stage.reader();
      await user.call("become", 65534);
      await user.call("map_file", join(directory, model.shards[1] ?? ""));
      assert.equal(await user.call("read", join(directory, model.shards[0] ?? "")), model.digests[0]);
      assert.equal((await stage.fuse(["mount", directory, "acme/own", "--takeover"], asNobody)).code, 0);
      assert.equal(await user.call("read_map", join(directory, model.shards[1] ?? "")), model.digests[1]);
      assert.equal(await reader.call("list_names", directory), "EACCES");
      assert.equal((await stage.fuse(["unmount", directory], asNobody)).code, 0);
    });

    await t.test("a descriptor that another process has mounted is served", step, async () => {
      const directory = await stage.directory();
      const script = `exec 9<>/dev/fuse; mount -i -t fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 handed "$0"; exec "$@"`;
      const keeper = stage.start(["fuse", "mount", "/dev/fd/9", "acme/chat"], ["bash", "-ec", script, directory]);
      assert.match(await keeper.nextLine(), /^mounted acme\/chat \(commit/);
      assert.equal(await reader.call("read", join(directory, "config.json")), sha256("{}"));
      assert.equal(await reader.call("create", join(directory, "new")), "EROFS");
      await namespace.run(["umount", directory]);
      assert.equal((await keeper.ended).code, 0);
    });

    await t.test(
      "a mount has its token's permissions, also for cached files, and follows the token file",
      step,
      async () => {
        const secret = stage.putFile("secret/file", 5 * MiB);
        await (await client.load("/models/secret")).done();
        const { token, id } = await addAccount(client, "team", { "/models/acme": "read" });
        const tokenFile = join(cluster.directory, "token");
        await writeFile(tokenFile, `${token}\n`);
        const { directory } = await stage.mount("/models", "--token-file", tokenFile);
        const model = await stage.mount("acme/chat", "--token-file", tokenFile);
        assert.deepEqual(await reader.call("list_names", directory), [".hub", ".versions", "acme"]);
        assert.equal(await reader.call("read", join(directory, "secret/file")), "ENOENT");
        assert.equal(await reader.call("read", join(model.directory, "config.json")), sha256("{}"));
        const refused = await stage.fuse([
          "mount",
          await stage.directory(),
          "/models/secret",
          "-f",
          "--token-file",
          tokenFile,
        ]);
        assert.match(refused.stderr, /as far as team may see/);
        await cluster.json("tokens", "rm", id);
        const cached = () => reader.call("read", join(model.directory, "config.json"));
        await until("the revocation has taken effect", async () => (await cached()) === "EACCES");
        await writeFile(tokenFile, stage.user?.token ?? "");
        await until(
          "the new token is used",
          async () => (await reader.call("read", join(directory, "secret/file"))) === secret,
        );
      },
    );

    await t.test("a gated model is read only with a Hub token that may, also when it is cached", step, async () => {
      hub.addCommit("org/gated", { "model.safetensors": "weights" });
      hub.setTraits("org/gated", { gated: "manual" });
      const directory = await stage.directory();
      const mounted = await stage.fuse(
        ["mount", directory, "hf://org/gated", "--json"],
        ["env", `HF_TOKEN=${hub.tokens.good}`],
      );
      const { view } = JSON.parse(mounted.stdout) as MountStatus;
      assert.equal(await reader.call("read", join(directory, "model.safetensors")), sha256("weights"));
      const other = await stage.directory();
      const refused = await stage.fuse(["mount", other, view.path, "-f"], ["env", `HF_TOKEN=${hub.tokens.other}`]);
      assert.match(refused.stderr, /the Hub denies this caller access/);
    });
  });
});
