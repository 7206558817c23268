import assert from "node:assert/strict";
import { test } from "node:test";
import { blockCount } from "../../base/blocks.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import {
  encodeManifest,
  type ManifestFile,
  manifestBlockBytes,
  manifestEntries,
  parseBlockChecksums,
  parseManifestHeader,
  requireManifestFits,
} from "./version-manifest.ts";

const seed = testSeed();
const random = new Random(seed);
const below = (end: number): number => Buffer.from(random.bytes(4)).readUInt32LE() % end;

function fileOf(name: string, sizeBytes = below(3) * manifestBlockBytes + below(2)): ManifestFile {
  const checksums = Buffer.from(random.bytes(8 * blockCount(sizeBytes, manifestBlockBytes)));
  return { name, sizeBytes, sha256: Buffer.from(random.bytes(32)).toString("hex"), checksums };
}

function decode(bytes: Uint8Array): ManifestFile[] | undefined {
  const header = parseManifestHeader(bytes, bytes.length);
  return (
    header &&
    [...manifestEntries(bytes, header, bytes.length)].map((entry) => {
      const { name, sizeBytes, sha256, position, length } = entry;
      return {
        name,
        sizeBytes,
        sha256,
        checksums: parseBlockChecksums(bytes.subarray(position, position + length), entry),
      };
    })
  );
}

test(`a manifest gives back its files, and a damaged one never gives others (seed ${seed})`, () => {
  for (let round = 0; round < 500; round++) {
    const files = [".a", 'b "\n\\', "c/模型 😀"].slice(below(3)).map((name) => fileOf(name));
    const bytes = Buffer.from(encodeManifest(files.toReversed()));
    assert.deepEqual(decode(bytes), files);
    assert.throws(() => decode(bytes.subarray(0, below(bytes.length))), { code: "corrupt" });
    const at = below(bytes.length);
    bytes.writeUInt8(bytes.readUInt8(at) ^ (1 << below(8)), at);
    try {
      assert.deepEqual(decode(bytes) ?? files, files);
    } catch (error) {
      assert.partialDeepStrictEqual({ ...(error as object) }, { code: "corrupt" });
    }
  }
});

test("version 1 of the format stays readable, and a later one is not parsed", () => {
  const stored = `{"format":"headpond-manifest","version":1,"indexBytes":127,"indexCrc32":458687718}
{"name":"a","sizeBytes":1,"sha256":"0000000000000000000000000000000000000000000000000000000000000000","blocksCrc32":684183982}
"0123456789abcdef"
`;
  const checksums = Buffer.from("0123456789abcdef", "hex");
  assert.deepEqual(decode(Buffer.from(stored)), [{ name: "a", sizeBytes: 1, sha256: "0".repeat(64), checksums }]);
  assert.equal(decode(Buffer.from('{"format":"headpond-manifest","version":2}\n')), undefined);
});

test("names outside the version and manifests beyond the limit are refused", () => {
  for (const name of ["", "/a", "../a", "a//b", "a/."])
    assert.throws(() => decode(encodeManifest([fileOf(name)])), /not valid/);
  assert.throws(() => parseManifestHeader(encodeManifest([]), 2 ** 30), /size limit/);
  requireManifestFits([{ name: "a", sizeBytes: 30e12 }]);
  assert.throws(() => requireManifestFits([{ name: "a", sizeBytes: 40e12 }]), /--exclude/);
});
