import assert from "node:assert/strict";
import { test } from "node:test";
import { formatAddress, normaliseAddress, parseAddress, parseAddressSetting } from "./address.ts";

const wellFormed = ["h1:7070", "localhost:0", "10.0.0.1:1", "[::1]:7070"];
const malformed = ["", "h1", "h1:", "::1:7070", "h1:70700", "h1:99999", "a b:1", "a:b:1", "[h1:80"];

test("addresses are read and written with IPv6 in brackets", () => {
  for (const text of wellFormed) {
    assert.equal(formatAddress(parseAddress(text)), text);
    assert.equal(formatAddress(parseAddressSetting(text)), text);
    assert.equal(normaliseAddress(text), text);
  }
  assert.deepEqual(parseAddress("[::1]:80"), { host: "::1", port: 80 });
});

test("an invalid address is refused", () => {
  for (const text of malformed) {
    assert.throws(() => parseAddress(text), { code: "invalid" }, text);
    assert.throws(() => parseAddressSetting(text), { code: "invalid" }, text);
    assert.equal(normaliseAddress(text), undefined);
  }
  assert.throws(() => parseAddressSetting(7), { code: "invalid" });
});

test("a bare port means all interfaces in a setting, and is invalid elsewhere", () => {
  assert.deepEqual(parseAddressSetting(":7070"), { host: "0.0.0.0", port: 7070 });
  assert.throws(() => parseAddress(":7070"), { code: "invalid" });
});
