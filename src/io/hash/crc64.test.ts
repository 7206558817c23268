import assert from "node:assert/strict";
import { test } from "node:test";
import { createCRC64 } from "hash-wasm";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import { Crc64Nvme } from "./crc64.ts";

test("CRC-64/NVME agrees with its published vector, in pieces, and beside other streams", () => {
  const [one, other] = [new Crc64Nvme(), new Crc64Nvme()];
  for (const piece of ["12", "", "3456", "789"]) {
    one.update(Buffer.from(piece));
    other.update(Buffer.from("x"));
    one.hex();
  }
  assert.equal(one.hex(), "ae8b14860a799888");
  assert.equal(one.hex(), "ae8b14860a799888");
  assert.notEqual(other.hex(), one.hex());
});

test("the folded CRC-64 equals a table-driven one for any split of the input, also in shared memory", async (t) => {
  const seed = testSeed();
  t.diagnostic(`seed ${seed}`);
  const random = new Random(seed);
  const table = await createCRC64("9a6c9329ac4bc9b5");
  const bytes = new Uint8Array(new SharedArrayBuffer(4_000_000));
  bytes.set(random.bytes(bytes.length));
  // Around the width of the CRC, the shortest input that is folded, and the ends of pieces.
  const edges = [0, 12_832 - 20, 262_144 - 20, 524_288 + 12_832 - 20];
  for (let stream = 0; stream < 60; stream++) {
    const crc = new Crc64Nvme();
    table.init();
    for (let at = stream, piece = 0; piece < 6; piece++) {
      const draw = Buffer.from(random.bytes(4)).readUInt32LE();
      const length = (edges[draw % 5] ?? (draw >>> 12) % 100_000) + ((draw >>> 4) % 40);
      crc.update(bytes.subarray(at, at + length));
      table.update(bytes.subarray(at, at + length));
      at += length;
    }
    assert.equal(crc.hex(), table.digest("hex"), `seed ${seed}, stream ${stream}`);
  }
});
