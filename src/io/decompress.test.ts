import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { gzipSync, zstdCompressSync } from "node:zlib";
import { decompressed } from "./decompress.ts";

const parts = ["one", "two".repeat(500_000), "three"];
const skippableFrame = Buffer.from("502a4d18020000000102", "hex");
const samples = {
  gzip: Buffer.concat([...parts.map((part) => gzipSync(part)), Buffer.alloc(100)]),
  zstd: Buffer.concat(parts.flatMap((part) => [zstdCompressSync(part), skippableFrame])),
};

function decode(compression: "gzip" | "zstd", bytes: Buffer, step: number): Promise<Buffer> {
  return buffer(
    decompressed(compression, async (write) => {
      for (let at = 0; at < bytes.length; at += step) await write(bytes.subarray(at, at + step));
    }),
  );
}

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
