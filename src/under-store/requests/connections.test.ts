import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { OptionReader } from "../options.ts";
import { requestsMaxOf } from "./connections.ts";

test("by default a store takes a worker's reads and the reserve of its starts", () => {
  const limitOf = (readsMax: number, given = {}): number =>
    requestsMaxOf(
      new OptionReader("s3", { requestsMax: "count" }, given, { environment: {}, disk: new NodeDisk(), readsMax }),
    );
  assert.deepEqual(
    [0, 32, 128, 1024].map((readsMax) => limitOf(readsMax)),
    [64, 64, 256, 1024],
  );
  assert.equal(limitOf(128, { requestsMax: "8" }), 8);
});
