import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { CombinedCrc } from "./crc-combine.ts";
import { Crc32c } from "./crc32c.ts";
import { streamingDigest } from "./streaming-digest.ts";

const pieces = fc.array(fc.uint8Array({ maxLength: 300, size: "max" }), { maxLength: 6 });

test("the combined CRCs of pieces equal the CRC of the whole", async () => {
  const algorithms = fc.constantFrom("crc32" as const, "crc32c" as const, "crc64nvme" as const);
  await fc.assert(
    fc.property(algorithms, pieces, (algorithm, all) => {
      const [whole, combined] = [streamingDigest(algorithm), new CombinedCrc(algorithm)];
      for (const piece of all) {
        const alone = streamingDigest(algorithm);
        alone.update(piece);
        whole.update(piece);
        combined.append(alone.hex(), piece.length);
      }
      assert.equal(combined.hex(), whole.hex());
    }),
    { seed: testSeed(34) },
  );
});

test("CRC-32C gives the published check value, also in pieces of shared memory", () => {
  const shared = new Uint8Array(new SharedArrayBuffer(12), 3);
  shared.set(Buffer.from("123456789"));
  const crc = new Crc32c();
  for (const piece of [shared.subarray(0, 4), new Uint8Array(), shared.subarray(4)]) crc.update(piece);
  assert.equal(crc.hex(), "e3069283");
});
