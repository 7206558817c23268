import assert from "node:assert/strict";
import { test } from "node:test";
import { blockCount } from "../../base/blocks.ts";
import { KiB } from "../../base/units.ts";
import { encodeManifest, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { TimeSlices } from "../state/time-slices.ts";
import { ManifestReader } from "./manifest-reader.ts";

test("the manifest of 1.5 TB in 300 files is read in small parts, once for all workers", async () => {
  const files = Array.from({ length: 300 }, (_, i) => {
    const checksums = Buffer.alloc(8 * blockCount(5e9, manifestBlockBytes), `${i}`);
    return { name: `model-${i}.safetensors`, sizeBytes: 5e9, sha256: "0".repeat(64), checksums };
  });
  const bytes = encodeManifest(files);
  const lengths: number[] = [];
  const read = async (_: unknown, position: number, length: number): Promise<Uint8Array> => {
    lengths.push(length);
    return bytes.subarray(position, position + length);
  };
  const slices = new TimeSlices({ clock: new NodeClock() });
  const reader = new ManifestReader({
    reader: { read },
    namespace: { isUsed: () => true },
    slices,
    logger: silentLogger,
    closing: new AbortController().signal,
  });
  const manifest = describeFile(1, bytes.length, manifestBlockBytes);
  const entries = await reader.entriesOf(manifest);
  assert.equal(lengths.length, 1);
  for (const { name, checksums } of files) {
    const ask = () => reader.checksumsOf(manifest, entries?.get(name) ?? assert.fail(name));
    assert.deepEqual([...(await Promise.all([ask(), ask()])), await ask()], [checksums, checksums, checksums]);
    assert.equal((await ask()).buffer.byteLength, checksums.length, "a cached part holds no more than its own bytes");
  }
  assert.ok(lengths.length <= 301 && Math.max(...lengths) <= 128 * KiB);
});
