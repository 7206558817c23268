/** Short runs of the mount checker with real mounts, and of reads and writes with the capabilities of older kernels. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { defaultKernel, kernelNames } from "../fuse/kernels.ts";
import { whyNoFuse } from "../fuse/mount-namespace.ts";
import { until } from "../fuse/mount-stage.ts";
import { servedBy, WriteStage } from "../fuse/write-stage.ts";
import { sha256 } from "../processes/cluster.ts";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { checkRealMounts } from "./real-mounts.ts";

const step = { timeout: 400_000 };
const seed = testSeed(1);

test(`the mounts' consistency (seed ${seed})`, { skip: whyNoFuse(), timeout: 1_800_000 }, (t) =>
  WriteStage.with({}, async (first) => {
    const { stage } = first;
    const { client, namespace } = stage;

    await t.test("a private file belongs to its writer on a read-only mount, too", step, async () => {
      const { path, here } = await first.directory("disk");
      const asUser = ["setpriv", "--reuid=1234", "--regid=1234", "--clear-groups"];
      await namespace.run(["chown", "1234", here]);
      await namespace.run([...asUser, "sh", "-c", `umask 077 && echo weights > '${here}/file'`]);
      const { directory } = await stage.mount(path, "-o", "live", ...servedBy(stage, 1));
      assert.equal(await namespace.run([...asUser, "cat", `${directory}/file`]), "weights");
    });

    await t.test("an open file that another node replaces is cached before its peers drop it", step, async () => {
      const { path, here, there } = await first.directory("disk");
      await namespace.shell(`head -c ${6 * MiB} /dev/urandom > '${here}/file'`);
      await using old = await client.open(`${path}/file`);
      await until(
        "the writer's worker has it",
        async () => (await client.stat(`${path}/file`)).cachedBytes === 6 * MiB,
      );
      const reader = stage.reader();
      const digest = await reader.call("read", `${here}/file`);
      await reader.call("hold", `${there}/file`);
      await namespace.shell(`cd '${here}' && echo new > new && mv new file`);
      const copy = join(stage.cluster.directory, "worker-1", "versions", `${old.descriptor.id}.data`);
      await until("the reader's worker has it", async () => sha256(await readFile(copy).catch(() => "")) === digest);
      assert.equal(await reader.call("read_held", `${there}/file`), digest);
    });

    for (const [index, kernel] of kernelNames.entries()) {
      const isDefault = kernel === defaultKernel();
      if (!isDefault && kernel !== "5.15" && releaseOnly) {
        await t.test(`kernel ${kernel}`, { skip: releaseOnly });
        continue;
      }
      const writing = isDefault ? first : await first.withKernel(kernel);
      const store = writing.stores[index % writing.stores.length] ?? "disk";

      await t.test(`kernel ${kernel}: random programs on two mounts keep the rules under faults`, step, async (t) => {
        const options = { seed: seed + index, store, programCount: 15, faultsMax: 1, killsInOutage: isDefault };
        const { violation, counts } = await checkRealMounts(writing, options);
        t.diagnostic(JSON.stringify(counts));
        assert.ok(violation === undefined, `seed ${seed}, store "${store}": ${violation}`);
      });

      // The other tests of mounts cover that kernel.
      if (isDefault) continue;

      await t.test(`kernel ${kernel}: files are read, mapped, written, overwritten and locked`, step, async () => {
        if (kernel !== "current") assert.equal((await stage.status(writing.root.here))?.passthrough, false);
        for (const name of ["close_to_open", "publish_points", "overwrite"]) {
          await writing.run(name, ["disk"]);
        }
        const { path, here } = await writing.directory("runs");
        await writing.start("locks", here).succeeds();
        const [bytes, reader] = [randomBytes(5 * MiB), stage.reader()];
        await client.write(`${path}/weights`, bytes);
        await reader.call("map_file", `${here}/weights`, false, "MADV_RANDOM");
        assert.equal(await reader.call("read_map", `${here}/weights`), sha256(bytes));
        assert.equal(await reader.call("read", `${here}/weights`), sha256(bytes));
      });
    }
  }),
);
