import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { HttpClient } from "../../io/http/client.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { HeadpondContents, type HeadpondContentsParts } from "./contents.ts";

test("headpond contents: a block that disappears midway resumes with the checksum of the whole block", async () => {
  const clock = new NodeClock();
  const http = new HttpClient({ clock });
  const path = parsePath("/a");
  const file = { path, sizeBytes: 4, blockSizeBytes: 4, etag: "e" };
  let streams = 0;
  let checksums = 0;
  const asked: unknown[] = [];
  let versions = 0;
  const client = {
    location: async () => ({
      file: { ...file, id: `1-${++versions}` },
      holders: [{ worker: { id: "w" }, complete: true, bytes: 4 }],
    }),
    openVersion: () => ({
      async *borrowedStream() {
        streams++;
        yield new Uint8Array(2);
      },
    }),
  } as unknown as HeadpondContentsParts["client"];
  const blocks: HeadpondContentsParts["blocks"] = {
    readRange: () => assert.fail("no address relays"),
    read: async ({ from, length, onChunk }) => {
      asked.push([from, length]);
      await onChunk(new Uint8Array(2));
      if (from > 0) return new Uint8Array(8);
      throw new HeadpondError("compacted", "gone");
    },
  };
  const remote = { relayAddress: async () => undefined, async *openStream() {} };
  const contents = new HeadpondContents({ client, remote, blocks, http, clock, requestTimeoutMs: 1000 });
  try {
    const options = { position: 0, length: 4, etag: "e", onChunk: () => {}, onChecksum: () => void checksums++ };
    await contents.read(path, options);
    assert.deepEqual(asked, [
      [0, 4],
      [2, 2],
    ]);
    assert.deepEqual([streams, checksums], [0, 1]);
  } finally {
    await http.close();
  }
});
