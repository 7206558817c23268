import assert from "node:assert/strict";
import { test } from "node:test";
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
