import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { connect } from "../../client/connect.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import type { Context } from "../core/context.ts";
import { createLink } from "./links.ts";

const mounts = [
  { name: "a bucket", uri: "memory://runs", options: {} },
  { name: "a bucket with sync=always", uri: "memory://runs", options: { sync: "always" } },
  { name: "workers://", uri: "workers://", options: {} },
];

for (const { name, uri, options } of mounts) {
  test(`a reader finds the old or the new link while it is replaced in ${name}`, async (t) => {
    const cluster = await MemoryCluster.start({ mounts: [], stores: { "/runs": {} } });
    t.after(() => cluster.close());
    await using writer = connect({ masters: cluster.masters });
    await using reader = connect({ masters: cluster.masters });
    await writer.mount("/runs", uri, { options });
    for (const operation of ["head", "write", "rename", "remove"] as const)
      cluster.store("/runs").inject({ operation, fault: { kind: "delay", durationMs: 3 } });
    const path = "/runs/latest" as Path;
    const context = { client: () => writer, signal: t.signal } as Context;
    await createLink(context, "step-0", path, { replace: true });
    for (let step = 1; step <= 5; step++) {
      const link = { isReplaced: false };
      const replacing = createLink(context, `step-${step}`, path, { replace: true }).finally(
        () => (link.isReplaced = true),
      );
      const seen = new Set([`step-${step - 1}`]);
      const look = () => reader.stat(path).then(({ linkTarget }) => String(linkTarget), String);
      while (!link.isReplaced) seen.add(await look());
      await replacing;
      seen.add(await look());
      assert.deepEqual([...seen], [`step-${step - 1}`, `step-${step}`]);
    }
  });
}

test("a mount with a link is unmounted only by force, and one without needs none", async (t) => {
  const cluster = await MemoryCluster.start({ mounts: ["/runs", "/other"] });
  t.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  for (const mount of ["/runs", "/other"]) await client.write(`${mount}/7/step-1`, Buffer.from("x"));
  await client.symlink("step-1", "/runs/7/latest");
  await assert.rejects(client.unmount("/runs"), { code: "not-empty", message: /such as \/runs\/7\/latest/ });
  assert.equal((await client.stat("/runs/7/latest")).linkTarget, "step-1");
  await client.unmount("/other");
  await client.unmount("/runs", { force: true });
  assert.deepEqual(await client.mounts(), []);
});
