import assert from "node:assert/strict";
import { test } from "node:test";
import { pack, Receiver } from "./wrapped-key.ts";

test("only its recipient can unwrap a wrapped key", () => {
  const [receiver, other] = [new Receiver(), new Receiver()];
  const parcel = pack("geheim ☃", receiver.address);
  assert.equal(receiver.unpack(parcel), "geheim ☃");
  assert.notEqual(pack("geheim ☃", receiver.address), parcel);
  for (const wrong of [parcel.slice(0, -2), "", ".", `${other.address}.${parcel.split(".")[1]}`]) {
    assert.throws(() => receiver.unpack(wrong), { code: "invalid" });
  }
  assert.throws(() => other.unpack(parcel), { code: "invalid", message: /another receiver/ });
});

test("an invalid recipient is refused", () => {
  for (const address of ["", "x", "A".repeat(43)]) assert.throws(() => pack("a", address), { code: "invalid" });
});
