/** Workers of the oldest supported release load together with today's, and leave usable caches. */

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { buildRelease, oldestSupported } from "./processes/earlier-release.ts";
import { FaultOrigin } from "./processes/fault-origin.ts";
import { freePorts, type StartedRole, startConfiguredRole } from "./processes/role-process.ts";

const content = Buffer.from(new Random(21).bytes(160 * MiB + 777));

const { release, commit, skip } = oldestSupported();

test(`workers of ${release} load with new ones, and their caches open whole`, {
  skip,
  timeout: 300_000,
}, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
  const origin = await FaultOrigin.start();
  const running: StartedRole[] = [];
  try {
    const asOld = await buildRelease(commit);
    const [rpc, http] = (await freePorts(2)).map((port) => `127.0.0.1:${port}`) as [string, string];
    const master = { dir: join(directory, "master"), rpc, http };
    running.push(await startConfiguredRole("master", "master", directory, { master }, asOld));
    const startWorker = async (id: string, options = {}): Promise<StartedRole> => {
      const [data, admin, files] = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
      const dirs = [{ path: join(directory, id), capacity: "1GiB" }];
      const config = { worker: { id, masters: [rpc], dirs, data, http: admin }, gateways: { files } };
      const worker = await startConfiguredRole(id, "worker", directory, config, options);
      running.push(worker);
      return worker;
    };
    const assertWhole = async ({ ready }: StartedRole): Promise<void> => {
      const response = await fetch(`${ready.endpoints["files"]}/web/model.bin`);
      assert.ok(content.equals(Buffer.from(await response.arrayBuffer())));
    };
    const workers = await Promise.all([startWorker("w1", asOld), startWorker("w2"), startWorker("w3")]);
    await using client = connect({ masters: [rpc], raiseFeatureLevel: false });
    while ((await client.workers()).workers.length < workers.length) await sleep(50);
    origin.put("model.bin", content);
    await client.mount("/web", origin.uri, { readOnly: true });
    const end = await (await client.load("/web/model.bin", { to: "all" })).done();
    assert.equal(end.state, "succeeded", JSON.stringify(end.failed));
    for (const worker of workers) await assertWhole(worker);
    assert.ok(origin.sentBytes < 1.5 * content.length, `the origin sent ${origin.sentBytes} bytes`);

    // With the others gone, a block that the cache had lost would come from the origin.
    for (const { process } of workers) await process.stop();
    const sentBytes = origin.sentBytes;
    await assertWhole(await startWorker("w1"));
    assert.equal(origin.sentBytes, sentBytes);
  } finally {
    for (const { process } of running.reverse()) await process.stop();
    await origin.close();
    await rm(directory, { recursive: true, force: true });
  }
});
