import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { closeSync, mkdtempSync, openSync, readdirSync, renameSync, rmSync, writeFileSync, writeSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { KiB, MiB } from "../../base/units.ts";
import { IoThreads } from "../io-threads.ts";
import { digestHex, xxh64Hex } from "./hash.ts";
import { endSha256, type ScanRequest, scanBlocks } from "./scan-blocks.ts";

const sizeBytes = 9 * MiB + 123;

function openFile(t: TestContext): { readonly path: string; readonly descriptor: number; readonly bytes: Buffer } {
  const directory = mkdtempSync(join(tmpdir(), "headpond-scan-"));
  const [path, bytes] = [join(directory, "data"), randomBytes(sizeBytes)];
  writeFileSync(path, bytes);
  const descriptor = openSync(path, "r+");
  t.after(() => {
    closeSync(descriptor);
    rmSync(directory, { recursive: true });
  });
  return { path, descriptor, bytes };
}

async function scan(request: ScanRequest): Promise<string[]> {
  const blocks = await IoThreads.none.run(scanBlocks, request);
  return blocks.map(({ checksum }) => Buffer.from(checksum).toString("hex"));
}

function checksumsOf(bytes: Buffer, blockBytes: number): string[] {
  const length = Math.ceil(bytes.length / blockBytes);
  return Array.from({ length }, (_, i) => xxh64Hex(bytes.subarray(i * blockBytes, (i + 1) * blockBytes)));
}

for (const bypassesCache of [true, false]) {
  const way = bypassesCache ? "a direct scan" : "a scan through the page cache";

  test(`${way} hashes every byte, for any block size and beside other scans`, async (t) => {
    const { descriptor, bytes } = openFile(t);
    const openFiles = (): number => readdirSync("/proc/self/fd").length;
    const check = async (blockBytes: number): Promise<void> => {
      const sha256 = `blocks of ${blockBytes}`;
      const request = { descriptor, position: 0, lengthBytes: sizeBytes, blockBytes, bypassesCache, sha256 };
      assert.deepEqual(await scan(request), checksumsOf(bytes, blockBytes), sha256);
      assert.equal(await IoThreads.none.run(endSha256, sha256), digestHex("sha256", bytes), sha256);
    };
    const blockSizes = [4 * MiB, 8 * MiB, 64 * KiB, MiB, 100_001];
    for (const blockBytes of blockSizes) await check(blockBytes);
    const before = openFiles();
    await Promise.all(blockSizes.map(check));
    assert.equal(openFiles(), before);
  });

  test(`${way} sees an unsynced change of the open file, and not a file that has taken its name`, async (t) => {
    const { path, descriptor, bytes } = openFile(t);
    const request = {
      descriptor,
      position: 4 * MiB,
      lengthBytes: sizeBytes - 4 * MiB,
      blockBytes: 4 * MiB,
      bypassesCache,
    };
    await scan(request);
    writeFileSync(`${path}.new`, bytes);
    renameSync(`${path}.new`, path);
    for (const at of [5 * MiB, sizeBytes - 1]) {
      bytes.writeUInt8(bytes.readUInt8(at) ^ 1, at);
      writeSync(descriptor, bytes, at, 1, at);
    }
    assert.deepEqual(await scan(request), checksumsOf(bytes, 4 * MiB).slice(1));
  });

  test(`${way} returns no checksum for a block that a truncated file has in part`, async (t) => {
    const { descriptor, bytes } = openFile(t);
    const request = { descriptor, position: 0, lengthBytes: 12 * MiB, blockBytes: 4 * MiB, bypassesCache };
    assert.deepEqual(await scan(request), checksumsOf(bytes, 4 * MiB).slice(0, 2));
  });
}
