import assert from "node:assert/strict";
import { test } from "node:test";
import { compareVersionNames, isVersionName } from "./version-names.ts";

test("numbers, dates and steps are versions; sizes, formats and parts of a model are none", () => {
  const versions = [
    "v12",
    "V2",
    "12",
    "1.2.0",
    "v1.2-rc1",
    "2026-12-22",
    "20261222T101500Z",
    "step-4000",
    "checkpoint-500",
  ];
  for (const name of [...versions, "epoch3_step4000", "global_step17"]) assert.ok(isVersionName(name), name);
  for (const name of [
    "7B",
    "13b",
    "0.5b",
    "fp8",
    "bf16",
    "int4",
    "4bit",
    "q4_0",
    "unet",
    "text_encoder_2",
    "onnx",
    "latest",
    "v1-",
    "",
  ])
    assert.ok(!isVersionName(name), name);
});

test("the newest is last, whatever the length of its numbers", () => {
  const sorted = ["v2-rc1", "v2", "v2.1", "v9", "v10", "v10.0.1", "v100"];
  assert.deepEqual(sorted.toReversed().sort(compareVersionNames), sorted);
  const dates = ["2025-12-31", "2026-01-02", "2026-01-02T10", "2026-11-30"];
  assert.deepEqual(dates.toReversed().sort(compareVersionNames), dates);
  assert.equal(Math.sign(compareVersionNames("step-4000", "step-900")), 1);
});
