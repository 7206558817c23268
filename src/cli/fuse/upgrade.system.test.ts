import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { readerInContainer, readSteadily } from "../../testing/fuse/container.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage, until } from "../../testing/fuse/mount-stage.ts";
import { buildRelease, oldestSupported } from "../../testing/processes/earlier-release.ts";
import { releaseOnly } from "../../testing/release-check.ts";

const { release, commit, skip } = oldestSupported();
const options = { skip: releaseOnly || whyNoFuse() || skip, timeout: 600_000 };

test(
  `upgrading worker and keeper from ${release}, in either order, fails no call in a container, with and without passthrough`,
  options,
  async () => {
    const { prefix: asOld = [] } = await buildRelease(commit);
    let prefix = asOld;
    await MountStage.with(1, { prefix: () => prefix }, async (stage) => {
      const { cluster, origin, client } = stage;
      const { shards, digests } = stage.putModel("acme/chat", 2, 5 * MiB);
      const [complete = "", cold = ""] = shards.map((shard) => `/mnt/${shard}`);
      await (await client.load(`/models/acme/chat/${shards[0]}`)).done();
      origin.decide = (name) => (name.includes("00002-of") ? "silent" : undefined);
      const mountOld = async (way: string) => {
        const directory = await stage.directory();
        const keeper = await stage.startKeeper([directory, "acme/chat", "-o", `passthrough=${way}`], asOld);
        const steady = await readSteadily(stage, directory, complete, digests[0]);
        const reader = readerInContainer(stage, directory);
        await reader.call("map_file", cold);
        return { directory, keeper, steady, fault: reader.call("read_map", cold) };
      };
      const mounts = await Promise.all(["on", "off", "on", "off"].map(mountOld));
      const assertNoFailure = () => Promise.all(mounts.map(({ steady }) => steady.assertNoFailure()));
      const upgradeKeeper = async ({ directory, keeper }: (typeof mounts)[number]): Promise<void> => {
        const { status } = await stage.startKeeper([directory, "acme/chat", "--takeover"]);
        assert.equal((await keeper.command.ended).code, 0);
        assert.equal(status.passthrough, keeper.status.passthrough);
      };
      await until("the faults wait", async () => (await stage.metric("waiting_requests")) >= mounts.length);

      await Promise.all(mounts.slice(0, 2).map(upgradeKeeper));
      await assertNoFailure();
      prefix = [];
      await cluster.restartMaster("SIGTERM");
      await cluster.restartWorker(0, "SIGTERM");
      await assertNoFailure();
      await Promise.all(mounts.slice(2).map(upgradeKeeper));
      await assertNoFailure();
      // The new keepers hold the mounts by themselves.
      await cluster.restartWorker(0, "SIGKILL");

      origin.decide = () => undefined;
      await (await origin.down())();
      for (const { fault } of mounts) assert.equal(await fault, digests[1]);
      await assertNoFailure();
    });
  },
);
