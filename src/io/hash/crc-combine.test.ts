import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { CombinedCrc } from "./crc-combine.ts";
import { Crc32c, portableCrc32c } from "./crc32c.ts";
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

test("both implementations of CRC-32C agree with the published vector and each other, also on shared memory", async () => {
  assert.equal(portableCrc32c(Buffer.from("123456789"), 0), 0xe3069283);
  await fc.assert(
    fc.property(pieces, (all) => {
      const crc = new Crc32c();
      for (const piece of all) {
        const shared = new Uint8Array(new SharedArrayBuffer(piece.length + 3), 3);
        shared.set(piece);
        crc.update(shared);
      }
      const portable = all.reduce((previous, piece) => portableCrc32c(piece, previous), 0);
      assert.equal(Number.parseInt(crc.hex(), 16), portable);
    }),
    { seed: testSeed(34) },
  );
});
