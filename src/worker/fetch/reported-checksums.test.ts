/** An under store that knows the checksums of blocks, as another cluster does: they are compared. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { xxh64 } from "../../io/hash/hash.ts";
import { testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";

test("a block that does not match its store's checksum is read again, and none of it is served", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(3 * testBlockBytes + 5);
    const read = cluster.origin.read.bind(cluster.origin);
    let damaged = 0;
    cluster.origin.read = async (key, options) => {
      const { position, length, onChunk, onChecksum } = options;
      const isFirst = position === testBlockBytes && damaged++ === 0;
      await read(key, {
        ...options,
        onChunk: (chunk) => onChunk(isFirst ? Uint8Array.from(chunk, (byte) => byte ^ 1) : chunk),
      });
      const end = position + length;
      const begin = Math.floor((end - 1) / testBlockBytes) * testBlockBytes;
      onChecksum?.({ position: begin, length: end - begin, xxh64: xxh64(bytes.subarray(begin, end)) });
    };
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.equal(damaged, 2);
  });
});
