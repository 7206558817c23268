import assert from "node:assert/strict";
import { test } from "node:test";
import { compareEvidence, type Evidence, haveSameBytes, provenSha256 } from "./content-evidence.ts";

const entry = { sizeBytes: 9, sha256: "published" };

function object(etag: string, crc?: string, identity = {}): Evidence {
  const digest = crc === undefined ? {} : ({ digest: { algorithm: "crc32c", value: crc } } as const);
  return { file: { sizeBytes: 9, etag, ...digest }, entry: { ...entry, ...identity } };
}

test("an entry applies only to the object that it names, or to one with the same checksum", () => {
  const identity = { etag: "e1", storeDigest: "crc32c:aa" };
  assert.equal(provenSha256(object("e1", undefined, identity)), "published");
  assert.equal(provenSha256(object("e2", "aa", identity)), "published");
  for (const stale of [object("e2", undefined, identity), object("e1", "bb", identity), object("e1", "aa")])
    assert.equal(provenSha256(stale), undefined);
});

test("entries that name no object need the store to find the files equal", () => {
  const md5 = `"${"ab".repeat(16)}-3"`;
  assert.ok(haveSameBytes(object(md5), object(md5)));
  assert.ok(haveSameBytes(object("e1", "aa"), object("e2", "aa")));
  assert.ok(!haveSameBytes(object(md5, "aa"), object(md5, "bb")));
  assert.ok(!haveSameBytes(object("e1", "aa"), object("e2", "aa", { sha256: "other" })));
  assert.ok(!haveSameBytes(object(md5), object(md5.replace("ab", "cd"))));
  for (const weak of ['"6776-9"', `"${"0".repeat(32)}-1"`]) assert.ok(!haveSameBytes(object(weak), object(weak)), weak);
});

test("equal ETags prove equal bytes only if they are checksums", () => {
  const md5 = `"${"ab".repeat(16)}-3"`;
  assert.equal(compareEvidence(object(md5), object(md5)), true);
  assert.equal(compareEvidence(object(md5, "aa"), object(md5, "bb")), false);
  for (const weak of ['"6776-9"', '"0x8DC1"', `"${"0".repeat(32)}-1"`]) {
    assert.equal(compareEvidence(object(weak), object(weak)), undefined, weak);
    assert.equal(compareEvidence(object(weak), object(weak, undefined, { sha256: "other" })), false, weak);
  }
});
