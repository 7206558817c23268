/** Reads through a FUSE mount while one transfer from the origin has a flipped bit. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { open, readFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage, until } from "../../testing/fuse/mount-stage.ts";
import { BucketOrigin } from "../../testing/integrity/bucket-origin.ts";

const flippedAt = 1000;

test("damaged bytes do not outlive a digest mismatch", { skip: whyNoFuse(), timeout: 300_000 }, (t) =>
  MountStage.with(1, {}, async (stage) => {
    const { client, namespace } = stage;
    await using origin = await BucketOrigin.start();
    const bytes = randomBytes(12 * MiB);
    await client.mount("/s3", "s3://bucket", { options: origin.mountOptions });
    await client.mount("/strict", "s3://strict", { options: { ...origin.mountOptions, verify: "before-read" } });
    const { directory } = await stage.mount("/", "-o", "live,passthrough=off,prefetch=off");
    /** Stores a new file, whose first transfer is damaged. Returns its path in the mount. */
    const damagedOnce = (name: string, bucket = "bucket"): string => {
      // Equal files would share one cached copy.
      randomBytes(8).copy(bytes);
      origin.put(`${bucket}/${name}`, Buffer.from(bytes));
      origin.onBody = (body, position) => {
        if (position > 0) return body;
        origin.onBody = (same) => same;
        return Buffer.from(body).fill(~(body[flippedAt] ?? 0), flippedAt, flippedAt + 1);
      };
      return namespace.path(join(directory, bucket === "bucket" ? "s3" : bucket, name));
    };
    const repair = async (name: string) => (await client.load(`/s3/${name}`)).done();
    const byteOf = async (file: Awaited<ReturnType<typeof open>>): Promise<number | undefined> =>
      (await file.read(Buffer.alloc(1), 0, 1, flippedAt)).buffer[0];

    await t.test("a handle that got them fails, and a new open beside it is right", async () => {
      const path = damagedOnce("open");
      await using old = await open(path);
      await assert.rejects(old.readFile(), { code: "EIO" });
      assert.ok((await readFile(path)).equals(bytes));
      await until("its pages are discarded", async () => (await byteOf(old).catch(() => "failed")) === "failed");
    });

    await t.test("pages of a file that was closed before the mismatch are discarded", async () => {
      const path = damagedOnce("closed");
      {
        await using file = await open(path);
        assert.notEqual(await byteOf(file), bytes[flippedAt]);
      }
      await until("it is closed", async () => (await stage.metric("open_files")) === 0);
      await repair("closed");
      assert.ok((await readFile(path)).equals(bytes));
    });

    await t.test("an SDK handle that got them fails until it has read the whole file again", async () => {
      damagedOnce("sdk");
      await using file = await client.open("/s3/sdk");
      await file.read({ position: flippedAt, length: 1 });
      await repair("sdk");
      await assert.rejects(file.read({ position: 5 * MiB, length: 1 }), { code: "corrupt", message: /open the file/ });
      assert.ok((await buffer(file.stream())).equals(bytes));
      assert.deepEqual([...(await file.read({ position: flippedAt, length: 1 }))], [bytes[flippedAt]]);
    });

    await t.test("with verify=before-read, the first byte is right", async () => {
      await using file = await open(damagedOnce("first", "strict"));
      assert.equal(await byteOf(file), bytes[flippedAt]);
    });
  }),
);
