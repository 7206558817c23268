import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { SourceFile } from "../io/disk/source-file.ts";
import { clusterWithClient, localModel, weights } from "../testing/fixtures/published.ts";

test("the calling thread reads no large file of a version, whose manifest still matches it", async (context) => {
  const { client, stored, load } = await clusterWithClient(context);
  const { directory, save } = localModel(context);
  const large = Buffer.alloc(64 * MiB + 1, weights);
  save("model.onnx", large);
  const { mock } = context.mock.method(SourceFile.prototype, "chunks");
  let bytesDone = 0;
  const { path, bytes } = await client.publish(directory, "acme/chat", { onProgress: (now) => ({ bytesDone } = now) });
  assert.deepEqual(
    mock.calls.map((call) => (call.this as SourceFile).sizeBytes).sort((a, b) => a - b),
    [2, 3],
  );
  assert.ok(bytesDone === bytes && stored("model.onnx").equals(large));
  await client.free(path);
  assert.equal((await load()).state, "succeeded");
  assert.equal((await client.resolveModel("acme/chat")).warning, undefined);
});
