import assert from "node:assert/strict";
import { test } from "node:test";
import { indexesAmong, leftoverBeside, missingFromIndex, missingShard } from "./uploads.ts";

const shards = [1, 2, 3].map((n) => `model-0000${n}-of-00003.safetensors`);

test("shard names give the number of shards", () => {
  assert.equal(missingShard(["config.json", ...shards]), undefined);
  assert.match(missingShard(shards.slice(1)) ?? "", /2 of the 3 files of model.safetensors/);
  assert.match(missingShard(["unet/a-1-of-2.bin", ...shards]) ?? "", /1 of the 2 files of unet\/a.bin/);
  assert.equal(missingShard(["notes-1-of-2.txt", "model.safetensors"]), undefined);
});

test("an index names the files that must exist beside it", () => {
  const index = "text_encoder/model.safetensors.index.json";
  assert.deepEqual(indexesAmong(["a.json", index]), [index]);
  const text = { metadata: {}, weight_map: { a: "one.safetensors", b: "two.safetensors" } };
  const there = new Set([index, "text_encoder/one.safetensors", "two.safetensors"]);
  assert.match(missingFromIndex(index, text, there) ?? "", /^text_encoder\/two.safetensors, which/);
  assert.equal(missingFromIndex(index, text, there.add("text_encoder/two.safetensors")), undefined);
  assert.equal(missingFromIndex(index, [], there), undefined);
});

test("an unsharded file beside the shards is a leftover, unless the index names it or is of another format", () => {
  const leftover = (files: readonly string[], ...others: string[]) =>
    leftoverBeside("model.safetensors.index.json", { weight_map: { ...files } }, new Set([...files, ...others]));
  assert.match(leftover(shards, "model.safetensors") ?? "", /would load model\.safetensors instead of the shards/);
  assert.equal(leftover(["model.safetensors", "mtp.safetensors"]), undefined);
  assert.equal(leftover(shards, "pytorch_model.bin", "consolidated.safetensors", "vae/model.safetensors"), undefined);
});

test("consolidated weights are whole beside the index of omitted shards, but not beside some of the shards", () => {
  const index = { weight_map: { ...shards } };
  const missing = (...names: string[]) => missingFromIndex("model.safetensors.index.json", index, new Set(names));
  assert.equal(missing("consolidated.safetensors", "params.json"), undefined);
  assert.match(missing("consolidated.safetensors", ...shards.slice(1)) ?? "", /00001-of-00003/);
  assert.match(missing("adapter_model.safetensors") ?? "", /00001-of-00003/);
});
