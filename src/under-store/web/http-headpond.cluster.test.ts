/** Another Headpond as an under store: its files port, as a mount `http://host:port/models/` reads it. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { startMemoryGateways } from "../../testing/memory/gateways.ts";
import { openUnderStore } from "../open.ts";

test("the files port of a Headpond is a store: its tree is listed, its files are read", async () => {
  const world = await startMemoryGateways({ workers: [{}] });
  const common = {
    environment: {},
    disk: new NodeDisk(),
    clock: new NodeClock(),
    logger: silentLogger,
    metrics: new Metrics(),
  };
  const store = await openUnderStore(`${world.files}/models/`, {}, common);
  try {
    world.cluster.put("/models/acme/tiny/config.json", "{}");
    world.cluster.put("/models/acme/tiny/a:b c.bin", "bytes");
    const { entries } = await store.list("acme/tiny");
    assert.deepEqual(
      entries.map((entry) => (entry.kind === "file" ? [entry.info.key, entry.info.sizeBytes] : entry.key)),
      [
        ["acme/tiny/a:b c.bin", 5],
        ["acme/tiny/config.json", 2],
      ],
    );
    assert.deepEqual((await store.list("")).entries, [{ kind: "directory", key: "acme" }]);
    assert.deepEqual(await store.head("acme/tiny"), { kind: "directory", key: "acme/tiny" });
    assert.equal(await store.head("acme/none"), undefined);
    const file = await store.head("acme/tiny/a:b c.bin");
    const { etag } = file?.kind === "file" ? file.info : assert.fail();
    const chunks: Uint8Array[] = [];
    const onChunk = (chunk: Uint8Array): void => void chunks.push(new Uint8Array(chunk));
    await store.read("acme/tiny/a:b c.bin", { position: 1, length: 3, etag, onChunk });
    assert.equal(Buffer.concat(chunks).toString(), "yte");
  } finally {
    await store.close();
    await world.close();
  }
});
