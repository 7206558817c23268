import assert from "node:assert/strict";
import { test } from "node:test";
import { compareVersionNames, isVersionName, versionOrder } from "./version-names.ts";

test("numbers, dates and steps are versions; sizes, formats and model components are not", () => {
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

test("names of one scheme have the order that people expect", () => {
  const orders = [
    "v2-dev1 v2-alpha v2-beta2 v2-rc1 V2-RC2 v2-rc10 v2 v2-final v2-hotfix v2-hotfix2 v2.0.1 v2.1 2.10 v003 v9 10",
    "checkpoint-900 step_0000950 checkpoint-1000 global_step1100 iter_0001200 step-20261201",
    "2026-1-5 20260106 2026-01-06-2 2026-01-06T10-30 20260106T103001Z 2026.02.01 release-2026-11-30",
    "epoch2-step900 epoch2-step1000 epoch10-step5",
    "01-02-2025 01-02-2026 02-03-2026",
  ];
  for (const names of orders.map((text) => text.split(" "))) {
    for (const [i, a] of names.entries()) {
      assert.ok(isVersionName(a), a);
      for (const [j, b] of names.entries())
        assert.equal(Math.sign(versionOrder(a, b) ?? 9), Math.sign(i - j), `${a} ${b}`);
    }
  }
});

test("an order that the names do not give is not guessed", () => {
  const pairs =
    "v7 2026-12-22,v2 V2,v2 v02,v2 2.0,v3 step-100,epoch-3 step-100,v9 1766400000,01-12-2026 02-01-2026,v2 v2-step5";
  for (const [a = "", b = ""] of pairs.split(",").map((pair) => pair.split(" "))) {
    assert.equal(versionOrder(a, b), undefined, `${a} ${b}`);
    assert.equal(compareVersionNames(a, b), -compareVersionNames(b, a));
  }
});

test("numbered names have an order only within their stem", () => {
  assert.equal(versionOrder("qwen3-8b-sft9", "qwen3-8b-sft10"), -1);
  assert.equal(versionOrder("weight_v000010", "weight_v000009"), 1);
  assert.equal(versionOrder("actor-1", "critic-2"), undefined);
  assert.equal(versionOrder("weight_v1", "v2"), undefined);
});
