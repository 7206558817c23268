import assert from "node:assert/strict";
import { test } from "node:test";
import { pack, Receiver } from "./wrapped-key.ts";

test("only its recipient can unwrap a wrapped key", () => {
  const [receiver, other] = [new Receiver(), new Receiver()];
  const wrapped = pack("geheim ☃", receiver.address);
  assert.equal(receiver.unpack(wrapped), "geheim ☃");
  assert.notEqual(pack("geheim ☃", receiver.address), wrapped);
  for (const wrong of [wrapped.slice(0, -2), "", ".", `${other.address}.${wrapped.split(".")[1]}`]) {
    assert.throws(() => receiver.unpack(wrong), { code: "invalid" });
  }
  assert.throws(() => other.unpack(wrapped), { code: "invalid", message: /another receiver/ });
});

test("an invalid recipient is refused", () => {
  for (const address of ["", "x", "A".repeat(43)]) assert.throws(() => pack("a", address), { code: "invalid" });
});
