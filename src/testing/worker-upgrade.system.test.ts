/** A worker of the latest release is replaced by today's under running engines, and then the other way round. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { MappingEngine } from "./integrity/mapping-engine.ts";
import { type TestCluster, withCluster, writeModel } from "./processes/cluster.ts";
import { buildRelease, oldestSupported } from "./processes/earlier-release.ts";
import { untilRegistered } from "./processes/registration.ts";
import { polling } from "./until.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 50 });
const { release, commit, skip } = oldestSupported();

test(`engines keep their files and leases while a worker of ${release} is upgraded and downgraded`, {
  skip,
  timeout: 300_000,
}, async () => {
  const { prefix: asOld = [] } = await buildRelease(commit);
  let prefix = asOld;
  const check = async (cluster: TestCluster): Promise<void> => {
    await using stack = new AsyncDisposableStack();
    const client = stack.use(connect({ masters: [cluster.masterAddress], raiseFeatureLevel: false }));
    const store = join(cluster.directory, "store");
    for (const name of ["a", "b", "c"])
      await writeModel(join(store, "acme", name), { "config.json": "{}", "model.bin": randomBytes(5 * MiB) });
    await client.mount("/models", `file://${store}`);
    const start = async (name: string, kind: "renewed" | "permanent") => {
      const { directory, lease } = await client.acquireModel(`/models/acme/${name}`, { holder: name, kind });
      const engine = new MappingEngine(directory, join(store, "acme", name), ["model.bin"]);
      stack.defer(() => engine.kill());
      assert.equal(await engine.read("keep"), "right");
      const inodes = (): number[] => [directory, join(directory, "model.bin")].map((path) => statSync(path).ino);
      return { name, engine, id: lease?.id, inodes, before: inodes() };
    };
    const running = [await start("a", "renewed"), await start("b", "permanent")];
    const replaceWorker = async (next: readonly string[], signal: NodeJS.Signals): Promise<void> => {
      prefix = next;
      await cluster.restartWorker(0, signal);
      await untilRegistered([cluster.master], cluster.workers);
      await until(
        "it offers its models",
        async () =>
          (await client.models()).filter(({ places }) => places[0]?.directory !== undefined).length === running.length,
      );
      await client.free("/models");
      assert.deepEqual(
        (await client.leases.list()).map(({ id }) => id),
        running.map(({ id }) => id),
      );
      for (const { name, engine, inodes, before } of running) {
        await until("it has its name", () => existsSync(join(cluster.directory, "worker-0/files/acme", name)));
        assert.deepEqual([await engine.read("evict"), inodes()], ["right", before]);
      }
    };
    await replaceWorker([], "SIGKILL");
    running.push(await start("c", "renewed"));
    await replaceWorker(asOld, "SIGTERM");
    await replaceWorker([], "SIGTERM");
  };
  await withCluster(1, check, { prefix: () => prefix, worker: () => ({ files: "ready" }) });
});
