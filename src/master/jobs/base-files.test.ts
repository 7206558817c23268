import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { u64 } from "../../testing/fixtures/weight-files.ts";
import { testSeed } from "../../testing/seed.ts";
import { type ModelFiles, matchBaseFiles } from "./base-files.ts";
import { modelRatio, safetensorsRatio } from "./compression-ratio.ts";

const index = "model.safetensors.index.json";
const shard = (number: number, count: number): string => `model-${number}-of-${count}.safetensors`;
const shards = (count: number): string[] => Array.from({ length: count }, (_, i) => shard(i + 1, count));

function model(path: string, names: readonly string[], parsedIndex?: unknown): ModelFiles {
  const files = names.map(
    (name) => ({ id: `${path}/${name}`, path: `${path}/${name}`, sizeBytes: 100 }) as FileDescriptor,
  );
  return { path: path as Path, files, indexes: new Map(parsedIndex === undefined ? [] : [[index, parsedIndex]]) };
}

function matched(next: ModelFiles, base: ModelFiles): Record<string, string[]> {
  const name = ({ path }: FileDescriptor): string => path.split("/").slice(2).join("/");
  return Object.fromEntries(Array.from(matchBaseFiles(next, base), ([file, bases]) => [name(file), bases.map(name)]));
}

test("the indexes name the base files with the most tensors in common, wherever they lie", () => {
  const next = model("/v2", shards(2), {
    weight_map: { a: shard(1, 2), b: shard(1, 2), c: shard(1, 2), d: shard(2, 2) },
  });
  const base = model("/v1", shards(3), {
    weight_map: { a: shard(2, 3), b: shard(3, 3), c: shard(3, 3), d: shard(1, 3) },
  });
  assert.deepEqual(matched(next, base), { [shard(1, 2)]: [shard(3, 3), shard(2, 3)], [shard(2, 2)]: [shard(1, 3)] });
});

test("without indexes, shards match by their position, and components by their names", () => {
  assert.deepEqual(matched(model("/v2", shards(2)), model("/v1", ["other.safetensors"])), {
    [shard(1, 2)]: ["other.safetensors"],
    [shard(2, 2)]: ["other.safetensors"],
  });
  assert.deepEqual(matched(model("/v2", shards(12)), model("/v1", shards(12)))[shard(10, 12)], [shard(10, 12)]);
  assert.equal(matched(model("/v2", ["model.safetensors"]), model("/v1", shards(9)))["model.safetensors"]?.length, 4);
  const components = ["unet/model.safetensors", "vae/model.safetensors", "config.json"];
  assert.deepEqual(matched(model("/v2", [...components, "new/model.safetensors"]), model("/v1", components)), {
    "unet/model.safetensors": ["unet/model.safetensors"],
    "vae/model.safetensors": ["vae/model.safetensors"],
  });
});

test("a malformed index falls back to names, and a malformed header predicts a ratio within bounds", async () => {
  const headers = fc.dictionary(
    fc.string(),
    fc.oneof(fc.jsonValue(), fc.record({ dtype: fc.constant("BF16"), data_offsets: fc.array(fc.double()) })),
  );
  const property = fc.property(fc.jsonValue(), headers, async (weightMap, header) => {
    const [next, base] = [model("/v2", shards(1), { weight_map: weightMap }), model("/v1", shards(1), weightMap)];
    assert.deepEqual(matched(next, base), { [shard(1, 1)]: [shard(1, 1)] });
    const json = Buffer.from(JSON.stringify(header));
    const file = Buffer.concat([u64(json.length), json]);
    const ratio = await safetensorsRatio(file.length, async (at, length) => file.subarray(at, at + length));
    assert.ok(ratio >= 0.67 && ratio <= 1, String(ratio));
  });
  await fc.assert(property, { seed: testSeed(1), numRuns: 100 });
});

test("weights whose header is too large or was not read are still expected to shrink", async () => {
  const sizeBytes = 1e9;
  const start = Buffer.concat([u64(5e6), Buffer.from("{")]);
  assert.equal(await safetensorsRatio(sizeBytes, async () => start), 0.85);
  assert.equal(modelRatio([{ path: "/m/model.safetensors" as Path, sizeBytes }], undefined), 0.85);
});
