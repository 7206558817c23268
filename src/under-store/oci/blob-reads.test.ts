import assert from "node:assert/strict";
import { test } from "node:test";
import { BlobReads } from "./blob-reads.ts";

test("a download and a file's reader try one range between them if the registry ignores ranges", async () => {
  const blob = { sha256: "a".repeat(64), sizeBytes: 100, compression: "none" } as const;
  let requests = 0;
  const readBlob = async (_name: string, _read: object, onWhole: (lengthBytes: number) => number): Promise<void> => {
    requests++;
    onWhole(await Promise.resolve(blob.sizeBytes));
  };
  const reads = new BlobReads({ client: { readBlob }, clock: { monotonicMs: () => 0 }, verifyTar: false } as never);
  const range = { position: 0, length: 10, onChunk: () => {} };
  await Promise.all([
    assert.rejects(reads.readBlob(blob, range as never), { code: "unsupported" }),
    reads.readFile("model.bin", { ...range, etag: blob.sha256, inOrder: async () => {} }),
  ]);
  assert.equal(requests, 1);
});
