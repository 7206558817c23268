/** Volumes on a node with four drives. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdirSync, readlinkSync, renameSync, truncateSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { KiB, MiB } from "../../base/units.ts";
import { DrivesNode, type ModelBytes, modelIn, until } from "../kubernetes/drives-node.ts";
import { checkVolumes } from "../kubernetes/volume-soak.ts";
import { buildRelease, oldestSupported } from "../processes/earlier-release.ts";
import { whyNoMounts } from "../processes/small-disk.ts";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";

const options = { skip: whyNoMounts(), timeout: 600_000 };

function makeModel(shards: number, shardBytes: number): ModelBytes {
  const names = Array.from({ length: shards }, (_, i) => `weights-${i}.bin`);
  return {
    "config.json": Buffer.from("{}"),
    ...Object.fromEntries(names.map((name) => [name, randomBytes(shardBytes)])),
  };
}

test("every volume that fits has its bytes through publishes, frees, prunes and restarts", options, async () => {
  await checkVolumes(testSeed(), releaseOnly ? 14 : 140);
});

test("a model that is larger than a drive takes one mount", options, async (t) => {
  await DrivesNode.with(async (node) => {
    const files = releaseOnly ? makeModel(12, MiB) : makeModel(200, 100 * KiB);
    const model = await node.publish("acme/wide", files);
    const target = await node.csi.publish("flat", { model });
    assert.deepEqual([node.differences(target, files), (await node.mountsBelow(target)).length], [[], 1]);

    const [{ directory } = assert.fail()] = await until(async () => {
      const leases = await node.client.leases.list();
      return leases.length > 0 && leases;
    });
    const at = (path: string): string => node.namespace.path(path);
    const links = readdirSync(at(directory), { withFileTypes: true }).filter((each) => each.isSymbolicLink());
    const [name = "", part = ""] = links.flatMap((link) => [link.name, readlinkSync(at(join(directory, link.name)))]);
    const own = readdirSync(at(directory)).find(
      (each) => each.endsWith("bin") && !links.some((link) => link.name === each),
    );

    await t.test("the pod's mirror serves a file of another drive", async () => {
      const response = await fetch(`${node.csi.mirrorOf("flat")}/acme/wide/resolve/main/${name}`);
      assert.ok(files[name]?.equals(Buffer.from(await response.arrayBuffer())));
    });

    await t.test("a stale copy on another drive hides no file", async () => {
      const stale = at(part.replace(name, own ?? ""));
      writeFileSync(stale, Buffer.alloc(files[name]?.length ?? 0));
      const hub = modelIn(node, await node.csi.publish("hub", { model, layout: "hub" }), "hub");
      assert.deepEqual(node.differences(hub, files), []);
      node.assertReadOnly(join(hub, own ?? ""));
      renameSync(stale, at(join(node.drives.find((drive) => part.startsWith(drive)) ?? "", "stale")));
    });

    await t.test("containers that start after a repair get the new file", async () => {
      const hub = (): string => modelIn(node, node.csi.targetOf("hub"), "hub");
      const running = await node.bindPrivately("hub", node.csi.targetOf("hub"), "running");
      // As the worker replaces a file that it cannot repair in place. It would undo this.
      const { pid } = node.cluster.workers[0]?.process ?? assert.fail();
      process.kill(pid, "SIGSTOP");
      try {
        truncateSync(at(part));
        writeFileSync(at(`${part}.new`), files[name] ?? "");
        renameSync(at(`${part}.new`), at(part));
        assert.deepEqual(node.differences(target, files), [name]);
        await node.csi.restartDriver();
        await until("both volumes are whole", () =>
          [target, hub()].every((each) => node.differences(each, files).length === 0),
        );
      } finally {
        process.kill(pid, "SIGCONT");
      }
      assert.deepEqual(readdirSync(at(running)), ["models--acme--wide"]);
      await node.removePod("hub", running);
    });
    await node.removePod("flat");
  });
});

const earlier = oldestSupported();
test(`a new driver leaves the mounts of ${earlier.release} alone, and mounts a model that its worker has spread`, {
  ...options,
  skip: options.skip || releaseOnly || earlier.skip,
}, async () => {
  const { prefix = [] } = await buildRelease(earlier.commit);
  await DrivesNode.with(
    async (node) => {
      const [small, wide] = [makeModel(1, MiB), makeModel(7, 2 * MiB)];
      const models = [await node.publish("acme/small", small), await node.publish("acme/wide", wide)];
      const old = await node.csi.publish("old", { model: models[0], layout: "hub" });
      const mounts = await node.mountsBelow(old);
      node.programs.driver = [];
      await node.csi.restartDriver();
      const spread = await node.csi.publish("new", { model: models[1] });
      assert.deepEqual(node.differences(spread, wide), []);
      node.programs.worker = [];
      await node.restartWorker("SIGTERM");
      await node.csi.publish("old", { model: models[0], layout: "hub" });
      assert.deepEqual([await node.mountsBelow(old), node.differences(modelIn(node, old, "hub"), small)], [mounts, []]);

      // After a rollback, the earlier driver keeps and removes an overlay.
      node.programs.driver = prefix;
      await node.csi.restartDriver();
      assert.deepEqual(node.differences(await node.csi.publish("new", { model: models[1] }), wide), []);
      for (const pod of ["old", "new"]) await node.removePod(pod);
    },
    { worker: prefix, driver: prefix },
  );
});
