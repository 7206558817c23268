/** Reading ahead in real workers, with the machine's own memory figures and page cache. */

import assert from "node:assert/strict";
import { open, readdir } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { GiB, MiB } from "../../base/units.ts";
import { spareMemoryBytes } from "../../io/system/spare-memory.ts";
import { systemCalls } from "../../io/system/system-calls.ts";
import { withCluster, writeModel } from "../processes/cluster.ts";

const fileBytes = 72 * MiB;
const calls = await systemCalls();
const skip = (calls === undefined && "needs koffi") || (spareMemoryBytes() < GiB && "needs 1 GiB of spare memory");

test("a loaded file is in the page cache, unless reading ahead is off", { skip, timeout: 300_000 }, async () => {
  await withCluster(
    2,
    async ({ directory, run, workers }) => {
      await writeModel(join(directory, "store"), { "a.bin": Buffer.alloc(fileBytes, 1) });
      await run("mount", "/m", `file://${directory}/store`);
      assert.equal((await run("load", "/m")).code, 0);
      const readAhead = async (index: number): Promise<number> => {
        const text = await (await fetch(`${workers[index]?.ready.endpoints["http"]}/metrics`)).text();
        return Number(/^headpond_worker_read_ahead_bytes_total\{result="read"\} (.+)$/m.exec(text)?.[1] ?? 0);
      };
      while ((await readAhead(0)) < fileBytes) await sleep(50);
      assert.equal(await readAhead(1), 0);
      const versions = join(directory, "worker-0/versions");
      const name = (await readdir(versions)).find((each) => each.endsWith(".data")) ?? assert.fail();
      await using data = await open(join(versions, name));
      for (let at = 0; at < fileBytes; at += 4 * MiB) assert.ok(calls?.isInMemory(data.fd, at), `byte ${at}`);
    },
    { worker: (index) => ({ readAhead: index === 0 ? "auto" : "off" }) },
  );
});
