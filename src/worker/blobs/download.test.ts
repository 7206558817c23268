import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { MiB } from "../../base/units.ts";
import type { BlobRequest } from "../../rpc/blob-owners.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { BlobRead } from "../../under-store/under-store.ts";
import { downloader } from "./download.ts";
import type { RangeDependencies } from "./stored-range.ts";

test("a later download gets its share of the range buffers", async ({ signal }) => {
  const open: string[] = [];
  let mostOfLater = 0;
  const readBlob = async ({ sha256 }: BlobRequest["blob"], { length, onChunk }: BlobRead): Promise<void> => {
    open.push(sha256);
    mostOfLater = Math.max(mostOfLater, open.filter((each) => each === "later").length);
    await setImmediate();
    await onChunk(new Uint8Array(length));
    open.splice(open.indexOf(sha256), 1);
  };
  const share = { layerReads: 0, takesLayerRead: true, want: () => {}, budget: () => ({ limitRate: () => {} }) };
  const dependencies = {
    clock: new ManualClock(),
    stores: { get: async () => ({ readBlob }), locationOf: () => "" },
    origins: { of: () => share },
    allowances: { enter: async () => {} },
    egress: { begin: async () => () => {}, moved: () => {} },
    onBytes: () => {},
  } as unknown as RangeDependencies;
  const download = downloader(dependencies, 4 * MiB);
  const run = (sha256: string, sizeBytes: number): Promise<void> =>
    download(
      { blob: { sha256, sizeBytes } } as BlobRequest,
      { receivedBytes: 0, position: 0, problem: undefined },
      async () => {},
      signal,
    );
  const first = run("first", 32 * MiB);
  while (open.length < 4) await setImmediate();
  await Promise.all([first, run("later", 6 * MiB)]);
  assert.equal(mostOfLater, 2);
});
