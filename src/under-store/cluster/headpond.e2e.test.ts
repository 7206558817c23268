/** Two clusters of real processes, one mounted over the other. */

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import type { JobStatus } from "../../base/jobs.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { writeModel } from "../../testing/processes/cluster.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { testSeed } from "../../testing/seed.ts";

const { withCluster, withMasters } = reusedCli();

const seed = testSeed();
const random = new Random(seed);
console.log(`seed ${seed}`);

test("a model comes from another cluster, also while a new leader is elected there", { timeout: 120_000 }, async () => {
  await withMasters(
    3,
    async (far) => {
      await withCluster(1, async (near) => {
        const store = join(far.directory, "store");
        const weights = random.bytes(9 * MiB + 7);
        await writeModel(join(store, "acme/falls"), { "model.safetensors": weights, "config.json": "{}" });
        await far.ok("mount", "/models", `file://${store}`);
        const uri = `headpond://${far.masters.addresses.join(",")}/models`;
        const mounted = await near.run("mount", "/models", uri, "--option", "sync=always");
        assert.equal(mounted.code, 0, mounted.stderr);
        const relayed = `headpond://${far.workers[0]?.ready.endpoints["data"]}/models`;
        assert.equal((await near.run("mount", "/relayed", relayed, "--option", "sync=always")).code, 0);

        const killing = far.masters.leader().then((leader) => leader.kill());
        const reading = killing.then(() => near.run("fs", "cat", "/relayed/acme/falls/config.json"));
        const job = await near.json<JobStatus>("load", "/models/acme/falls", "--to", "all");
        assert.equal((await reading).stdout, "{}", "the worker relays to the new leader");
        assert.equal(job.state, "succeeded", JSON.stringify(job));
        assert.equal(job.originAmplification, 1);
        const read = await near.run("fs", "cat", "/models/acme/falls/model.safetensors");
        assert.equal(Buffer.compare(read.bytes, weights), 0);

        await writeModel(near.directory, { "new.json": '{"a":1}' });
        const copied = await near.run("fs", "cp", "./new.json", "/models/acme/falls/new.json");
        assert.equal(copied.code, 0, copied.stderr);
        assert.equal(await readFile(join(store, "acme/falls/new.json"), "utf8"), '{"a":1}');

        const circle = await far.run("mount", "/back", `headpond://${near.masterAddress}/models`);
        assert.equal(circle.code, 2);
        assert.match(circle.stderr, /mount each other in a cycle/);
      });
    },
    { workers: 1 },
  );
});
