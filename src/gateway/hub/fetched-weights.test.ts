import assert from "node:assert/strict";
import { test } from "node:test";
import { GiB, MiB } from "../../base/units.ts";
import { isReplaceable, weightsToLease } from "./fetched-weights.ts";

const filesOf = (sizes: Record<string, number>) =>
  Object.entries(sizes).map(([path, sizeBytes]) => ({ path, file: { sizeBytes } }));

test("an adapter is leased whole from its first file on, and a model's configuration leases nothing", () => {
  const files = filesOf({ "adapter_config.json": 1, "adapter_model.safetensors": 200 * MiB, "config.json": 1 });
  assert.deepEqual(weightsToLease(files, "adapter_config.json", false), {});
  assert.equal(weightsToLease(files, "config.json", true), undefined);
});

test("of a large repository only the requested weights are leased, and a test for a huge file loads nothing", () => {
  const files = filesOf({ "a.gguf": GiB, "b-00001-of-00002.gguf": 2 * GiB, "b-00002-of-00002.gguf": GiB });
  assert.deepEqual(weightsToLease(files, "a.gguf", false), { selection: { include: ["a.gguf"] } });
  assert.equal(weightsToLease(files, "b-00002-of-00002.gguf", false), undefined);
  assert.deepEqual(weightsToLease(files, "b-00002-of-00002.gguf", true), {
    selection: { include: ["b-?????-of-00002.gguf"] },
  });
});

test("only an adapter that its store can deliver again may leave the cache", () => {
  const files = filesOf({ "adapter_config.json": 1 });
  const version = { repository: "/models/a/b", path: "/models/a/b/v1" };
  assert.ok(isReplaceable(version, files));
  assert.ok(!isReplaceable({ ...version, path: "/models/a/b" }, files));
  assert.ok(!isReplaceable(version, filesOf({ "config.json": 1 })));
});
