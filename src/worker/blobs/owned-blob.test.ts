import assert from "node:assert/strict";
import { test } from "node:test";
import { zstdCompressSync } from "node:zlib";
import type { MountId } from "../../base/ids.ts";
import { parsePath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { OwnedBlob } from "./owned-blob.ts";

const segmentBytes = 2 ** 22;

test("unpacking counts as progress while nothing is downloaded", async (context) => {
  const stored = zstdCompressSync(Buffer.alloc(2 * segmentBytes));
  const storing = Promise.withResolvers<void>();
  const disk = Promise.withResolvers<undefined>();
  const owned = new OwnedBlob({
    clock: new NodeClock(),
    scratch: {
      blockSizeBytes: segmentBytes,
      offer: async () => {},
      store: () => {
        storing.resolve();
        return disk.promise;
      },
    },
    download: (_request, _progress, onChunk) => onChunk(stored),
    onPassEnded: () => {},
  });
  const blob = { sha256: digestHex("sha256", stored), sizeBytes: stored.length, compression: "zstd" } as const;
  const ask = () => owned.answer({ mountId: 1 as MountId, path: parsePath("/m"), blob, index: {} }, context.signal);
  await Promise.all([ask(), storing.promise]);
  const answer = await ask();
  disk.resolve(undefined);
  await owned.close();
  assert.deepEqual(answer, { kind: "wait", receivedBytes: segmentBytes, position: 0 });
});
