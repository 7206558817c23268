import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { crc32, digestHex } from "../../io/hash/hash.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { isShared } from "../../io/system/shared-buffers.ts";
import { PartUploads } from "../../under-store/object/part-uploads.ts";
import { BodyHashing } from "./hashed-body.ts";

test("an I/O thread hashes and splits a body, frees its buffers, and fails it by ending", async (context) => {
  const [clock, random] = [new NodeClock(), new Random(1)];
  const threads = await IoThreads.open({ countMax: 1, logger: silentLogger });
  context.after(() => threads.close());
  const bytes = random.bytes(13 * MiB + 5);
  async function* source(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.length;) yield bytes.subarray(at, (at += Math.floor(random.float() * MiB)));
  }
  const hashing = new BodyHashing({ threads, clock, writesMax: 1 });
  for await (const _ of hashing.of(source(), bytes.length).chunks) break;

  const { chunks, sums } = hashing.of(source(), bytes.length);
  const uploads = new PartUploads({ clock, threads });
  await using body = uploads.split("key", { body: chunks }, 5 * MiB);
  const parts = await body.send(body.parts, async (part) => {
    assert.ok(isShared(part));
    assert.equal((await uploads.checksum("crc32", part)).readUInt32BE(), crc32(part));
    return Buffer.from(part);
  });
  assert.ok(Buffer.concat(parts).equals(bytes));
  assert.deepEqual(sums(), { sha256: digestHex("sha256", bytes), crc32: crc32(bytes) });

  await assert.rejects(async () => {
    for await (const _ of hashing.of(source(), bytes.length).chunks) await threads.close();
  }, /I\/O thread/);
});
