import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { gzipSync, zstdCompressSync } from "node:zlib";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { decompressed } from "./decompress.ts";

const parts = ["one", "two".repeat(500_000), "three"];
const skippableFrame = Buffer.from("502a4d18020000000102", "hex");
const samples = {
  gzip: Buffer.concat([...parts.map((part) => gzipSync(part)), Buffer.alloc(100)]),
  zstd: Buffer.concat(parts.flatMap((part) => [zstdCompressSync(part), skippableFrame])),
};

async function decode(compression: "gzip" | "zstd" | "none", bytes: Buffer, step: number): Promise<Buffer> {
  const chunks = decompressed(compression, async (write) => {
    for (let at = 0; at < bytes.length; at += step) await write(bytes.subarray(at, at + step));
  });
  const copies: Uint8Array[] = [];
  for await (const chunk of chunks) copies.push(new Uint8Array(chunk));
  return Buffer.concat(copies);
}

test("freeing chunks damages neither the input nor later output", async () => {
  const bytes = Buffer.from(new Random(1).bytes(3 * MiB));
  const stored = { none: bytes, gzip: gzipSync(bytes, { level: 0 }), zstd: zstdCompressSync(bytes) };
  for (const compression of ["none", "gzip", "zstd"] as const) {
    for (const step of [70_001, MiB, 4 * MiB])
      assert.ok((await decode(compression, stored[compression], step)).equals(bytes), `${compression}, ${step}`);
  }
  assert.equal(bytes.length, 3 * MiB);
});

for (const compression of ["gzip", "zstd"] as const) {
  test(`all frames of ${compression} are read, wherever the chunks end`, async () => {
    for (const step of [1, 7, 100_000])
      assert.ok(String(await decode(compression, samples[compression], step)) === parts.join(""), `chunks of ${step}`);
  });

  test(`bytes that are not ${compression} are corrupt, and the source's own error is passed on`, async () => {
    await assert.rejects(decode(compression, Buffer.from("plain text, and more of it"), 10), { code: "corrupt" });
    await assert.rejects(buffer(decompressed(compression, () => Promise.reject(new Error("cut")))), /cut/);
  });
}
