import assert from "node:assert/strict";
import { test } from "node:test";
import { fileVersionId } from "../../base/ids.ts";
import { withCluster } from "../../testing/fixtures/workers.ts";

test("a version that a mount has kept through a restore is confirmed only if its id still names it", async () => {
  await withCluster(async (cluster) => {
    const { heldFiles } = await cluster.addWorker("w1");
    const { file } = cluster.addFile(1000);
    const reused = { ...file, etag: "of another file" };
    const unknown = { ...file, id: fileVersionId(file.inodeId, 9) };
    await heldFiles.confirm(file, "former");
    await assert.rejects(heldFiles.confirm(reused, "former"), { code: "compacted" });
    await assert.rejects(heldFiles.confirm(unknown, "former"), { code: "compacted" });
    await heldFiles.confirm(unknown, heldFiles.clusterId);
  });
});
